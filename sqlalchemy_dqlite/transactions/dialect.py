"""The dialect's methods for isolation levels, transactions and savepoints."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from sqlalchemy import event
from sqlalchemy.exc import ArgumentError, InvalidRequestError

from dqlite_dbapi import Error as DriverError
from dqlite_dbapi.core.control import BEGIN_BY_MODE

from ..common import internals
from ..common.driver_calls import driver_connection, run_on
from ..common.meaning import ConfiguredDialect
from ..common.warn import warn_once
from . import savepoints
from .active_migrations import note_second_connection
from .connection import Connection as DqliteConnection
from .execution_options import options_of_statement, refuse_write
from .mode import (
    OPTIONS,
    Choices,
    TransactionSettings,
    allow_writes,
    choices_of,
    choose,
    state_of,
    take_write_lock,
)
from .pool_return import roll_back

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection, Engine
    from sqlalchemy.engine.interfaces import IsolationLevel

    from ..common.typing_aliases import Context, Driver, DriverArg


#: The levels at which a transaction includes its reads, if `Meaning.protects_reads`.
_SNAPSHOT_LEVELS: tuple[IsolationLevel, ...] = ("SERIALIZABLE", "REPEATABLE READ")
_OTHER_LEVELS: tuple[IsolationLevel, ...] = ("READ COMMITTED", "READ UNCOMMITTED", "AUTOCOMMIT")


class Transactions(ConfiguredDialect):
    """Begins and ends transactions as the execution options of each connection say."""

    #: The execution options of a connection, beside SQLAlchemy's `connection_characteristics`.
    transaction_options = OPTIONS

    def set_engine_execution_options(self, engine: Engine, opts: Mapping[str, Any]) -> None:
        """Apply options to an engine, which may be a copy that `engine_created` has not seen."""
        internals.set_connection_class(engine, DqliteConnection)
        known = self.transaction_options.union(self.connection_characteristics)
        ours = {name: opts[name] for name in opts if name in known}

        # SQLAlchemy's own listener sets `opts`. It runs last for the original of a copied engine,
        # and so overrides the copy's values.
        def set_options(connection: Connection) -> None:
            options = connection.get_execution_options()  # an older copy lacks later updates
            chosen = {name: options.get(name, value) for name, value in ours.items()}
            try:
                self.set_connection_execution_options(connection, chosen)
            except ArgumentError:
                connection.close()  # the program never gets it
                raise

        if ours:
            event.listen(engine, "engine_connect", set_options)

    def get_isolation_level_values(self, dbapi_connection: DriverArg) -> list[IsolationLevel]:
        """Return the supported levels."""
        return [*_SNAPSHOT_LEVELS, *_OTHER_LEVELS]

    def get_isolation_level(self, dbapi_connection: DriverArg) -> IsolationLevel:
        """Return the level; nothing is sent."""
        if self.detect_autocommit_setting(dbapi_connection):
            return "AUTOCOMMIT"
        return state_of(dbapi_connection.control).settings.level or self.meaning.default_level

    def set_isolation_level(self, dbapi_connection: DriverArg, level: IsolationLevel) -> None:
        """Set the level. Nothing is sent, unless AUTOCOMMIT commits an open transaction."""
        if level == "AUTOCOMMIT":
            if not self.detect_autocommit_setting(dbapi_connection):
                driver_connection(dbapi_connection).autocommit = True
            return
        policy, settings = choices_of(dbapi_connection.control)
        is_serializable = level in _SNAPSHOT_LEVELS and self.meaning.protects_reads
        policy = policy.with_transactions(is_serializable=is_serializable)
        choose(dbapi_connection.control, Choices(policy, settings.replace(level=level)))

    def reset_isolation_level(self, dbapi_conn: DriverArg) -> None:
        """Restore the level of a new connection. This commits no abandoned work."""
        state = state_of(dbapi_conn.control)
        if state.as_new is not None:
            settings = state.settings.replace(level=state.as_new.settings.level)
            choose(dbapi_conn.control, Choices(state.as_new.policy, settings))

    def detect_autocommit_setting(self, dbapi_conn: DriverArg) -> bool:
        """Return whether the connection autocommits now; `autocommit=-1` alone does not."""
        return not dbapi_conn.control.policy.kinds

    def set_connection_execution_options(
        self, connection: Connection, opts: Mapping[str, Any]
    ) -> None:
        """Apply options to a connection: all of them, or none if one is refused."""
        ours = {name: opts[name] for name in opts if name in OPTIONS}
        if not ours:
            super().set_connection_execution_options(connection, opts)
            return
        if connection.in_transaction():
            raise InvalidRequestError(
                f"{', '.join(ours)} may not be altered in a transaction, which begin() or any"
                " statement has begun: call commit() or rollback() first"
            )

        state = state_of(connection.connection.control)
        settings = state.settings.with_options(ours)
        super().set_connection_execution_options(connection, opts)
        level = state.settings.level
        state.settings = settings if settings.level == level else settings.replace(level=level)

    def do_begin(self, dbapi_connection: DriverArg) -> None:
        """Begin a transaction as the connection's execution options say.

        Without options this sends nothing: the driver begins when a statement needs it.
        """
        driver = driver_connection(dbapi_connection)
        state = state_of(driver.control)
        state.of_statement = None
        driver.control.transaction.enclose(True)
        if state.is_default:
            return

        # The program's own `query_only` stays on.
        if state.settings.read_only and not driver.control.is_read_only:
            driver.execute("PRAGMA query_only = 1").close()
            state.has_set_query_only = True
        elif state.has_set_query_only and not state.settings.read_only:
            run_on(driver, allow_writes(driver.control))
        self._begin(driver, state.settings)

    def _begin(self, driver: Driver, settings: TransactionSettings) -> None:
        """Send BEGIN now, if `settings` ask for that."""
        mode = settings.eager_mode
        if mode is None:
            return
        if driver.has_written:  # in a listener; a rollback would lose that
            if settings.has_token:
                raise InvalidRequestError(
                    "run_transaction and dqlite_exactly_once have to begin the transaction, but a"
                    " listener has already written in it: commit in the listener, or write later"
                )
            if mode in ("immediate", "exclusive"):
                take_write_lock(driver)
            return
        if driver.in_transaction:  # by the program's own BEGIN, in an event of SQLAlchemy
            driver.rollback()
        elif self.detect_autocommit_setting(driver):
            return

        begin = BEGIN_BY_MODE["deferred" if driver.control.is_read_only else mode].text
        note_second_connection(driver, "BEGIN IMMEDIATE" if settings.has_token else begin)
        if settings.has_token:
            keep = settings.keep_tokens
            self._call_driver("begin_transaction", driver, begin=mode, keep_tokens=keep)
        else:
            driver.execute(begin).close()

    def _apply_statement_options(self, context: Context, sql: str) -> None:
        """Apply a statement's transaction options, which SQLAlchemy accepts but does not set.

        `dqlite_read_only` covers this statement. The others cover the transaction that it begins.
        """
        options = options_of_statement(context)
        if not options:
            return

        driver = driver_connection(context.root_connection.connection)
        state = state_of(driver.control)
        current = state.of_statement or state.settings
        wanted = current.with_options(options)
        if wanted.read_only and not current.read_only:
            refuse_write(sql)
        wanted = wanted.replace(read_only=current.read_only)

        if wanted == current:
            return
        if not driver.in_transaction:
            self._begin(driver, wanted)
            state.of_statement = wanted
        elif state.settings.deadline == math.inf:  # `run_transaction` chooses how to begin
            message = (
                f"a statement's execution options {options} have no effect, since BEGIN was sent"
                " before it: set them on the engine, the connection or the session"
            )
            warn_once(self, message, topic="isolation")

    def do_savepoint(self, connection: Connection, name: str) -> None:
        """Set a savepoint, and note if that begins the transaction on the server."""
        if self.meaning.has_lazy_savepoints and savepoints.keep(connection, name):
            return
        driver = driver_connection(connection.connection)
        if not driver.in_transaction:
            state_of(driver.control).begun_by_savepoint = driver.control.transaction.serial
        super().do_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def do_release_savepoint(self, connection: Connection, name: str) -> None:
        """Release a savepoint."""
        if not savepoints.release(connection, name):
            super().do_release_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def do_rollback_to_savepoint(self, connection: Connection, name: str) -> None:
        """Go back to a savepoint."""
        if not savepoints.roll_back_to(connection, name):
            super().do_rollback_to_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def do_commit(self, dbapi_connection: DriverArg) -> None:
        """Commit. If the answer is lost, find out what happened, by token or by receipt.

        Raises `ConnectionLost` if certainly nothing was applied. A commit that is refused, as for a
        deferred foreign key, is rolled back: SQLAlchemy considers its transaction ended.
        """
        driver = driver_connection(dbapi_connection)
        state = state_of(driver.control)
        settings = state.of_statement or state.settings
        driver.control.transaction.enclose(False)
        try:
            if not (settings.begin_mode or settings.settle_timeout):
                driver.commit()
            else:
                deadline = settings.settle_timeout or settings.deadline - time.monotonic()
                keep = settings.keep_tokens
                self._call_driver("commit_transaction", driver, deadline=deadline, keep_tokens=keep)
        except DriverError as error:
            if not error.is_disconnect:
                with suppress(DriverError):  # the first error is the one to show
                    driver.rollback()
            raise

    def do_rollback(self, dbapi_connection: DriverArg) -> None:
        """Roll back, with a warning if closing the connection loses DDL."""
        rollback = partial(super().do_rollback, dbapi_connection)
        driver = driver_connection(dbapi_connection)
        driver.control.transaction.enclose(False)
        roll_back(driver, rollback)

    def _call_driver(self, function: str, driver: Driver, **options: Any) -> None:
        """Call a function of `dqlite_dbapi`, or its asyncio version, with a connection."""
        raise NotImplementedError
