"""Alembic support: atomic migrations, a lock against parallel runs, safe batch mode.

`alembic_plugin` loads it when Alembic first meets a dqlite dialect. A user's env.py needs no
changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, lru_cache, wraps
from types import new_class
from typing import TYPE_CHECKING, Any, cast

from alembic.util import CommandError
from sqlalchemy.engine import Connection

from dqlite_dbapi.sql import quoted

from ..common import internals
from ..common.meaning import meaning_of
from .common.catalog import Verbatim
from .keys.offline_keys import OfflineKeys
from .operations import SchemaImpl
from .run import callers_transaction
from .run.connection import DriverConnection
from .run.run import Run
from .tables.offline_losses import LossCheck, Written

if TYPE_CHECKING:
    from alembic.ddl.impl import DefaultImpl
    from alembic.operations.batch import BatchOperationsImpl
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy.engine import CursorResult

    from ..common.typing_aliases import DialectArg
    from .dependents.unfinished import Unfinished

_CHILD_TABLES = (
    "SELECT DISTINCT child.name"
    " FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key"
    " WHERE child.type = 'table' AND lower(key.\"table\") = lower(?) ORDER BY 1"
)


class DqliteImpl(SchemaImpl):
    """Alembic's SQLite support, with atomic migrations: the driver begins a transaction before DDL.

    Options for `context.configure()`: `dqlite_lock_timeout` (seconds to wait for other migrations,
    600), `dqlite_lock` and `dqlite_render_as_batch` (both True).
    """

    transactional_ddl = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        _wrap_migration_context()
        internals.compile_renames_as_sqlite("dqlite")
        self.dqlite_run: Run | None = None  #: while `run_migrations()` is under way
        self._after_commit: list[str] | None = None  # while an offline script is in a transaction
        self._writes_revisions = False  # whether `run_migrations()` is writing such a script
        self._is_own_sql = False  # whether its next statement is a part of a batch
        self._held: list[Written | LossCheck] = []  # the script from its first rebuild on

        self._keys = OfflineKeys(
            self._write_pragma,
            option=cast("DialectArg", self.dialect).foreign_keys,
            default=meaning_of(self.dialect).enforces_keys,
        )
        if isinstance(self.connection, Connection) and not self.only_reads:
            callers_transaction.watch(self.connection)

    @property
    def bind(self) -> Connection | None:
        """The connection that migrations use; `op.get_bind()` returns it."""
        self._supervise()
        return self.connection

    def tracking(
        self, table: str, options: BatchOperationsImpl | None
    ) -> AbstractContextManager[Unfinished]:
        """Let the migration's `BatchTracker` follow a change of a table."""
        assert self.connection is not None  # noqa: S101 - offline runs do not get here
        supervisor = DriverConnection(self.connection).supervise()
        if options is not None:  # on SQLite, Alembic would copy the rows
            supervisor.note_write()
        return supervisor.tracker.batch(table, options)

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
            for (name,) in run(_CHILD_TABLES, (table,))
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
        self._keys.switch_off()
        super().emit_begin()
        self._after_commit = []

    def emit_commit(self) -> None:
        """End a transaction of an offline script. After the last one, restore foreign keys."""
        super().emit_commit()
        deferred, self._after_commit = self._after_commit, None
        if not self._writes_revisions:
            self._keys.restore()
        for text in deferred or ():
            self.static_output(text)

    @contextmanager
    def offline_run(self) -> Iterator[None]:
        """Keep foreign keys off for the revisions of a script, also if it has no transaction."""
        self._keys.switch_off()
        self._writes_revisions = True
        try:
            yield
        finally:
            self._writes_revisions = False
            self._write_held()
        if self._after_commit is None:
            self._keys.restore()

    @contextmanager
    def offline_block(self, block: AbstractContextManager[None]) -> Iterator[None]:
        """Enclose Alembic's `autocommit_block()` in a script, unless there is nothing to commit."""
        with nullcontext() if self._after_commit is None else block:
            before, self._keys.is_in_block = self._keys.is_in_block, True
            try:
                yield
            finally:
                self._keys.is_in_block = before
            if self._writes_revisions:  # whose statements may have switched keys on
                self._keys.switch_off()

    def static_output(self, text: str) -> None:
        """Write to an offline script. VACUUM follows the COMMIT: SQLite refuses it before."""
        if text.startswith("-- Running "):
            self._keys.begin_revision()

        if self._after_commit is not None and text[:6].upper() == "VACUUM":
            self._after_commit.append(text)
        elif self._writes_revisions and not self._is_own_sql:
            for line in self._keys.pass_on(text, self.command_terminator):
                self._write(line)
        else:
            self._write(text)

    def check_in_script(self, check: LossCheck) -> None:
        """Hold the script back from here on, since the check depends on what follows it."""
        self._held.append(check)
        if not self._writes_revisions:  # the end of the script is unknown
            self._write_held()

    def _write(self, text: str) -> None:
        if self._held:
            self._held.append(Written(text, self._is_own_sql))
        else:
            super().static_output(text)

    def _write_held(self) -> None:
        held, self._held = self._held, []
        version_table = self.context_opts.get("version_table", "alembic_version")
        for at, each in enumerate(held):
            if isinstance(each, Written):
                self._write(each.text)
            else:
                later = (part for part in held[at:] if isinstance(part, Written))
                self._write(each.sql(later, version_table) + self.command_terminator)

    def _write_pragma(self, pragma: str) -> None:
        self._write(pragma + self.command_terminator)

    @property
    def only_reads(self) -> bool:
        """Whether the command changes nothing: `current`, `check`, `revision`, and `--sql`."""
        return self.as_sql or internals.is_reading_command(self.context_opts)

    def _supervise(self) -> None:
        """Switch foreign keys off and check the result, even for operations outside a run."""
        if self.connection is not None and not self.as_sql:
            driver = DriverConnection(self.connection)
            if driver.is_usable and self.dqlite_run is None:
                driver.supervise_operations()

    def _exec(self, construct: Any, *args: Any, **kwargs: Any) -> CursorResult[Any] | None:
        self._supervise()
        self._is_own_sql = self.as_sql and isinstance(construct, Verbatim)
        if self._is_own_sql and self._keys.is_in_block:
            self._keys.switch_off()
        try:
            return super()._exec(construct, *args, **kwargs)
        finally:
            self._is_own_sql = False


# In the body of the class, this would replace a user's class in Alembic's registry.
DqliteImpl.__dialect__ = "dqlite"


@lru_cache(maxsize=16)  # each run of an env.py defines its classes again
def impl_class(registered: type[DefaultImpl] | None) -> type[DqliteImpl]:
    """Return the class for dqlite, given the one that Alembic has for the name of the dialect.

    A user's class is combined with ours: its methods come first, and `super()` reaches ours.
    Raises `CommandError` if the two cannot be combined.
    """
    if registered is None or registered in DqliteImpl.__mro__:
        return DqliteImpl

    name = f"{registered.__module__}.{registered.__qualname__}"
    problem = f"the Alembic class {name} cannot be combined with dqlite's"

    def init(self: DefaultImpl, *args: Any, **kwargs: Any) -> None:
        super(combined, self).__init__(*args, **kwargs)
        if "dqlite_run" not in vars(self):
            raise CommandError(f"{problem}: its __init__ has to call super().__init__")

    bases = (registered,) if issubclass(registered, DqliteImpl) else (registered, DqliteImpl)
    try:
        combined: Any = new_class(
            registered.__name__, bases, exec_body=lambda body: body.update(__init__=init)
        )
    except TypeError as error:
        raise CommandError(
            f"{problem} ({error}): remove it, or derive it from"
            " sqlalchemy_dqlite.alembic.DqliteImpl"
        ) from error
    return cast("type[DqliteImpl]", combined)


@cache
def _wrap_migration_context() -> None:
    """Wrap the methods of `MigrationContext` that `Run` must control; Alembic has no hooks.

    For other databases, each wrapper passes on whatever arguments it gets.
    """
    from alembic.runtime.migration import MigrationContext

    begin = MigrationContext.begin_transaction
    migrate = MigrationContext.run_migrations
    block = MigrationContext.autocommit_block

    @wraps(begin)
    def begin_transaction(
        self: MigrationContext, *args: Any, **kwargs: Any
    ) -> AbstractContextManager[object]:
        connection = _connection_to_migrate(self)
        if connection is None or _run_of(self) or internals.hooks_of(self)[0] is None:
            return begin(self, *args, **kwargs)
        if callers_transaction.leave_to_caller(self, connection):
            return callers_transaction.committing_on_close(connection)
        with DriverConnection(connection).deferring_begin():
            return begin(self, *args, **kwargs)

    @wraps(migrate)
    def run_migrations(self: MigrationContext, *args: Any, **kwargs: Any) -> None:
        if isinstance(self.impl, DqliteImpl) and self.impl.as_sql:
            with self.impl.offline_run():
                return migrate(self, *args, **kwargs)

        connection = _connection_to_migrate(self)
        if connection is None:
            return migrate(self, *args, **kwargs)

        callers_transaction.leave_to_caller(self, connection)
        impl = cast("DqliteImpl", self.impl)
        impl.dqlite_run = Run(self, connection)
        try:
            return impl.dqlite_run.perform(lambda: migrate(self, *args, **kwargs))
        finally:
            impl.dqlite_run = None

    @wraps(block)
    def autocommit_block(
        self: MigrationContext, *args: Any, **kwargs: Any
    ) -> AbstractContextManager[None]:
        if isinstance(self.impl, DqliteImpl) and self.impl.as_sql:
            return self.impl.offline_block(block(self, *args, **kwargs))
        run = _run_of(self)
        return run.autocommit_block(*args, **kwargs) if run else block(self, *args, **kwargs)

    MigrationContext.begin_transaction = begin_transaction  # type: ignore[assignment]
    MigrationContext.run_migrations = run_migrations  # type: ignore[method-assign]
    MigrationContext.autocommit_block = autocommit_block  # type: ignore[assignment]


def _connection_to_migrate(context: MigrationContext) -> Connection | None:
    """Return the connection of a command that may change a dqlite database, or else None."""
    impl = context.impl
    return context.connection if isinstance(impl, DqliteImpl) and not impl.only_reads else None


def _run_of(context: MigrationContext) -> Run | None:
    return context.impl.dqlite_run if isinstance(context.impl, DqliteImpl) else None
