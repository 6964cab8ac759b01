"""Alembic support: atomic migrations, a lock against parallel runs, safe batch mode.

Alembic 1.18 and newer loads it by way of `alembic_plugin`; with older versions, the dialect does
that when an engine is created. A user's env.py needs no changes.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import cache, wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from alembic.ddl import sqlite
from alembic.ddl.base import ColumnName, RenameTable
from alembic.ddl.impl import DefaultImpl
from alembic.util import CommandError
from sqlalchemy.ext.compiler import compiles

from dqlite_dbapi.sql import quoted

from .alembic_plugin import plugin  # noqa: F401 - installed entry points may name it here
from .migration_run.connection import DriverConnection
from .migration_run.run import Run
from .schema_changes.impl import SchemaImpl

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy.engine import Connection

_CHILDREN = (
    "SELECT DISTINCT child.name"
    " FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key"
    " WHERE child.type = 'table' AND lower(key.\"table\") = lower(?) ORDER BY 1"
)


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
        self.run: Run | None = None  #: while `run_migrations()` is under way
        self._after_commit: list[str] | None = None  # while an offline script is in a transaction

    @property
    def bind(self) -> Connection | None:
        """The connection that migrations use; `op.get_bind()` returns it."""
        self._supervise()
        return self.connection

    def before_rebuild(self, table: str) -> None:
        """Raise `CommandError` if dropping the old table would delete or change rows of others."""
        assert self.connection is not None  # noqa: S101 - offline runs do not get here
        self._supervise()
        driver = DriverConnection(self.connection)
        run = driver.run
        if not driver.raw.has_written or run("PRAGMA foreign_keys") != [(1,)]:
            return  # keys are off, or the next write switches them off
        children = [
            name
            for (name,) in run(_CHILDREN, (table,))
            if run(f"SELECT 1 FROM {quoted(name)} LIMIT 1")  # noqa: S608 - quoted
        ]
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
        self._after_commit = []

    def emit_commit(self) -> None:
        """End an offline script and enable foreign keys again, which is the server's default."""
        super().emit_commit()
        self.static_output("PRAGMA foreign_keys = ON" + self.command_terminator)
        later, self._after_commit = self._after_commit, None
        for text in later or ():
            self.static_output(text)

    def static_output(self, text: str) -> None:
        """Write to an offline script. VACUUM follows the COMMIT: SQLite refuses it before."""
        if self._after_commit is not None and text[:6].upper() == "VACUUM":
            self._after_commit.append(text)
        else:
            super().static_output(text)

    @property
    def only_reads(self) -> bool:
        """Whether the command changes nothing: `current`, `check`, `revision`, and `--sql`."""
        options = self.context_opts
        return bool(self.as_sql or options.get("dont_mutate") or "revision_context" in options)

    def _supervise(self) -> None:
        """Have foreign keys suspended and the result checked, as in a run, also without one."""
        if self.connection is not None and not self.as_sql:
            driver = DriverConnection(self.connection)
            if driver.is_usable and self.run is None:
                driver.supervise_operations()
            if driver.is_usable and driver.raw.executor.supervisor is not None:
                driver.raw.executor.supervisor.drop_for = self.recreated.drop_for

    def _exec(self, *args: Any, **kwargs: Any) -> Any:
        self._supervise()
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
    """Let `Run` take over methods of Alembic's that offer no hook for it.

    This runs when dqlite is first used: `MigrationContext` does not exist yet when Alembic loads
    its plugins.
    """
    from alembic.runtime.migration import MigrationContext

    run, block = MigrationContext.run_migrations, MigrationContext.autocommit_block

    begin = MigrationContext.begin_transaction

    @wraps(begin)
    def begin_transaction(self: MigrationContext, _per_migration: bool = False) -> Any:
        impl, connection = self.impl, self.connection
        is_before_run = isinstance(impl, DqliteImpl) and not (impl.only_reads or impl.run)
        if not is_before_run or connection is None or self._migrations_fn is None:
            return begin(self, _per_migration)
        with DriverConnection(connection).deferring_begin():
            return begin(self, _per_migration)

    @wraps(run)
    def run_migrations(self: MigrationContext, **kw: Any) -> None:
        impl = self.impl
        if not isinstance(impl, DqliteImpl) or impl.only_reads or self.connection is None:
            run(self, **kw)
            return
        impl.run = Run(self, self.connection)
        try:
            impl.run.perform(lambda: run(self, **kw))
        finally:
            impl.run = None

    @wraps(block)
    def autocommit_block(self: MigrationContext) -> AbstractContextManager[None]:
        if isinstance(self.impl, DqliteImpl) and self.impl.run is not None:
            return self.impl.run.autocommit_block()
        return block(self)

    MigrationContext.begin_transaction = begin_transaction  # type: ignore[method-assign]
    MigrationContext.run_migrations = run_migrations  # type: ignore[method-assign]
    MigrationContext.autocommit_block = autocommit_block  # type: ignore[method-assign,assignment]


@cache
def register() -> None:
    """Register with Alembic under both dialect names; further calls do nothing."""
    compiles(RenameTable, "dqlite")(sqlite.visit_rename_table)
    if hasattr(sqlite, "visit_column_name"):
        compiles(ColumnName, "dqlite")(sqlite.visit_column_name)
    _choose_for_sqlite(DefaultImpl.get_by_dialect(SimpleNamespace(name="sqlite")))  # type: ignore[arg-type]


register()
