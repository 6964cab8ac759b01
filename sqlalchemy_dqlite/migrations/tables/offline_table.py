"""Builds a stub for a table whose definition is unknown, as in an offline script."""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa
from sqlalchemy.engine import Dialect

from dqlite_dbapi.sql.ddl import Clause, Column, Definition
from dqlite_dbapi.sql.identifiers import fold

from ...common import internals
from ..common.compile_definitions import compile_constraint, stub_column
from .column_resolution import Operation

_UNKNOWN = "_dqlite_unknown"
_BODIES = {
    sa.PrimaryKeyConstraint: f"PRIMARY KEY ({_UNKNOWN})",
    sa.UniqueConstraint: f"UNIQUE ({_UNKNOWN})",
    sa.ForeignKeyConstraint: f"FOREIGN KEY ({_UNKNOWN}) REFERENCES {_UNKNOWN}",
}


def stub_table(dialect: Dialect, name: str, operations: Sequence[Operation]) -> Definition:
    """Return a table that has what the operations change or drop, so that each has an effect."""
    table = Definition(name, [Column(_UNKNOWN, "", [], source=_UNKNOWN)])
    new_names = set()
    quote = dialect.identifier_preparer.quote

    for operation in operations:
        column_name = operation.column_name
        options = operation.options
        if operation.method == "drop_constraint":
            item = operation.args[0]
            clause = compile_constraint(dialect, item) if internals.is_type_bound(item) else None
            body = _BODIES.get(type(item), f"CHECK ({_UNKNOWN})")
            if clause or isinstance(item.name, str):
                table.constraints.append(clause or Clause(body).named(item.name))
        elif operation.method == "add_column":
            new_names.add(fold(column_name or ""))
        elif column_name is not None:
            column = table.column(column_name)
            if column is None and fold(column_name) not in new_names:
                column = Column(quote(column_name), _UNKNOWN, [], source=column_name)
                table.columns.append(column)
                if options.get("existing_type") is not None and options.get("type_") is not None:
                    existing = stub_column(dialect, options["existing_type"])
                    column.type = existing.type
                    column.clauses = existing.clauses

            if column is not None and options.get("nullable"):
                column.put("NOT NULL", [Clause("NOT NULL")])
            if column is not None and options.get("server_default", False) is not False:
                column.put("DEFAULT", [Clause(f"DEFAULT {_UNKNOWN}")])
            if not _is_swapped(operation, operations):
                new_names.add(fold(options.get("name") or ""))
    return table


def rounds(operations: Sequence[Operation]) -> list[list[Operation]]:
    """Split a batch before each operation that renames or drops a column by its new name.

    The table may have another column of that name. In two rounds, SQLite then refuses the first
    rename; in one, the wrong column would change.
    """
    batches: list[list[Operation]] = [[]]
    for operation in operations:
        new_names = {fold(each.options.get("name") or "") for each in batches[-1]}
        takes_name = operation.method == "drop_column" or operation.options.get("name")
        is_ambiguous = takes_name and fold(operation.column_name or "") in new_names
        if is_ambiguous and not _is_swapped(operation, operations):
            batches.append([])
        batches[-1].append(operation)
    return batches


def _is_swapped(operation: Operation, operations: Sequence[Operation]) -> bool:
    """Whether another operation makes the opposite rename, so that both columns must exist."""
    opposite = operation.options.get("name"), operation.column_name
    return any((each.column_name, each.options.get("name")) == opposite for each in operations)
