"""Batch mode, and the renaming of tables."""

from __future__ import annotations

import logging
import re
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sqlalchemy import (
    CheckConstraint,
    Date,
    DateTime,
    Interval,
    String,
    TextClause,
    Time,
    func,
    literal_column,
    text,
    type_coerce,
)

from ..migration_run.connection import DriverConnection
from .autogenerate import AutogenerateImpl

if TYPE_CHECKING:
    from alembic.operations.batch import ApplyBatchImpl, BatchOperationsImpl
    from sqlalchemy import Column, Table
    from sqlalchemy.types import TypeEngine

_log = logging.getLogger("alembic.runtime.migration.dqlite")
#: Names of constraints to which the models give none: batch mode finds a constraint by its name.
_NAMES = {
    "fk": "fk_%(table_name)s_%(column_0_N_name)s",
    "uq": "uq_%(table_name)s_%(column_0_N_name)s",
}
_PARAMETER = re.compile(r"(?<![:\w\\]):(?=[\w$]+(?![:\w$]))")  # in SQLAlchemy's `text()`
#: Options of `alter_column` that leave a column as it is.
_UNCHANGED: dict[str, object] = {
    "nullable": None, "type_": None, "autoincrement": None, "server_default": False,
    "comment": False,
}  # fmt: skip
_DECLARES = (
    "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE AND sql LIKE ?"
)
_EXTRAS = (
    "SELECT name, type FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE"
    " AND type IN ('index', 'trigger') AND sql IS NOT NULL ORDER BY type, name"
)
_COPY_COUNTER = (
    "INSERT INTO sqlite_sequence SELECT ?, seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE"
)


class SchemaImpl(AutogenerateImpl):
    """The part of Alembic's SQLite support that changes tables."""

    def before_rebuild(self, table: str) -> None:
        """Prepare for the DROP of a table that is about to be rebuilt; not called offline."""

    def requires_recreate_in_batch(self, batch_op: BatchOperationsImpl) -> bool:
        """Return whether a table has to be made anew.

        Not if columns only get other names: SQLite then renames them in foreign keys to them, too.
        """
        more = batch_op.table_args or batch_op.table_kwargs or batch_op.partial_reordering
        if not more and all(_only_renames(name, options) for name, _, options in batch_op.batch):
            return False
        drops_constraint = any(name == "drop_constraint" for name, *_ in batch_op.batch)
        if drops_constraint and batch_op.naming_convention is None:
            batch_op.naming_convention = _NAMES
        return super().requires_recreate_in_batch(batch_op)

    def prep_table_for_batch(self, batch_impl: ApplyBatchImpl, table: Table) -> None:
        """Raise `CommandError` if dropping the old table would delete or change rows of others."""
        super().prep_table_for_batch(batch_impl, table)
        # Alembic would also copy the values of computed columns, which SQLite refuses.
        for name, column in batch_impl.columns.items():
            if column.computed is not None:
                batch_impl.column_transfers[name].pop("expr", None)
        if self.as_sql:
            return
        self.before_rebuild(table.name)
        _keep_colons(batch_impl)
        self._keep_autoincrement(batch_impl, table.name)
        self._keep_collations(batch_impl, table)
        self._warn_of_losses(table)

    def _keep_collations(self, batch_impl: ApplyBatchImpl, table: Table) -> None:
        """Have texts compare as before: SQLAlchemy does not reflect the collations of columns."""
        run = self._driver.run
        if not run(_DECLARES, (table.name, "%COLLATE%")):
            return
        # SQLite tells them only of the columns of an index; this one gets no rows.
        quote = self.dialect.identifier_preparer.quote_identifier
        columns = ", ".join(quote(column.name) for column in table.c)
        run(f"CREATE INDEX _dqlite_collations ON {quote(table.name)} ({columns}) WHERE 0")
        for _, _, name, _, collation, is_key in run("PRAGMA index_xinfo(_dqlite_collations)"):
            if not is_key or collation == "BINARY" or name not in batch_impl.columns:
                continue
            column, before = batch_impl.columns[name], table.c[name].type
            if column.type is before and isinstance(before, String):  # the migration keeps the type
                column.type = kind = before.adapt(type(before))
                kind.collation = collation
        run("DROP INDEX _dqlite_collations")

    def _warn_of_losses(self, table: Table) -> None:
        """Name what goes with the old table: triggers, and indexes that are not reflected."""
        kept = {index.name for index in table.indexes}
        extras = self._driver.run(_EXTRAS, (table.name,))
        lost = [f"{kind} {name}" for name, kind in extras if name not in kept]
        if lost:
            _log.warning(
                "batch mode makes %s anew, without %s: create them again",
                table.name,
                ", ".join(lost),
            )

    def _keep_autoincrement(self, batch_impl: ApplyBatchImpl, name: str) -> None:
        """Have the new table go on counting its keys, which SQLAlchemy does not reflect."""
        table: Any = batch_impl.new_table
        options, key = table.dialect_kwargs, "sqlite_autoincrement"
        is_wanted = dict(options).get(key, len(table.primary_key) == 1)
        if is_wanted and self._driver.run(_DECLARES, (name, "%PRIMARY KEY%AUTOINCREMENT%")):
            options[key] = True
            # Before the table exists, so that its first row finds the number.
            self._driver.run(_COPY_COUNTER, (table.name, name))

    def cast_for_batch_migrate(
        self, existing: Column[Any], existing_transfer: dict[str, Any], new_type: TypeEngine[Any]
    ) -> None:
        """Convert the values of a column whose type changes.

        Dates and times are texts. A CAST to their types would make a number of them: the year.
        """
        before, after = existing.type._type_affinity, new_type._type_affinity
        value = type_coerce(existing_transfer["expr"], String)
        # Literals, since offline scripts have no parameters.
        if (before, after) == (DateTime, Date):
            existing_transfer["expr"] = func.substr(
                value, literal_column("1"), literal_column("10")
            )
        elif (before, after) == (Date, DateTime):
            existing_transfer["expr"] = value + literal_column("' 00:00:00.000000'")
        elif after not in (Date, DateTime, Time, Interval):
            super().cast_for_batch_migrate(existing, existing_transfer, new_type)

    def drop_table(self, table: Table, **kw: Any) -> None:
        """Drop a table."""
        # Batch mode also calls this to clean up after an error. If the connection was lost, the
        # server has rolled everything back, and another error here would hide the first one.
        if self.connection is None or self.as_sql or not self.connection.invalidated:
            super().drop_table(table, **kw)

    def rename_table(self, old_table_name: str, new_table_name: Any, schema: Any = None) -> None:
        """Rename a table. Batch mode's new one also gets its name while views wait for that table.

        By default SQLite refuses any renaming while a view or trigger names a missing table.
        """
        is_checked = (
            old_table_name.startswith("_alembic_tmp_")
            and not self.as_sql
            and self._driver.run("PRAGMA legacy_alter_table") == [(0,)]
        )
        if is_checked:
            self._driver.run("PRAGMA legacy_alter_table = 1")
        try:
            super().rename_table(old_table_name, new_table_name, schema)
        finally:
            if is_checked and self._driver.is_usable:
                self._driver.run("PRAGMA legacy_alter_table = 0")

    @cached_property
    def _driver(self) -> DriverConnection:
        assert self.connection is not None  # noqa: S101 - offline runs do not get here
        return DriverConnection(self.connection)


def _keep_colons(batch_impl: ApplyBatchImpl) -> None:
    """Copy checks and partial indexes as they are, such as `kind <> '{"on":true}'`.

    SQLAlchemy reflects them as `text()`, which takes `:true` for a parameter and writes NULL.
    """
    table: Any = batch_impl.new_table
    for check in table.constraints if batch_impl.reflected else ():
        if isinstance(check, CheckConstraint):
            check.sqltext = _verbatim(check.sqltext)
    for index in batch_impl.indexes.values():
        where = dict(index.dialect_kwargs).get("sqlite_where")
        if where is not None:
            index.dialect_kwargs["sqlite_where"] = _verbatim(where)


def _verbatim(clause: Any) -> Any:
    """The same text without parameters, unless these have values."""
    if not isinstance(clause, TextClause) or any(clause.compile().params.values()):
        return clause
    return text(_PARAMETER.sub(r"\\:", clause.text))


def _only_renames(operation: str, options: dict[str, Any]) -> bool:
    """Return whether an operation of batch mode changes nothing but the name of a column."""
    return operation == "alter_column" and all(
        options.get(key) is unchanged for key, unchanged in _UNCHANGED.items()
    )
