"""The target of an upsert, which has to repeat the words of its index, and so has no parameters.

A cached statement serves other values too. So it has a marker, and each execution writes the target
with its own values. Unlike `literal_execute`, this also works for a list of rows.

The words are those of the stored index, whose list may have another order, and which SQLAlchemy's
own dialect may have written.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import BindParameter, Column, PrimaryKeyConstraint, UniqueConstraint
from sqlalchemy.exc import CompileError
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql.index_parts import IndexParts

from ...common import internals
from ...common.key_names import postgresql_name
from ..inference.elements import Element
from ..schema.indexes import sql_in_index

if TYPE_CHECKING:
    from sqlalchemy import TableClause
    from sqlalchemy.engine import Dialect
    from sqlalchemy.sql.compiler import SQLCompiler


class Target:
    """The `index_elements` and the `index_where` of one ON CONFLICT, or its `constraint`."""

    def __init__(self, table: TableClause, clause: Element) -> None:
        """Take the parts of a clause that has a target."""
        self.table = table
        name = getattr(clause, "constraint_target", None)
        self._keys = _columns_of(table, name) if name else clause.inferred_target_elements
        #: The name of a constraint that the model lacks, and only the stored table can have.
        self.constraint: str | None = None if self._keys else name
        self._condition = clause.inferred_target_whereclause
        #: For the key of each parameter, its name in the rows of an execution.
        self.names: dict[str, str] = {}

    @property
    def is_plain(self) -> bool:
        """Whether it only names columns."""
        are_columns = all(isinstance(key, str | Column) for key in self._keys)
        return are_columns and self._condition is None and self.constraint is None

    def collect_values(self, compiler: SQLCompiler) -> None:
        """Have each execution get the values of the parameters."""
        for part in (*self._keys, self._condition):
            for each in () if isinstance(part, str | None) else visitors.iterate(part):
                if isinstance(each, BindParameter):
                    self.names[each.key] = internals.add_unsent_parameter(compiler, each)

    def parts(
        self, dialect: Dialect, values: dict[str, Any], *, as_on_file: bool = False
    ) -> IndexParts:
        """Compile the target; `values` replace those of its parameters, by their keys."""
        if self.constraint is not None:
            raise CompileError(
                f"table {self.table.name} has no primary or unique key named {self.constraint}:"
                " pass the columns of a key as index_elements"
            )

        def with_value(element: Any, **_: Any) -> Any:
            if isinstance(element, BindParameter) and element.key in values:
                return internals.changed(element, value=values[element.key], callable=None)
            return None

        def compiled(part: Element) -> str:
            if isinstance(part, str):
                return dialect.identifier_preparer.quote(part)
            filled = visitors.replacement_traverse(part, {}, with_value)
            return sql_in_index(dialect, filled, as_on_file=as_on_file)

        condition = None if self._condition is None else compiled(self._condition)
        return IndexParts([compiled(key) for key in self._keys], condition)


def _columns_of(table: TableClause, name: str) -> list[str]:
    """Return the columns of a model's key, by its name or the one that PostgreSQL would give it."""
    for key in getattr(table, "constraints", ()):
        if isinstance(key, PrimaryKeyConstraint | UniqueConstraint):
            kind = "PRIMARY" if isinstance(key, PrimaryKeyConstraint) else "UNIQUE"
            columns = [each.name for each in key.columns]
            if name == (key.name or postgresql_name(kind, table.name, columns)):
                return columns
    return []


def target_sql(parts: IndexParts) -> str:
    """Return the keys and the condition of a target as SQL."""
    keys = f"({', '.join(parts.keys)})"
    return keys if parts.condition is None else f"{keys} WHERE {parts.condition}"


def compile_target(compiler: Any, clause: Element) -> str:
    """Compile a target, or the marker for one that has more than columns."""
    if clause.inferred_target_elements is None and not getattr(clause, "constraint_target", None):
        return ""
    target = Target(compiler.stack[-1]["selectable"].table, clause)
    is_executed = compiler.column_keys is not None  # and not only turned into text
    if not is_executed or target.is_plain:
        return target_sql(target.parts(compiler.dialect, {}))
    target.collect_values(compiler)
    compiler.targets = (*compiler.targets, target)
    return f"__[TARGET_{len(compiler.targets) - 1}]"
