"""Applies a batch to one table: in place if SQLite can, otherwise by a rebuild."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from alembic.ddl.sqlite import SQLiteImpl
from alembic.util import CommandError
from sqlalchemy.exc import DBAPIError, IntegrityError, NoSuchTableError

from dqlite_dbapi import errors
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Column, Definition, Index
from dqlite_dbapi.sql.identifiers import fold, names_in
from dqlite_dbapi.sql.virtual_tables import VirtualTable

from ...common import internals
from ..common.catalog import Catalog, is_refusal, message_of
from ..common.constraint_names import apply_convention
from ..common.log import log
from ..common.strict_mode import OPT_OUT, follows_sqlite, is_strict
from ..conversion.convert import Conversions
from ..dependents.suspended_dependents import SuspendedDependents
from ..keys.uuid_keys import check_uuid_keys
from . import alembic_side_effects as side_effects
from . import batch_arguments, in_place, known_keywords, utc_marks
from .apply_operations import Change
from .column_resolution import NoSuchIndexError, Operation
from .decimal_scales import follow_scales
from .in_place import NeedsRebuildError, Step
from .offline_losses import LossCheck
from .offline_table import rounds, stub_table
from .rebuild import rebuild

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl

    from ..dependents.unfinished import Unfinished

#: Errors of ADD COLUMN that existing rows cause, so a rebuild would fail too.
_FATAL = ("Cannot add a NOT NULL column", "CHECK constraint failed", "NOT NULL constraint failed")


class BatchHost(SQLiteImpl):
    """What a batch needs of Alembic's class for the dialect."""

    #: The folded names of the tables that an offline script has changed with `copy_from`.
    copied_tables: set[str]

    def tracking(
        self, table: str, options: BatchOperationsImpl | None
    ) -> AbstractContextManager[Unfinished]:
        """Enclose the statements that change a table of the main schema; not called offline."""
        raise NotImplementedError

    def before_rebuild(self, table: str) -> None:
        """Prepare for the DROP of a table that is about to be rebuilt; not called offline."""

    def check_in_script(self, check: LossCheck) -> None:
        """Write the check before a rebuild; only called offline."""


class Batch:
    """The operations on one table. `options` has the arguments of `batch_alter_table`, if any."""

    def __init__(
        self,
        impl: BatchHost,
        table: str,
        schema: str | None,
        operations: Sequence[Operation],
        options: BatchOperationsImpl | None = None,
    ) -> None:
        known_keywords.check(impl.dialect, table, operations)
        self._impl = impl
        self._name = table
        self._operations = list(operations)
        self._recreate = options.recreate if options else "auto"
        # Alembic uses most arguments only if it rebuilds the table.
        self._options = options if options and _alembic_would_rebuild(options) else None
        if options and not self._options:
            _warn_of_unused(options)

        connection = None if impl.as_sql else impl.bind
        if connection is not None:
            translated = connection.get_execution_options().get("schema_translate_map") or {}
            schema = translated.get(schema, schema)
        self._catalog = Catalog(connection, internals.executor_of(impl), schema)
        temporary = Catalog(connection, internals.executor_of(impl), "temp")
        if schema is None and temporary.objects("table", table=table):
            self._catalog = temporary

        self._suspended = SuspendedDependents(self._catalog)
        #: Whether the definition is a guess, which is not enough for a rebuild.
        self._is_stub = False
        self._conventional: dict[str, str] = {}
        #: The SQL of the value that the existing rows get in a new column.
        self._defaults: dict[Column, str] = {}
        self._stale_indexes: dict[str, str] = {}

    def run(self) -> None:
        """Make all changes, or none."""
        stored = self._catalog.definition(self._name)
        has_copy = self._options and self._options.copy_from is not None
        groups = [self._operations] if stored or has_copy else rounds(self._operations)
        for operations in groups:
            self._operations = operations
            self._apply(stored)

    def _apply(self, stored: Definition | None) -> None:
        catalog = self._catalog
        table, indexes = self._initial_table(stored)
        change = self._change(table, indexes, stored)
        early, late = change.renames
        if change.added:
            check_uuid_keys(self._impl.dialect, catalog, change.table, change.added)
        dropped = {fold(name) for name, _ in change.dropped_indexes}
        is_tracked = not self._impl.as_sql and catalog.schema in (None, "main")
        tracking = self._impl.tracking(self._name, self._options) if is_tracked else nullcontext()

        with catalog.savepoint(), tracking as unfinished:
            for name, may_be_missing in change.dropped_indexes:
                self._drop_index(name, may_be_missing)
            self._rename(stored or table, early)

            old = catalog.definition(self._name) or table.renamed(early)
            self._suspended.add(self._name, [s.key for s in change.columns.slots if s.is_dropped])
            if not self._try_in_place(old, change):
                if self._impl.as_sql:
                    indexes = [i.renamed(early) for i in indexes if fold(i.name) not in dropped]
                else:
                    indexes = catalog.indexes(self._name)
                self._rebuild(old, change, indexes)

            self._rename(change.target(), late)
            self._suspended.restore(late)
            changed = change.conversions.warn_of_unreadable(catalog, change.table)
            if unfinished is not None:
                unfinished.note_batch(change.table, changed)
                unfinished.indexes |= self._stale_indexes
            if self._impl.as_sql and self._options and self._options.copy_from is not None:
                self._impl.copied_tables.add(fold(self._name))

            for index, may_exist in change.new_indexes:
                head = "INDEX IF NOT EXISTS " if may_exist else "INDEX "
                catalog.create(index.sql.replace("INDEX ", head, 1))

    def _change(self, table: Definition, indexes: list[Index], stored: Definition | None) -> Change:
        """Apply the operations and the arguments to the definition."""
        dialect = self._impl.dialect
        catalog = self._catalog
        options = self._options
        if options and not self._is_stub:
            side_effects.remove_readded(dialect, catalog, table, stored, self._operations)
        conversions = Conversions(dialect, catalog, self._name, stored)
        change = Change(
            dialect, table, indexes, self._operations, options, self._conventional, conversions
        )

        if options:
            batch_arguments.apply_table_args(options, change)
            self._defaults = side_effects.default_values(dialect, catalog.connection, change)
            if options.copy_from is None:
                side_effects.declare_key_as_integer(dialect, catalog, change)
                if follows_sqlite(dialect) and not is_strict(dialect):
                    side_effects.drop_unnamed_checks(change, options.reflect_args)
            side_effects.fill_by_first_defaults(dialect, catalog, change, self._defaults)
        utc_marks.settle_new_columns(dialect, change.table)
        if not follows_sqlite(dialect):
            batch_arguments.autoincrement_new_key(options, change, stored or table)
        follow_scales(change, table, only_marked=follows_sqlite(dialect))
        batch_arguments.drop_invalid_autoincrement(change.table)
        return change

    def _drop_index(self, name: str, may_be_missing: bool) -> None:
        clause = "IF EXISTS " if may_be_missing or side_effects.is_stray_index(name) else ""
        try:
            self._catalog.execute(f"DROP INDEX {clause}{self._catalog.qualified(name)}")
        except DBAPIError as error:
            if error.orig is None or not message_of(error).startswith("no such index"):
                raise
            raise NoSuchIndexError(error.statement, None, error.orig) from None

    def _initial_table(self, stored: Definition | None) -> tuple[Definition, list[Index]]:
        """Return the definition that the operations apply to, and its indexes."""
        options = self._options
        indexes = self._catalog.indexes(self._name)
        if options and options.copy_from is not None and (stored or self._impl.as_sql):
            table, listed = batch_arguments.copied(options, stored)
            if stored is None:
                return table, listed
            side_effects.check_omitted_columns(
                self._impl.dialect, self._catalog, table, stored, self._operations
            )
            self._operations[:0] = batch_arguments.index_operations(options, stored, table, indexes)
            return table, indexes

        if stored is None:
            is_online = not self._impl.as_sql
            if (
                options
                and is_online
                and not self._catalog.objects("table", "view", table=self._name)
            ):
                raise NoSuchTableError(self._name)
            self._is_stub = True
            return stub_table(self._impl.dialect, self._name, self._operations), []

        table = stored.renamed({})
        if options:
            batch_arguments.apply_reflect_args(options, table)
            self._operations[:0] = batch_arguments.drop_excluded(options, table, indexes)
            if options.naming_convention:
                self._conventional = apply_convention(
                    table, options.naming_convention, self._key_of
                )
        return table, indexes

    def _key_of(self, table: str) -> list[str]:
        stored = self._catalog.definition(table)
        return stored.primary_key if stored else []

    def _rename(self, table: Definition, names: dict[str, str]) -> None:
        """Let SQLite rename columns, which it also does in views, triggers and foreign keys."""
        pending = [(c.name, names[fold(c.name)]) for c in table.columns if fold(c.name) in names]
        while pending:
            old, new = pending.pop(0)
            if any(fold(new) == fold(other) for other, _ in pending):  # that name is not free yet
                pending.append((f"_dqlite_was_{old}", new))
                new = f"_dqlite_was_{old}"
            quote = self._impl.dialect.identifier_preparer.quote
            self._alter(f"RENAME COLUMN {quote(old)} TO {quote(new)}")

    def _alter(self, action: str) -> None:
        preparer = self._impl.dialect.identifier_preparer
        schema = f"{preparer.quote(self._catalog.schema)}." if self._catalog.schema else ""
        self._suspended.alter(f"ALTER TABLE {schema}{preparer.quote(self._name)} {action}")

    def _try_in_place(self, old: Definition, change: Change) -> bool:
        """Return False if the table has to be rebuilt; raise `CommandError` if it cannot be."""
        try:
            if self._recreate == "always":
                raise NeedsRebuildError('follow recreate="always"')
            for column in change.table.columns:
                if change.conversions.converts(column):
                    raise NeedsRebuildError(f"change the type of {column.name}")
            for column in self._defaults:
                raise NeedsRebuildError(f"fill the new column {column.name} with its default")
            self._change_in_place(old, change.target())
        except NeedsRebuildError as reason:
            if self._recreate == "never" or self._is_stub:
                raise CommandError(
                    f"cannot change {self._name} in place: ALTER TABLE cannot {reason}."
                    f" {self._rebuild_hint}"
                ) from None
            log.info("rebuilding %s, since ALTER TABLE cannot %s", self._name, reason)
            return False
        return True

    def _rebuild(self, old: Definition, change: Change, indexes: list[Index]) -> None:
        if self._impl.as_sql:
            self._impl.check_in_script(self._loss_check(old, change, indexes))
            self._guard_marks(_taken_for_utc(change))
        else:
            self._impl.before_rebuild(old.name)
        if self._options and any(each.method == "drop_constraint" for each in self._operations):
            change.remember_default_names()

        new = change.target()
        columns = dict(zip(change.table.columns, new.columns, strict=True))
        values = change.conversions.values(self._catalog, old, new, columns, change.renames[0])
        self._stale_indexes = _warn_of_stale_indexes(self._catalog, old, new, values)
        if self._impl.as_sql:
            values = utc_marks.respelled(old, new) | values
        for column, default in self._defaults.items():
            filled = change.conversions.fill_value(self._catalog, old, column, default)
            values[columns[column].name] = filled

        aborts = is_strict(self._impl.dialect)
        try:
            rebuild(self._catalog, old, new, indexes, values, aborts=aborts)
        except IntegrityError as error:
            if aborts and any(clause.has("CONFLICT") for clause, _ in new.clauses()):
                error.add_detail(f"a rebuild lets no ON CONFLICT skip or replace rows. {OPT_OUT}")
            raise

    def _loss_check(self, old: Definition, change: Change, indexes: list[Index]) -> LossCheck:
        new, dialect = change.target(), self._impl.dialect
        is_chosen = self._options is not None and batch_arguments.sets_autoincrement(self._options)
        return LossCheck(
            self._catalog,
            old,
            new,
            [*indexes, *(index for index, _ in change.new_indexes)],
            may_lose_columns=follows_sqlite(dialect) or not is_strict(dialect),
            may_lose_autoincrement=is_chosen or new.is_autoincrement or not new.rowid_column,
        )

    def _guard_marks(self, columns: list[str] | None) -> None:
        """Make a script fail unless these time columns, or all, have the mark for UTC."""
        if columns != [] and self._impl.dialect.timezone is None:  # type: ignore[attr-defined]
            self._catalog.execute(utc_marks.guard(self._name, columns))

    @property
    def _rebuild_hint(self) -> str:
        if self._recreate == "never":
            return 'Remove recreate="never", so that the table is rebuilt'
        if not self._impl.as_sql:
            return "Only an ordinary table can be rebuilt: drop this one and create it again"
        return (
            "The table has to be rebuilt, and with --sql its definition is unknown: run this"
            " revision without --sql, or pass the whole table to batch_alter_table() as copy_from"
        )

    def _change_in_place(self, old: Definition, new: Definition) -> None:
        """Raise `NeedsRebuildError`, with nothing changed, if ALTER TABLE is not enough."""
        steps, result = in_place.plan(old, new, self._version)
        if self._impl.as_sql and self._options:
            for column in new.columns:
                if column.source is None and in_place.needs_empty_table(column):
                    raise NeedsRebuildError(f"compute the values of the new column {column.name}")
        if self._impl.as_sql and any(each.is_utc and not each.source for each in new.columns):
            self._guard_marks(None)

        with self._catalog.savepoint(), self._suspended.reset_on_error():
            for step in steps:
                self._run_step(step)
            # SQLite edits the stored text itself, and comments or unusual clauses can mislead it.
            stored = self._catalog.definition(self._name) if steps else None
            if stored is not None and not stored.is_like(result):
                raise NeedsRebuildError("make exactly this change")

    def _run_step(self, step: Step) -> None:
        try:
            self._alter(step.sql)
        except DBAPIError as error:
            if isinstance(error, IntegrityError) and step.violation:
                table = self._catalog.qualified(self._name)
                if self._catalog.rows(f"SELECT 1 FROM {table} WHERE {step.violation} LIMIT 1"):  # noqa: S608
                    hint = f"rows of {self._name} break the new constraint; change them first"
                    cause = errors.IntegrityError(
                        step.failure, code=getattr(error.orig, "code", None), hint=hint
                    )
                    raise IntegrityError(error.statement, None, cause) from None
                # Unlike the CHECK of a table, ADD CHECK also refuses rows for which it is NULL.
                raise NeedsRebuildError("add a CHECK that is NULL for some rows") from error

            is_final = (
                self._is_stub or self._recreate == "never" or message_of(error).startswith(_FATAL)
            )
            if is_final or not is_refusal(error.orig):
                raise
            raise NeedsRebuildError(f"do it ({message_of(error)})") from error

    @property
    def _version(self) -> tuple[int, ...]:
        """The version of SQLite to write statements for."""
        if not self._impl.as_sql:
            return tuple(map(int, self._impl.dialect.server_version_info or ()))
        # With the whole table at hand, a script need not rely on the newest SQLite.
        return in_place.ALTERS_CONSTRAINTS if self._is_stub else in_place.DROPS_COLUMNS


def _taken_for_utc(change: Change) -> list[str]:
    """Return the stored columns that a rebuild marks as UTC without converting them."""
    pairs = zip(change.table.columns, change.target().columns, strict=True)
    return [
        new.source
        for column, new in pairs
        if new.is_utc and new.source is not None and not change.conversions.converts(column)
    ]


def _warn_of_stale_indexes(
    catalog: Catalog, old: Definition, new: Definition, converted: Collection[str]
) -> dict[str, str]:
    """Log the virtual tables that may find wrong rows, since a rebuild runs no triggers.

    Returns the messages for the full-text tables whose content it is, if that has rows.
    """
    key = new.rowid_column
    former = old.rowid_column
    has_new_rowids = (
        key is not None
        and key.source is not None
        and (key.name in converted or former is None or fold(former.name) != fold(key.source))
    )
    stale = {}
    for virtual in catalog.virtual_tables_on(old.name) if has_new_rowids or converted else ():
        if has_new_rowids or any(fold(name) in names_in(virtual.sql) for name in converted):
            name = quoted(virtual.name)
            message = (
                f"the rebuild of {old.name} changes rowids or values that {name} may have indexed."  # noqa: S608
                f" For a full-text table, run next: INSERT INTO {name}({name}) VALUES ('rebuild')"
            )
            log.warning("%s", message)
            content = VirtualTable.of(virtual.name, virtual.sql).options.get("content")
            if content == fold(old.name) and catalog.has_rows(old.name):
                stale[fold(virtual.name)] = message
    return stale


def _alembic_would_rebuild(options: BatchOperationsImpl) -> bool:
    if options.recreate == "auto":
        return options.impl.requires_recreate_in_batch(options)
    return bool(options.recreate == "always")


def _warn_of_unused(options: BatchOperationsImpl) -> None:
    names = ("table_args", "table_kwargs", "reflect_args", "partial_reordering")
    unused = [name for name in names if getattr(options, name)]
    if unused:
        log.warning(
            'the batch of %s ignores %s, as in Alembic: pass recreate="always"',
            options.table_name,
            ", ".join(unused),
        )
