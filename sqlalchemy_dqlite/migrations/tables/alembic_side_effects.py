"""Reproduces the side effects of Alembic's own table rebuild, which revisions rely on."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.engine import Connection, Dialect

from dqlite_dbapi.errors import OperationalError
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Column, Definition
from dqlite_dbapi.sql.identifiers import fold, unquoted

from ..common.catalog import Catalog
from ..common.compile_definitions import compile_column, reflected_type
from ..common.log import log
from ..common.strict_mode import OPT_OUT, follows_sqlite, is_strict, refuse
from .apply_operations import Change
from .column_resolution import Operation


def is_stray_index(name: object) -> bool:
    """Whether a revision may drop this index although it exists only on SQLite.

    There, a rebuild that adds a `Column(index=True)` also indexes it for the temporary table.
    """
    return str(name).startswith("ix__alembic_tmp_")


def default_values(
    dialect: Dialect, connection: Connection | None, change: Change
) -> dict[Column, str]:
    """Return the SQL of the value that existing rows get from each new `Column(default=...)`.

    As in Alembic, a function is called once for all rows.
    """
    values = {}
    for column, item in change.new_columns.items():
        default: Any = item.default
        if default is None or default.is_sequence or column.find("AS"):
            continue

        if default.is_clause_element:
            sql = f"({_literal_sql(dialect, default.arg)})"
        elif connection is not None:
            # The member writes the literal, so that it is what an INSERT would have stored.
            value = sa.literal(connection.scalar(default), item.type)
            sql = str(connection.scalar(sa.select(sa.func.quote(value, type_=sa.Text))))
        elif default.is_scalar:
            sql = _literal_sql(dialect, sa.literal(default.arg, item.type))
        else:
            raise CommandError(
                f"cannot fill {change.table.name}.{column.name} with --sql: its default is a"
                " function. Run this revision without --sql, or pass a value as default"
            )

        stored = [_value_tokens(clause.text_from(1)) for clause in column.find("DEFAULT")]
        if column in change.table.columns and [_value_tokens(sql)] != (stored or [["NULL"]]):
            values[column] = sql
    return values


def _literal_sql(dialect: Dialect, expression: sa.ClauseElement) -> str:
    element = expression.self_group()
    return str(element.compile(dialect=dialect, compile_kwargs={"literal_binds": True}))


def _value_tokens(sql: str) -> list[str]:
    """A value without parentheses, and a number without quotes: SQLAlchemy writes `DEFAULT '0'`."""
    tokens = [token for token in single_tokens(sql) if token.text not in ("(", ")")]
    return [unquoted(token) if unquoted(token).isdecimal() else token.text for token in tokens]


def remove_readded(
    dialect: Dialect,
    catalog: Catalog,
    table: Definition,
    stored: Definition | None,
    operations: Sequence[Operation],
) -> None:
    """Remove from `table` the columns that the batch adds, unless that would lose values.

    Alembic's `add_column` replaces a column of that name. So `copy_from` may be today's model.
    """
    seen = set()
    for operation in operations:
        name = operation.column_name or ""
        column = table.column(name)
        is_first = fold(name) not in seen
        seen.add(fold(name))
        if operation.method != "add_column" or column is None or not is_first:
            continue

        is_stored = stored is not None and stored.column(name) is not None
        may_exist = operation.options.get("if_not_exists")
        if is_stored and may_exist:
            continue
        if is_stored and _has_values(catalog, table.name, name):
            loss = f"add_column() replaces {table.name}.{name}, which loses its values"
            if is_strict(dialect):
                error = OperationalError(
                    f"duplicate column name: {name}", hint=f"{loss}. {OPT_OUT}"
                )
                raise sa.exc.OperationalError(f"ALTER TABLE {table.name}", None, error)
            log.warning("%s", loss)
        table.columns.remove(column)


def drop_unnamed_checks(change: Change, reflect_args: Sequence[object]) -> None:
    """Drop the stored CHECKs without a name, as Alembic does, unless `reflect_args` states some."""
    if any(isinstance(each, sa.CheckConstraint) for each in reflect_args):
        return
    for check, column in list(change.table.clauses("CHECK")):
        if check.name is None and check not in change.added and column not in change.new_columns:
            change.table.exchange(check)
            log.warning("%s loses %s, as on SQLite", change.table.name, check.text)


def fill_by_first_defaults(
    dialect: Dialect, catalog: Catalog, change: Change, values: dict[Column, str]
) -> None:
    """Add to `values` each new column's `server_default`, if the batch goes on to change that.

    PostgreSQL has given it to the existing rows by then. SQLite has not, so code for it gets a
    warning if the column stays NULL.
    """
    table = change.table
    for column, item in change.new_columns.items():
        had_default = isinstance(item.server_default, sa.DefaultClause) and item.default is None
        if not had_default or column not in table.columns:
            continue

        first = compile_column(dialect, item)
        old, new = ([c.text_from(1) for c in each.find("DEFAULT")] for each in (first, column))
        if not follows_sqlite(dialect):
            if old and old != new:
                values[column] = old[0]
        elif not new and catalog.has_rows(table.name):
            log.warning(
                "%s.%s is NULL in the existing rows, as on SQLite: to fill it, remove its"
                " server_default in a later batch",
                table.name,
                column.name,
            )


def check_omitted_columns(
    dialect: Dialect,
    catalog: Catalog,
    copy: Definition,
    stored: Definition,
    operations: list[Operation],
) -> None:
    """Refuse to lose a column's values because `copy_from` lacks it; for SQLite, only log that.

    A `drop_column` permits that loss. It is removed from `operations`, since it has nothing to do.
    """
    for column in stored.columns:
        if copy.column(column.name) is not None:
            continue
        own = [each for each in operations if fold(each.column_name or "") == fold(column.name)]
        if own and own[0].method == "drop_column" and not follows_sqlite(dialect):
            operations[:] = [each for each in operations if each is not own[0]]
        elif not column.find("AS") and _has_values(catalog, stored.name, column.name):
            name = f"{stored.name}.{column.name}"
            if not follows_sqlite(dialect):
                problem = f"{name} would be dropped with its values, since copy_from lacks it"
                refuse(dialect, problem, "List it there, or call drop_column() if it is to go")
            log.warning("%s is dropped with its values, since copy_from lacks it", name)


def _has_values(catalog: Catalog, table: str, column: str) -> bool:
    query = f"SELECT 1 FROM {catalog.qualified(table)} WHERE {quoted(column)} NOTNULL LIMIT 1"
    return bool(catalog.rows(query))


def declare_key_as_integer(dialect: Dialect, catalog: Catalog, change: Change) -> None:
    """Turn an `INT` primary key into an `INTEGER` one, for which SQLite assigns the values.

    The keys then are the rowids. So this needs whole numbers, and no full-text table that refers
    to the present rowids.
    """
    table = change.table
    key = table.column(table.primary_key[0]) if len(table.primary_key) == 1 else None
    if key is None or key.source is None or table.rowid_column or catalog.connection is None:
        return
    is_integer = type(reflected_type(dialect, key.type)) is sa.INTEGER
    if not is_integer or "WITHOUT ROWID" in table.option_set:
        return

    non_integer = f"typeof({quoted(key.source)}) NOT IN ('integer', 'null')"
    if catalog.rows(f"SELECT 1 FROM {catalog.qualified(table.name)} WHERE {non_integer} LIMIT 1"):
        return
    if not catalog.virtual_tables_on(table.name):
        key.type = "INTEGER"
