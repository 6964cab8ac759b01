"""Alembic support: atomic migrations, a lock against parallel runs, safe batch mode.

Alembic 1.18 and newer loads it by way of `alembic_plugin`; with older versions, the dialect does
that when an engine is created. A user's env.py needs no changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, cached_property, wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from alembic.ddl import sqlite
from alembic.ddl.base import ColumnName, RenameTable
from alembic.ddl.impl import DefaultImpl
from alembic.util import CommandError
from sqlalchemy.ext.compiler import compiles

from .alembic_plugin import plugin  # noqa: F401 - installed entry points may name it here
from .migration_lock import ForeignKeys, MigrationLock
from .schema_changes.impl import SchemaImpl

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy.engine import Connection

_LOCK_TIMEOUT = 600.0


class DqliteImpl(SchemaImpl):
    """Alembic's SQLite support, with atomic migrations: the driver begins a transaction before DDL.

    Options for `context.configure()`: `dqlite_lock_timeout` (seconds to wait for other migrations,
    600), `dqlite_lock` and `dqlite_render_as_batch` (both True).
    """

    __dialect__ = "dqlite"
    transactional_ddl = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        _wrap_migration_context()
        self._is_nested = not self.as_sql and bool(
            self.connection and self.connection.in_transaction()
        )

    def start_migrations(self) -> None:
        """Suspend foreign keys, which is possible only before a transaction begins."""
        super().start_migrations()
        self.suspend_foreign_keys()

    @property
    def bind(self) -> Connection | None:
        """The connection that migrations use; `op.get_bind()` returns it."""
        self.suspend_foreign_keys()
        return self.connection

    def before_rebuild(self, table: str) -> None:
        """Raise `CommandError` if dropping the old table would delete or change rows of others."""
        children = self._foreign_keys.tables_hurt_by_drop(table)
        if children:
            raise CommandError(
                f"cannot rebuild {table}: foreign keys are on, a transaction is open, and"
                f" {', '.join(children)} would lose rows. Begin the migration in a transaction"
                " that has not written yet, or connect with foreign_keys=false"
            )

    def emit_begin(self) -> None:
        """Begin an offline script, with foreign keys off: inside a transaction it is too late."""
        self.static_output("PRAGMA foreign_keys = OFF" + self.command_terminator)
        super().emit_begin()

    def emit_commit(self) -> None:
        """End an offline script and enable foreign keys again, which is the server's default."""
        super().emit_commit()
        self.static_output("PRAGMA foreign_keys = ON" + self.command_terminator)

    @property
    def changes_schema(self) -> bool:
        """Whether this run needs the lock; `current`, `check` and `revision` only read."""
        options = self.context_opts
        only_reads = options.get("dont_mutate") or "revision_context" in options
        return bool(not self.as_sql and not only_reads and options.get("dqlite_lock", True))

    @property
    def commits_between(self) -> bool:
        """Whether each migration is committed by itself."""
        return bool(self.context_opts.get("transaction_per_migration")) and not self._is_nested

    @cached_property
    def migration_lock(self) -> MigrationLock:
        """The lock that a run of migrations takes."""
        assert self.connection is not None  # noqa: S101 - offline runs take no lock
        timeout = self.context_opts.get("dqlite_lock_timeout", _LOCK_TIMEOUT)
        return MigrationLock(self.connection, self._foreign_keys, float(timeout))

    @cached_property
    def _foreign_keys(self) -> ForeignKeys:
        assert self.connection is not None  # noqa: S101 - offline runs do not get here
        return ForeignKeys(self.connection)

    def suspend_foreign_keys(self) -> None:
        """Suspend foreign keys, if no transaction has begun yet."""
        if self.connection is not None and not self.as_sql:
            self._foreign_keys.suspend()

    def _exec(self, *args: Any, **kwargs: Any) -> Any:
        self.suspend_foreign_keys()
        return super()._exec(*args, **kwargs)


def _choose_for_sqlite(before: type[DefaultImpl]) -> None:
    """Make the name "sqlite" choose `DqliteImpl` on dqlite, and `before` on real SQLite.

    Alembic chooses the class by the dialect's name, and `sqlite+dqlite://` is named "sqlite" too.
    """

    class SqliteImpl(before):  # type: ignore[misc,valid-type]
        __dialect__ = "sqlite"

        def __new__(cls, dialect: Any, *args: Any, **kwargs: Any) -> Any:
            kind = DqliteImpl if getattr(dialect, "is_dqlite", False) else before
            return kind(dialect, *args, **kwargs)


@cache
def _wrap_migration_context() -> None:
    """Take the migration lock around two methods of Alembic's that offer no hook for it.

    This runs when dqlite is first used: `MigrationContext` does not exist yet when Alembic loads
    its plugins.
    """
    from alembic.runtime.migration import MigrationContext

    run, block = MigrationContext.run_migrations, MigrationContext.autocommit_block

    @wraps(run)
    def run_migrations(self: MigrationContext, **kw: Any) -> None:
        impl = self.impl
        if not isinstance(impl, DqliteImpl) or not impl.changes_schema:
            run(self, **kw)
            return
        with impl.migration_lock.held(across_commits=impl.commits_between):
            run(self, **kw)

    @wraps(block)
    @contextmanager
    def autocommit_block(self: MigrationContext) -> Iterator[None]:
        if isinstance(self.impl, DqliteImpl) and self.impl.changes_schema:
            self.impl.migration_lock.take_lease()
        with block(self):
            yield

    MigrationContext.run_migrations = run_migrations  # type: ignore[method-assign]
    MigrationContext.autocommit_block = autocommit_block  # type: ignore[method-assign]


@cache
def register() -> None:
    """Register with Alembic under both dialect names; further calls do nothing."""
    compiles(RenameTable, "dqlite")(sqlite.visit_rename_table)
    if hasattr(sqlite, "visit_column_name"):
        compiles(ColumnName, "dqlite")(sqlite.visit_column_name)
    _choose_for_sqlite(DefaultImpl.get_by_dialect(SimpleNamespace(name="sqlite")))  # type: ignore[arg-type]


register()
