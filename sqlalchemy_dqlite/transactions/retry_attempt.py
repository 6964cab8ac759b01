"""One attempt of `run_transaction`: all connections that it uses, and what they have committed.

Two databases cannot commit together, so an attempt that has committed in one is never repeated. A
database has one write lock, so the engines of one database share a connection: else they would wait
for each other.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.orm import Session, SessionTransaction

from dqlite_dbapi import Error as DriverError
from dqlite_dbapi.errors import commit_unknown
from dqlite_dbapi.sql import Kind, classify

from ..common import internals
from ..common.driver_calls import driver_connection
from .connection import restoring_choices
from .mode import OPTIONS, state_of, take_write_lock

if TYPE_CHECKING:
    from ..common.typing_aliases import Driver

_TRANSACTION_CONTROL = (Kind.BEGIN, Kind.SAVEPOINT, Kind.RELEASE, Kind.ROLLBACK_TO, Kind.ROLLBACK)


@dataclass(eq=False)
class Participant:
    """A connection that an attempt uses."""

    connection: Connection
    #: The driver's connection, if the attempt controls its transaction. None for another kind of
    #: database, and for a connection whose owner decides about commits.
    driver: Driver | None = None
    is_read_only: bool = False
    has_sent_writes: bool = False  # used only without `driver`

    @property
    def has_work(self) -> bool:
        """Whether the program may have changed something in its transaction."""
        if self.driver is None:
            return self.has_sent_writes
        return bool(self.driver.control.transaction.has_work)


class Attempt:
    """Controls the transaction of each connection of an attempt, and watches their commits."""

    def __init__(
        self, options: Callable[[str | None], dict[str, Any]], deadline: float, is_last: bool
    ) -> None:
        """`options` returns the execution options for a connection, given its mode of BEGIN.

        `deadline`: the monotonic time at which the search for a lost COMMIT's outcome ends.
        `is_last`: whether no retry is left.
        """
        self._options = options
        self._deadline = deadline
        self._is_last = is_last
        self._participants: list[Participant] = []
        self._by_bind: dict[Engine | Connection, Participant] = {}
        self._uses_dqlite = False
        self._may_have_committed = False
        self._writers: list[Participant] = []  # when the first commit began
        self._session_connections: dict[Any, Any] = {}
        self._cleanup = ExitStack()

    @property
    def may_repeat(self) -> bool:
        """After `end`: whether the attempt has certainly committed nothing."""
        return self._uses_dqlite and not self._may_have_committed

    def explain(self, error: DBAPIError) -> None:
        """After `end`: let an error say if it may have left only some databases committed."""
        if len(self._writers) > 1 and self._may_have_committed:
            names = " and ".join(
                repr(each.connection.engine.url.database) for each in self._writers
            )
            error.add_detail(
                f"the databases {names} commit one after the other, and only some may have"
                " committed; the function was not run again, and is safe to repeat only with an"
                " idempotency key in each database"
            )
            if isinstance(error.orig, DriverError) and error.orig.is_retryable:
                error.orig = commit_unknown(error.orig.message, error.orig)

    def end(self) -> None:
        """Note what was committed, and close the connections that the attempt has opened."""
        self._cleanup.close()

    def connect(self, bind: Engine | Connection) -> Connection:
        """Return the only connection of an attempt without a session: a new one, or `bind`."""
        if isinstance(bind, Engine):
            connection = self._open(bind)
            if _is_dqlite(bind):
                connection.execution_options(**self._control(Participant(connection), {}))
            return connection

        if not _is_dqlite(bind):
            return bind
        if bind.in_transaction() or self._borrow(bind).get_isolation_level() == "AUTOCOMMIT":
            raise InvalidRequestError(
                "run_transaction needs a connection without a transaction and without AUTOCOMMIT."
                " Any statement, even a SELECT, begins one: call commit() or rollback() first"
            )

        # Not by `execution_options`, which would add to the connection's state with each call.
        options = self._control(Participant(bind), {})
        state = state_of(bind.connection.control)
        state.settings = state.settings.with_options({n: options[n] for n in OPTIONS & {*options}})
        return bind

    def watch(self, session: Session) -> None:
        """Provide all connections of a new session until `end`, whichever binds it chooses."""
        self._listen(session, "after_transaction_create", self._intercept)

    def _intercept(self, _session: Session, transaction: SessionTransaction) -> None:
        # Each statement and each flush gets its connection from this method. SQLAlchemy's event
        # `after_begin` comes too late: the connection is chosen, and may wait for the lock.
        internals.wrap_connection_for_bind(transaction, partial(self._connection_for, transaction))
        if transaction.parent is None:
            self._session_connections = internals.connections_of(transaction)

    def _connection_for(
        self,
        transaction: SessionTransaction,
        original: Callable[[Connection, Any], Connection],
        bind: Engine | Connection,
        execution_options: Mapping[str, Any] | None,
    ) -> Connection:
        # A session has execution options since SQLAlchemy 2.1. Both kinds override the bind's.
        chosen = {
            **getattr(transaction.session, "execution_options", {}),
            **(execution_options or {}),
        }
        participant = self._by_bind.get(bind)
        if participant is None:
            participant = self._participant_for(bind, chosen)
            self._by_bind[bind] = participant

        connection = participant.connection
        is_new = transaction.parent is None and connection not in self._session_connections
        if is_new and participant.driver is not None:
            execution_options = {**chosen, **self._control(participant, chosen)}
        return original(connection, execution_options)

    def _open(self, engine: Engine) -> Connection:
        self._uses_dqlite |= _is_dqlite(engine)
        connection = self._cleanup.enter_context(engine.connect())
        connection.commit()  # what listeners of `engine_connect` have begun
        return connection

    def _control(self, participant: Participant, chosen: Mapping[str, Any]) -> dict[str, Any]:
        """Start to count a connection's commits, and return its execution options.

        `chosen`: the options that a session sets on the connection.
        """
        participant.driver = driver_connection(participant.connection.connection)
        control = participant.driver.control
        transaction = control.transaction
        before = transaction.commits_sent

        # The driver counts, since SQLAlchemy does not see a COMMIT that is sent as a statement.
        @self._cleanup.callback
        def count() -> None:
            self._may_have_committed |= transaction.commits_sent != before

        # The pool puts the settings back, or `_borrow` does.
        state = state_of(control)
        state.settings = state.settings.replace(deadline=self._deadline)
        self._cleanup.callback(control.expect_retry, False)
        control.expect_retry(not self._is_last)

        read_only = {"dqlite_read_only": True} if participant.is_read_only else {}
        mode = {**participant.connection.get_execution_options(), **chosen}.get("dqlite_begin")
        return {**self._options(mode or control.policy.chosen_mode), **read_only}

    # -- which connection serves a bind

    def _participant_for(self, bind: Engine | Connection, chosen: Mapping[str, Any]) -> Participant:
        """Return the participant that serves `bind`, which the session has not used before."""
        if not _is_dqlite(bind) or (isinstance(bind, Connection) and _is_external(bind)):
            return self._add_uncontrolled(bind)

        is_read_only = bool({**bind.get_execution_options(), **chosen}.get("dqlite_read_only"))
        writers = [each for each in self._participants if each.driver and not each.is_read_only]
        candidates = [] if is_read_only else writers
        for other in candidates:  # before it connects: the pool may have only one connection
            if other.connection.engine.pool is bind.engine.pool and _same_schema_map(bind, other):
                return other

        connection = self._borrow(bind) if isinstance(bind, Connection) else self._open(bind)
        driver = driver_connection(connection.connection)
        participant = Participant(connection, driver, is_read_only)
        for other in candidates:
            if other.driver is not None and _is_same_database(driver, other.driver):
                # PRAGMAs such as `foreign_keys` must hold for what the bind writes.
                has_same_pragmas = driver.control.has_pragmas_of(other.driver.control)
                if has_same_pragmas and _same_schema_map(bind, other):
                    return other
                participant.is_read_only = True
                self._listen(connection, "before_cursor_execute", _refuse_writes)
        return self._add(participant)

    def _borrow(self, connection: Connection) -> Connection:
        """Use a connection of the program, whose later transactions begin as before."""
        self._uses_dqlite = True
        self._cleanup.enter_context(restoring_choices(connection))
        options = connection.get_execution_options()
        self._cleanup.callback(internals.restore_execution_options, connection, options)
        return connection

    def _add_uncontrolled(self, bind: Engine | Connection) -> Participant:
        connection = bind if isinstance(bind, Connection) else self._open(bind)
        participant = Participant(connection)
        self._may_have_committed |= _is_dqlite(bind)  # its owner has to repeat the work

        def note_write(
            _connection: Connection, _cursor: object, statement: str, *_: object
        ) -> None:
            if not participant.has_sent_writes and _is_write(statement):
                # It may commit each statement.
                participant.has_sent_writes = True
                self._may_have_committed = True

        self._listen(connection, "before_cursor_execute", note_write)
        return self._add(participant)

    def _add(self, participant: Participant) -> Participant:
        connection = participant.connection
        self._participants.append(participant)
        self._by_bind[connection] = participant
        self._by_bind.setdefault(connection.engine, participant)

        # One connection to dqlite needs no listener, which would slow each statement down.
        if len(self._participants) > 1 or participant.driver is None:
            for each in self._participants:
                if not event.contains(each.connection, "commit", self._before_commit):
                    self._listen(each.connection, "commit", self._before_commit)
        return participant

    def _listen(
        self, target: Connection | Session, name: str, listener: Callable[..., None]
    ) -> None:
        event.listen(target, name, listener)
        self._cleanup.callback(event.remove, target, name, listener)

    # -- commits

    def _before_commit(self, connection: Connection) -> None:
        """Avoid needless COMMITs. The session has flushed, and commits in any order."""
        if not self._writers:
            self._writers = [each for each in self._participants if each.has_work]
            if len(self._writers) > 1:
                self._take_write_locks()

        committing = self._by_bind[connection]
        needed = self._writers or self._participants[:1]
        # A COMMIT of only a token could fail after the work was applied, or prevent a retry.
        for each in self._participants:
            if each.driver is not None and each not in needed:
                with suppress(DriverError):
                    each.driver.rollback()

        if committing.driver is None:
            self._may_have_committed = True  # in another kind of database a SELECT may have effects
        elif committing not in needed:
            # Else the session rolls it back if a later COMMIT fails, and warns that it has ended.
            for key in (connection, connection.engine):
                self._session_connections.pop(key, None)

    def _take_write_locks(self) -> None:
        """Lock each concurrent transaction, so that none conflicts after another's COMMIT."""
        drivers = [each.driver for each in self._writers if each.driver is not None]
        try:
            for driver in drivers:
                if driver.control.transaction.is_concurrent:
                    take_write_lock(driver)
        except DriverError as error:
            for driver in drivers:  # SQLAlchemy sends no rollback after a commit
                driver.rollback()
            raise DBAPIError.instance(None, None, error, DriverError) from error


def _is_dqlite(bind: Engine | Connection) -> bool:
    return bool(getattr(bind.dialect, "is_dqlite", False))


def _is_external(connection: Connection) -> bool:
    """Whether the program, rather than the attempt, decides when this connection commits.

    Test suites bind sessions to a connection whose transaction they roll back in the end. An
    AUTOCOMMIT connection keeps its mode, since its owner would not commit later writes.
    """
    return connection.in_transaction() or connection.get_isolation_level() == "AUTOCOMMIT"


def _same_schema_map(bind: Engine | Connection, other: Participant) -> bool:
    """Whether both have the same `schema_translate_map`."""
    one = bind.get_execution_options()
    two = other.connection.get_execution_options()
    return bool(one.get("schema_translate_map") == two.get("schema_translate_map"))


def _is_same_database(one: Driver, other: Driver) -> bool:
    """Whether two connections of the driver have the same database, and a member in common."""
    first, second = ({each.server.address, *each.options.addresses} for each in (one, other))
    return one.options.database == other.options.database and not first.isdisjoint(second)


def _is_write(sql: str) -> bool:
    """Whether a statement, in any dialect of SQL, is more than a read or a setting."""
    try:
        statement = classify(sql)
    except DriverError:
        return True
    is_setting = statement.verb in ("SET", "SHOW")
    return not (statement.is_read or statement.kind in _TRANSACTION_CONTROL or is_setting)


def _refuse_writes(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    if _is_write(statement):
        raise InvalidRequestError(
            f"the session uses two engines for the database {connection.engine.url.database!r}"
            " that differ in PRAGMAs (such as foreign_keys) or in schema_translate_map, and"
            " run_transaction has given the write lock to the other one. Give both the same"
            " settings, or make the reading one with execution_options(dqlite_read_only=True)"
        )
