"""The dialect's methods that send a statement, explain its error, and follow DDL."""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Any

from dqlite_dbapi import Error as DriverError
from dqlite_dbapi import ProgrammingError
from dqlite_dbapi.options import FROM_COPIES
from dqlite_dbapi.sql import split
from dqlite_dbapi.sql.member_functions import IN_VIEW

from ..common.driver_calls import driver_connection
from ..transactions.active_migrations import note_second_connection
from ..transactions.dialect import Transactions
from ..transactions.execution_options import read_consistency
from ..transactions.mode import OPTIONS
from ..transactions.pool_return import note_ddl
from .for_update import execute_locked
from .keys_and_defaults import check_defaults, check_foreign_keys
from .missing_schema import raise_if_schema_is_missing
from .plain_members import PlainMembers, for_schema
from .unreadable_times import raise_if_time_is_refused

if TYPE_CHECKING:
    from dqlite_dbapi.core.control import Parameters

    from ..common.typing_aliases import ContextArg, CursorArg, Driver, DriverArg


_CREATE_OR_ALTER = re.compile(
    r"\s*(?:(?:--[^\n]*\n|/\*(?:(?!\*/).)*\*/)\s*)*(?:CREATE|ALTER)\b", re.IGNORECASE | re.DOTALL
)


class Statements(Transactions):
    """Sends statements, and follows the DDL among them."""

    _watches_keys = False  # whether a warning about disabled foreign keys may still be due
    _has_checked_keys = False  # whether the existing tables have been checked

    def __init__(self, **options: Any) -> None:
        """Begin without knowing a member."""
        self._plain_members = PlainMembers(self)
        super().__init__(**options)

    def do_execute(
        self, cursor: CursorArg, statement: str, parameters: Any, context: ContextArg = None
    ) -> None:
        """Run a statement."""
        if context is not None and not OPTIONS.isdisjoint(context.execution_options):
            self._apply_statement_options(context, statement)
        connection: Driver = self.get_driver_connection(cursor.connection)  # type: ignore[arg-type]
        session = connection.control.session
        if is_ddl := _CREATE_OR_ALTER.match(statement):
            statement = for_schema(statement)
            if IN_VIEW in statement:
                statement = self._plain_members.fitted_view(session, statement)
        if session.description not in self._plain_members.complete:
            statement = self._plain_members.fitted(session, statement, [parameters])

        try:
            if not _send(connection, cursor, statement, parameters, context):
                return
        except DriverError as error:
            # Programs split scripts at each semicolon, and in SQLite an empty part does nothing.
            if not isinstance(error, ProgrammingError) or split(statement):
                plain = self._instead_of(error, statement, [parameters], context)
                self.do_execute(cursor, plain, parameters, context)
            return

        if context is not None:
            note_ddl(context.root_connection, statement)
            if is_ddl:
                self._after_ddl(driver_connection(context.root_connection.connection), statement)

    def do_executemany(
        self, cursor: CursorArg, statement: str, parameters: Any, context: ContextArg = None
    ) -> None:
        """Run a statement for each set of parameters."""
        if context is not None:
            self._apply_statement_options(context, statement)
        note_second_connection(cursor.connection, statement)
        session = self.get_driver_connection(cursor.connection).control.session  # type: ignore[arg-type]
        if session.description not in self._plain_members.complete:
            statement = self._plain_members.fitted(session, statement, parameters)
        try:
            cursor.executemany(statement, parameters)
        except DriverError as error:
            plain = self._instead_of(error, statement, parameters, context)
            self.do_executemany(cursor, plain, parameters, context)

    def _instead_of(self, error: DriverError, sql: str, rows: Any, context: ContextArg) -> str:
        """Return a statement for a plain member; or raise the error, with its explanation."""
        if plain := self._plain_members.after_refusal(error, sql, rows):
            return plain
        raise_if_schema_is_missing(error, context)
        raise_if_time_is_refused(error)
        raise error

    def _after_ddl(self, driver: Driver, statement: str) -> None:
        check_defaults(self, driver, statement)
        if self._watches_keys and "REFERENCES" in statement.upper():
            # Keys are off in any migration, so check again after it.
            self._has_checked_keys = driver.control.supervisor is None
            self._watches_keys = not self._has_checked_keys or check_foreign_keys(self, driver)

    def do_begin(self, dbapi_connection: DriverArg) -> None:
        """Begin a transaction. The engine's first one checks for disabled foreign keys."""
        if self._watches_keys and not self._has_checked_keys:
            driver = driver_connection(dbapi_connection)
            if not driver.in_transaction:
                self._has_checked_keys = True  # the program's listeners have run by now
                self._watches_keys = check_foreign_keys(self, driver)
        super().do_begin(dbapi_connection)

    def do_execute_no_params(
        self, cursor: CursorArg, statement: str, context: ContextArg = None
    ) -> None:
        """Run a statement without parameters."""
        self.do_execute(cursor, statement, (), context)


def _send(
    connection: Driver, cursor: CursorArg, statement: str, parameters: Any, context: ContextArg
) -> bool:
    """Send a statement to whoever has to answer it. Return False if that was a migration's run.

    Reads in an open transaction go to the leader: a write may depend on them.
    """
    requested = None if context is None else read_consistency(context.execution_options)
    locks_rows = getattr(getattr(context, "compiled", None), "locks", None)
    if run := note_second_connection(connection, statement, locks=bool(locks_rows)):
        run.answer(context, statement, parameters)
        return False

    consistency = requested[0] if requested else connection.options.consistency
    if consistency in FROM_COPIES and connection.in_transaction:
        requested = "leader", None
    if locks_rows:
        driver = driver_connection(context.root_connection.connection)
        at_leader = "leader" if consistency in FROM_COPIES else consistency
        # None stands for the connection's option, and allows the driver's fast path.
        override = None if at_leader == connection.options.consistency else at_leader
        execute = partial(cursor.execute, consistency=override)
        execute_locked(driver, context, execute, statement, parameters)
    elif requested is None:
        cursor.execute(statement, parameters)
    else:
        _execute_with_consistency(connection, cursor, statement, parameters, *requested)
    return True


def _execute_with_consistency(
    connection: Driver,
    cursor: CursorArg,
    statement: str,
    parameters: Parameters,
    consistency: str,
    staleness: float | None,
) -> None:
    before = connection.staleness
    if staleness is not None:
        connection.staleness = float(staleness)
    try:
        cursor.execute(statement, parameters, consistency=consistency)
    finally:
        connection.staleness = before
