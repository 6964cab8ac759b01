"""Routes Alembic's operations on a table, with or without batch mode, to `Batch`."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from functools import cache, wraps
from typing import TYPE_CHECKING, Any

from sqlalchemy import (
    DDL,
    Insert,
    Integer,
    PrimaryKeyConstraint,
    TextClause,
    Update,
    UpdateBase,
    text,
)
from sqlalchemy.schema import CreateIndex, ExecutableDDLElement

from dqlite_dbapi.sql import single_tokens

from ..common import internals
from ..compiler.schema.defaults import with_its_colons
from ..compiler.schema.ignored_options import check_options
from ..execution.plain_members import for_schema
from ..execution.steps.values import refuse_unfit_literals
from .autogenerate.tables import AutogenerateImpl
from .common.catalog import Catalog, Verbatim
from .common.log import log
from .common.strict_mode import follows_sqlite
from .dependents.recreated_objects import offline_drop
from .keys.uuid_keys import check_uuid_keys
from .tables.alembic_side_effects import is_stray_index
from .tables.batch import Batch, BatchHost
from .tables.column_resolution import Operation
from .tables.utc_marks import guards_of_values

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl
    from sqlalchemy import ClauseElement, Column, Constraint, Executable, Index, Table
    from sqlalchemy.engine import CursorResult


_LIBRARIES = ("alembic.ddl.", "sqlalchemy_dqlite.")
_CALLED_BY_REBUILD = {
    *("prep_table_for_batch", "cast_for_batch_migrate", "create_index"),
    *("create_table", "drop_table", "rename_table"),
}


class SchemaImpl(AutogenerateImpl, BatchHost):
    """The part of Alembic's SQLite support that changes tables.

    An operation outside batch mode is a batch of one: both alter the table in place where SQLite
    can, and rebuild it otherwise.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        _wrap_batch_mode()
        self._added_with_column: list[Constraint] = []
        self.copied_tables = set()
        self._last_guards: list[str] = []

    def render_ddl_sql_expr(
        self, expr: ClauseElement, is_server_default: bool = False, **kw: Any
    ) -> str:
        """Return the SQL of an expression for a revision, such as a stored default."""
        expr = with_its_colons(expr) if is_server_default else expr
        return super().render_ddl_sql_expr(expr, is_server_default, **kw)

    def create_table(self, table: Table, **kw: Any) -> None:
        """Create a table, and check its foreign keys, and its keywords for other databases."""
        check_options(self.dialect, table, in_revision=True)
        super().create_table(table, **kw)
        may_have_uuids = any(not isinstance(x.parent.type, Integer) for x in table.foreign_keys)
        if may_have_uuids and not self.as_sql and not table.schema:
            catalog = Catalog(self.connection, self._exec, None)
            if stored := catalog.definition(table.name):
                check_uuid_keys(self.dialect, catalog, stored)

    def add_column(self, table_name: str, column: Column[Any], **kw: Any) -> None:
        """Add a column, with its constraints."""
        # Alembic adds them next. But SQLite takes a foreign key in place only with its column.
        constraints = [] if column.table is None else list(column.table.constraints)
        self._added_with_column = [
            c for c in constraints if not isinstance(c, PrimaryKeyConstraint)
        ]

        operations = [Operation("add_column", (table_name, column), kw)]
        for each in self._added_with_column:
            if follows_sqlite(self.dialect) and internals.is_type_bound(each):
                message = "%s.%s gets no CHECK for its type, as on SQLite: add it in a batch"
                log.warning(message, table_name, column.name)
            else:
                operations.append(Operation("add_constraint", (each,), {}))
        Batch(self, table_name, kw.get("schema"), operations).run()

    def alter_column(self, table_name: str, column_name: str, **kw: Any) -> None:
        """Change the name, type, default or NOT NULL of a column."""
        operation = Operation("alter_column", (table_name, column_name), kw)
        Batch(self, table_name, kw.get("schema"), [operation]).run()

    def drop_column(self, table_name: str, column: Column[Any], **kw: Any) -> None:
        """Drop a column, with the constraints and indexes that are only about it."""
        operation = Operation("drop_column", (table_name, column), kw)
        Batch(self, table_name, kw.get("schema"), [operation]).run()

    def add_constraint(self, const: Constraint, **kw: Any) -> None:
        """Add a constraint."""
        if not any(const is added for added in self._added_with_column):
            operation = Operation("add_constraint", (const,), kw)
            Batch(self, const.table.name, const.table.schema, [operation]).run()

    def drop_constraint(self, const: Constraint, **kw: Any) -> None:
        """Drop a constraint."""
        operation = Operation("drop_constraint", (const,), kw)
        Batch(self, const.table.name, const.table.schema, [operation]).run()

    def drop_index(self, index: Index, **kw: Any) -> None:
        """Drop an index."""
        if is_stray_index(index.name):
            kw["if_exists"] = True
        super().drop_index(index, **kw)

    def _exec(
        self, construct: Executable | str, *args: Any, **kwargs: Any
    ) -> CursorResult[Any] | None:
        if self.as_sql and isinstance(construct, Insert | Update):
            refuse_unfit_literals(self.dialect, construct)
        if self.as_sql and isinstance(construct, str | TextClause | DDL | CreateIndex | Verbatim):
            sql = (
                construct if isinstance(construct, str) else construct.compile(dialect=self.dialect)
            )
            if (plain := for_schema(str(sql))) != str(sql):
                construct = Verbatim(plain)
            drop = offline_drop(str(sql), self.copied_tables)
            if drop is not None:
                super()._exec(Verbatim(drop))
        if self.as_sql and isinstance(construct, UpdateBase | TextClause):
            guards = list(guards_of_values(self.dialect, construct))
            if guards and guards != self._last_guards:  # `bulk_insert` has a statement for each row
                self._last_guards = guards
                for each in guards:
                    super()._exec(Verbatim(each))
        if self.as_sql and self._write_with_tabs(construct):
            return None
        return super()._exec(construct, *args, **kwargs)

    def _write_with_tabs(self, construct: Any) -> bool:
        """Write a statement with a tab in a string or a name, where Alembic would put spaces."""
        element = text(construct) if isinstance(construct, str) else construct
        has_literals = self.literal_binds and not isinstance(element, ExecutableDDLElement)
        options = {"literal_binds": True} if has_literals else {}
        sql = str(element.compile(dialect=self.dialect, compile_kwargs=options))
        if "\t" not in sql or not any("\t" in token.text for token in single_tokens(sql)):
            return False
        self.static_output(sql.strip() + self.command_terminator)
        return True


def _calls_overrides(batch: BatchOperationsImpl) -> bool:
    """Whether to pass the operations one by one to the user's own class, as Alembic would.

    It does that only without a rebuild. Otherwise this warns of the methods that are not called.
    """
    classes = type(batch.impl).mro()
    user_classes = [cls for cls in classes if not cls.__module__.startswith(_LIBRARIES)]
    names = {name for cls in user_classes for name in vars(cls)}
    overridden = names & {method for method, _, _ in batch.batch}
    if batch.recreate != "always" and not batch.impl.requires_recreate_in_batch(batch):
        return bool(overridden)

    if unused := sorted(overridden | (names & _CALLED_BY_REBUILD)):
        log.warning(
            "the batch of %s does not call %s of %s. Make such changes outside the batch",
            batch.table_name,
            ", ".join(unused),
            type(batch.impl).__name__,
        )
    return False


@cache
def _wrap_batch_mode() -> None:
    """Take over the end of a batch, for which Alembic has no hook.

    This runs when dqlite is first used: the class does not exist yet when Alembic loads plugins.
    """
    from alembic.operations.batch import BatchOperationsImpl

    original = BatchOperationsImpl.flush

    @wraps(original)
    def flush(self: BatchOperationsImpl, *args: Any, **kwargs: Any) -> None:
        if not isinstance(self.impl, SchemaImpl) or _calls_overrides(self):
            original(self, *args, **kwargs)
            return

        operations = [Operation(*each) for each in self.batch]
        if operations or self.recreate == "always":
            connection = None if self.impl.as_sql else self.impl.connection
            transaction: AbstractContextManager[object] = nullcontext()
            if connection and not connection.in_transaction():
                transaction = connection.begin()
            with transaction:
                Batch(self.impl, self.table_name, self.schema, operations, self).run()

    BatchOperationsImpl.flush = flush  # type: ignore[method-assign]
