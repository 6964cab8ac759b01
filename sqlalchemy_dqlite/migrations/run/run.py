"""Drives one Alembic migration run, and ensures that it is committed."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING

from alembic.util import CommandError
from sqlalchemy import engine, event, select
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.errors import Busy, ConnectionLost, Error, IntegrityError
from dqlite_dbapi.sql import classify

from ...common import internals
from ...common.driver_calls import run_on
from ...transactions.active_migrations import ActiveRun, note_second_connection, run_on_database_of
from ...transactions.connection import Transaction, restoring_choices
from ...transactions.raw_connection import MISSING_SCHEMA
from ..common.log import log
from ..common.strict_mode import follows_sqlite
from ..dependents.broken_dependents import Dependents
from . import callers_transaction
from .connection import DriverConnection
from .dialect_name import warn_of_test_for_sqlite
from .lock import MigrationLock
from .second_connections import SecondConnections
from .sqlite_connections import SqliteConnections
from .stored_dry_run import FinishedRun
from .supervisor import Caller

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext, RevisionStep
    from sqlalchemy.engine import Connection


_LOCK_TIMEOUT = 600.0
_IMPL_MODULE = "sqlalchemy_dqlite.migrations.impl"
_NO_TIMEOUT = 1e8  # seconds
_SECOND_CONNECTION_HINT = (
    "this statement ran on a second connection, which cannot write while the migration holds the"
    " write lock, and does not see what it has changed: use op.get_bind(), as in"
    " Session(bind=op.get_bind()), or put it into op.get_context().autocommit_block()"
)


class Run:
    """One call of `MigrationContext.run_migrations()` that may change the database."""

    def __init__(self, context: MigrationContext, connection: Connection) -> None:
        self._context = context
        self._connection = connection
        self._driver = DriverConnection(connection)
        self._raw = self._driver.raw
        self._supervisor = self._driver.supervise()
        self._transactions = self._supervisor.transactions
        self._is_external = internals.is_in_external_transaction(context)

        outer = run_on_database_of(self._raw)
        #: The run of another history on this database, if one of its revisions has started ours.
        self._outer = outer if outer and outer.version_table != context.version_table else None
        #: The transaction that Alembic, env.py or its caller is going to end.
        self._callers_transaction = connection.get_transaction()
        if internals.own_transaction(context) is None and not self._is_external:
            self._callers_transaction = None  # begun by a statement after `configure()`

        rules = SqliteConnections if follows_sqlite(connection.dialect) else SecondConnections
        second = rules(self._supervisor, self._run)
        self._info = ActiveRun(
            connection, self._raw, context.version_table, self._is_external, second
        )
        if outer is not None and self._transactions.is_running:
            self._info = outer

        self._dependents: Dependents | None = None
        self._heads: tuple[str, ...] | None = None  # when `_steps` were planned
        self._steps: Iterable[RevisionStep] = ()
        self._is_last = True  # whether the current step may be the last one
        self._lock = None
        if context.opts.get("dqlite_lock", True) and self._outer is None:  # which has the lock
            self._lock = MigrationLock(self._raw.control, _lock_timeout(context))

    def perform(self, run_migrations: Callable[[], None]) -> None:
        """Call Alembic's `run_migrations` under the lock, if there is anything to migrate."""
        context = self._context
        supervisor = self._supervisor
        if self._transactions.is_running:  # a revision has started another run on its connection
            run_migrations()
            return

        _enable_loggers()
        plan, callbacks = internals.hooks_of(context)
        assert plan is not None  # noqa: S101 - as Alembic does

        event.listen(self._connection, "before_cursor_execute", self._require_same_connection)
        try:
            self._run(supervisor.start(self._lock, self._caller()))
            if self._may_have_work(plan):
                self._require_no_outer_transaction()
                self._run(supervisor.begin_write())
                is_limited = self._raw.control.is_timeout_set
                supervisor.statement_timeout = None if is_limited else _NO_TIMEOUT
                steps = partial(self._each_step, plan)
                internals.set_hooks(context, steps, (self._after_revision, *callbacks))
                with self._info.registered():
                    run_migrations()
            self._finish()
            self._watch_rollback(self._callers_transaction)
        except BaseException as error:
            self._fail(error)
            raise
        finally:
            event.remove(self._connection, "before_cursor_execute", self._require_same_connection)
            internals.set_hooks(context, plan, callbacks)

    def _caller(self) -> Caller:
        """Return who has begun the transaction, which decides what the run may commit."""
        context = self._context
        connection = self._connection
        transaction = self._callers_transaction
        began_late = callers_transaction.is_begun_after_configure(connection)
        is_autobegun = isinstance(transaction, Transaction) and transaction.is_autobegun
        has_called_begin = self._is_external and not is_autobegun
        asks_for_one = _asks_for_transactional_ddl(context) and not self._commits_each
        return Caller(
            may_be_dry_run=began_late or connection.in_nested_transaction(),
            is_atomic_on_sqlite=(self._is_external and not began_late) or asks_for_one,
            # A `with` statement commits by itself, like Alembic's own transaction.
            is_after_bare_begin=has_called_begin and not internals.is_in_with(connection),
            is_autobegun=self._is_external and is_autobegun,
            has_option=bool(context.opts.get("transactional_ddl")) and not self._commits_each,
        )

    def autocommit_block(self) -> AbstractContextManager[None]:
        """Commit, and run a block in autocommit mode. SQLAlchemy's transaction goes on.

        Alembic's own block ends that one, so it fails unless Alembic has begun it itself.
        In a transaction of the caller, who may still roll back, it commits only if it must.
        """
        connection = self._connection
        if connection.in_nested_transaction():
            raise CommandError(
                "autocommit_block() commits, so it cannot run inside a savepoint;"
                f" {self._supervisor.progress.summary()}"
            )
        if self._info.is_in_callers_transaction and not self._transactions.has_committed:
            return callers_transaction.block(self._info, self._autocommit(), self._needs_autocommit)
        return self._autocommit()

    def _needs_autocommit(self, sql: str) -> bool:
        with self._wrapped_errors():
            return self._driver.run_steps(self._supervisor.needs_autocommit(classify(sql)))

    @contextmanager
    def _autocommit(self) -> Iterator[None]:
        connection = self._connection
        dialect = connection.dialect
        dbapi_connection = connection.connection.dbapi_connection
        assert dbapi_connection is not None  # noqa: S101 - else `connection` has raised an error

        with restoring_choices(connection):
            with self._wrapped_errors():
                dialect.set_isolation_level(dbapi_connection, "AUTOCOMMIT")
                dbapi_connection.commit()  # a run has a transaction even at that level
            yield

        with self._wrapped_errors():
            dbapi_connection.commit()
            self._run(self._supervisor.begin_write())

    @contextmanager
    def _wrapped_errors(self) -> Iterator[None]:
        """Raise errors of the driver as SQLAlchemy does those of a statement."""
        try:
            yield
        except Error as error:
            raise DBAPIError.instance(None, None, error, Error) from error

    def _run[T](self, steps: Steps[T]) -> T:
        self._require_same_connection()
        return self._driver.run_steps(self._supervisor.with_hints(steps))

    def _require_same_connection(self, *_: object) -> None:
        """Keep the run from going on after SQLAlchemy has replaced a connection that was lost."""
        if not self._driver.is_usable or self._driver.raw is not self._raw:
            raise CommandError(
                "the migration has lost its connection, and with it its lock;"
                f" {self._supervisor.progress.summary()}"
            )

    def _require_no_outer_transaction(self) -> None:
        """Raise `CommandError` if this run would wait for the run that has started it."""
        if self._outer is not None:
            note_second_connection(self._raw, "BEGIN IMMEDIATE")
        if self._outer is not None and self._outer.driver.in_transaction:
            raise CommandError(
                "a revision has started another migration on a second connection, which cannot"
                " write while the first holds the write lock: give it op.get_bind() as its"
                " connection, or start it in op.get_context().autocommit_block()"
            )

    def _may_have_work(self, plan: Callable[..., Iterable[RevisionStep]]) -> bool:
        """Return False if the database has the wanted version. This does not stop any writer."""
        context = self._context
        heads = context.get_current_heads()
        # Only the plans of `upgrade`, `downgrade` and `stamp` are known to change nothing.
        if not heads or context.purge or not internals.has_destination(context.opts):
            return True

        planned = plan(heads, context)
        steps = iter(planned)
        first = list(islice(steps, 1))
        self._heads = heads
        self._steps = planned if isinstance(planned, list) else chain(first, steps)
        return bool(first)

    def _each_step(
        self,
        plan: Callable[..., Iterable[RevisionStep]],
        heads: tuple[str, ...],
        *args: MigrationContext,
    ) -> Iterator[RevisionStep]:
        """Yield the steps from `heads` on, which Alembic has read under the write lock."""
        if self._lock is not None and heads:
            query = select(internals.version_table(self._context).c.version_num)
            self._lock.expect(str(query.compile(dialect=self._connection.dialect)), heads)

        # Plan again if another run has changed the versions since `_may_have_work`.
        steps = self._steps if heads == self._heads else plan(heads, *args)
        for step in steps:
            self._is_last = not isinstance(steps, list) or step is steps[-1]
            self._run(self._supervisor.begin_write())
            if self._dependents is None and not step.info.is_stamp:
                self._dependents = Dependents(self._supervisor.tracker)
            # A stamp has no revision, and a program's own step may have no file.
            if path := getattr(getattr(step, "revision", None), "path", None):
                warn_of_test_for_sqlite(self._connection.dialect, Path(path))
            self._supervisor.progress.begin(step.short_log)
            yield step
            if self._commits_each:  # Alembic has not, if the revision ended its transaction
                self._connection.commit()

    @property
    def _commits_each(self) -> bool:
        context = self._context
        each = context.opts.get("transaction_per_migration") or not context.impl.transactional_ddl
        return bool(each) and not self._is_external

    def _after_revision(self, **_: object) -> None:
        with self._wrapped_errors():
            self._supervisor.tracker.unfinished.forget_finished()
            self._run(self._supervisor.end_revision())
        if self._commits_each and self._dependents is not None:
            self._dependents.check(is_last=self._is_last)

    def _finish(self) -> None:
        """Check the result, and commit it unless env.py or its caller is going to."""
        if self._dependents is not None:
            self._dependents.check()
        try:
            self._run(self._supervisor.finish())
        except IntegrityError as error:
            raise DBAPIError.instance("PRAGMA foreign_key_check", None, error, Error) from error

        supervisor = self._supervisor
        caller = supervisor.caller
        transaction = self._connection.get_transaction()
        is_callers = transaction is not None and transaction is self._callers_transaction
        is_partly_stored = self._is_external and self._transactions.has_committed
        if caller.is_atomic_on_sqlite and supervisor.progress.pending:
            # Only in autocommit mode would SQLite have stored the revisions by now.
            defers_commit = supervisor.uncommitted.has_earlier_writes or caller.may_be_dry_run
        else:
            defers_commit = is_callers and not is_partly_stored

        if defers_commit:
            completes = self._may_never_be_committed(is_callers=is_callers)
            if completes:
                callers_transaction.commit_on_close(self._connection)
            internals.replace_own_transaction(self._context, transaction)
            self._require_commit(completes=completes)
            return

        if not is_callers:
            self._connection.commit()
        if is_partly_stored and caller.may_be_dry_run:
            log.warning(
                "a revision has committed the transaction that env.py or its caller had begun,"
                " so a rollback cannot undo this migration"
            )
        # A transaction that SQLAlchemy does not know of, or the rest of one that is half stored.
        with self._wrapped_errors():
            self._connection.connection.commit()

    def _may_never_be_committed(self, *, is_callers: bool) -> bool:
        """Whether the program may rely on the run to commit, although it can still roll back."""
        if not self._is_external:
            return self._callers_transaction is None  # else Alembic commits
        return self._supervisor.must_complete(is_callers=is_callers)

    def _watch_rollback(self, transaction: engine.Transaction | None) -> None:
        """Have a rollback of `transaction`, or of the open one, tell if it cannot undo the run."""
        supervisor = self._supervisor
        if not supervisor.is_autocommit:
            FinishedRun(self._connection, transaction, supervisor.progress).watch()

    def _complete(self) -> None:
        """Commit the run for a program that relies on that, unless env.py has rolled it back."""
        connection = self._connection
        transaction = connection.get_transaction()
        if internals.is_in_with(connection):
            return
        if not callers_transaction.commit_if_deferred(connection):
            return
        if transaction is not self._callers_transaction:
            connection.commit()  # the program does not know of it, and may begin its own
            self._watch_rollback(self._callers_transaction or transaction)

    def _require_commit(self, *, completes: bool) -> None:
        """Fail the command if env.py ends, and the revisions are lost because it did not commit.

        `completes`: commit them then, even if the program that has passed its connection could.
        """
        environment = self._context.environment_context
        progress = self._supervisor.progress
        if environment is None or not progress.pending:
            return

        outer_error = sys.exc_info()[1]
        # A program that has passed its connection to the command may still commit.
        config = environment.config
        is_cli = hasattr(config.cmd_opts, "cmd") and not config.attributes

        def check() -> None:
            has_failed = sys.exc_info()[1] is not outer_error
            if completes and not has_failed:
                self._complete()
            elif is_cli and not has_failed:
                callers_transaction.commit_if_deferred(self._connection)

            is_lost = progress.lost and not self._transactions.is_rollback_wanted
            if (is_lost or (progress.pending and is_cli)) and not has_failed:
                raise CommandError(
                    f"env.py has not committed the revisions; {progress.summary()}. It"
                    " has called begin(), passed transactional_ddl=True or run a statement before"
                    " context.configure(), so Alembic left the commit to it: call"
                    " connection.commit() after context.run_migrations()"
                )

        internals.after_env_py(environment, check)

    def _fail(self, error: BaseException) -> None:
        """Clean up after an error, and say what is stored."""
        raw = self._raw
        supervisor = self._supervisor
        lock = self._lock
        if raw.is_usable and raw.in_transaction:
            self._explain_second_connection(error)
        if supervisor.progress.has_stored:
            log.warning("the run has failed; %s", supervisor.progress.summary())
        if not self._transactions.is_running:
            self._explain_last_commit(error)
            return

        if not raw.closed:
            with suppress(Error):
                run_on(raw, supervisor.abort())
        if not raw.is_usable:
            with suppress(Error, SQLAlchemyError):
                self._connection.invalidate()  # which also frees its slot in the pool
                if lock is not None and lock.has_lease:
                    with self._connection.engine.connect() as fresh:
                        DriverConnection(fresh).run_steps(lock.clean_up_lease())

    def _explain_last_commit(self, error: BaseException) -> None:
        """Say what is stored if the last transaction is lost, which may only remove the lease."""
        progress = self._supervisor.progress
        cause = getattr(error, "orig", error)
        if progress.has_stored and isinstance(cause, ConnectionLost):
            _add_hint(error, cause, f"{progress.summary()}; run the migration again")

    def _explain_second_connection(self, error: BaseException) -> None:
        """Add the cause to an error that the run's open transaction has caused for another one."""
        cause = getattr(error, "orig", error)
        if not isinstance(cause, Error) or self._supervisor.progress.current is None:
            return
        # The run's connection also reports errors of its own, such as a batch's missing column.
        is_missing = cause.code is not None and any(
            each in cause.message for each in MISSING_SCHEMA
        )
        if (isinstance(cause, Busy) or is_missing) and cause is not self._supervisor.last_error:
            _add_hint(error, cause, _SECOND_CONNECTION_HINT)


def _add_hint(error: BaseException, cause: Error, hint: str) -> None:
    """Give the driver's error a hint, and also the `error` that SQLAlchemy has made of it."""
    cause.hint = hint
    if isinstance(error, DBAPIError):
        error.add_detail(hint)


def _asks_for_transactional_ddl(context: MigrationContext) -> bool:
    """Whether env.py does, by the option or by an Impl class of its own."""
    classes = (each for each in type(context.impl).__mro__ if each.__module__ != _IMPL_MODULE)
    return any(vars(each).get("transactional_ddl") for each in (context.impl, *classes))


def _lock_timeout(context: MigrationContext) -> float:
    timeout = context.opts.get("dqlite_lock_timeout", _LOCK_TIMEOUT)
    with suppress(TypeError, ValueError):
        if float(timeout) >= 0:
            return float(timeout)
    raise CommandError(f"dqlite_lock_timeout is {timeout!r}; it must be 0 or more seconds")


def _enable_loggers() -> None:
    """Re-enable this project's loggers.

    Alembic's env.py reads alembic.ini, and `logging` then disables all loggers that the file does
    not name, for the rest of the process.
    """
    prefixes = ("dqlite_dbapi", "dqlite_node", "sqlalchemy_dqlite", log.name)
    for name in list(logging.root.manager.loggerDict):
        if name.startswith(prefixes):
            logging.getLogger(name).disabled = False
