"""Keeps the choices about the transactions of each DB-API connection.

They are two immutable values: the driver's `BeginPolicy`, and our `TransactionSettings`. Whoever
changes them for a while puts both back, and so do the pool and a reconnect.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from sqlalchemy.exc import ArgumentError

from dqlite_dbapi import OperationalError
from dqlite_dbapi.core.control import DEFAULT_BEGIN, BeginPolicy, Control, Steps, is_already_open
from dqlite_dbapi.options import BEGIN_MODES

if TYPE_CHECKING:
    from sqlalchemy.engine.interfaces import IsolationLevel

    from ..common.typing_aliases import Driver

#: Default time, in seconds, to find out whether a COMMIT was applied whose answer was lost.
_OUTCOME_TIMEOUT = 60.0


class TransactionSettings(NamedTuple):
    """The execution options of a connection that the driver's policy does not hold."""

    #: The isolation level that the program has chosen. AUTOCOMMIT is in the policy, and hides it.
    level: IsolationLevel | None = None
    begin_mode: str | None = None  #: `dqlite_begin`
    read_only: bool = False
    #: Seconds to find out whether a lost COMMIT was applied; None without `dqlite_exactly_once`.
    settle_timeout: float | None = None
    keep_tokens: float = 3600.0  #: seconds for which the token of such a transaction is kept
    deadline: float = math.inf  #: monotonic; when the running call of `run_transaction` gives up

    @property
    def has_token(self) -> bool:
        """Whether a transaction begins by writing a token."""
        return self.settle_timeout is not None and not self.read_only

    @property
    def eager_mode(self) -> str | None:
        """The mode of a BEGIN that is sent at once. None: the driver's policy decides."""
        if self.has_token:
            return self.begin_mode or DEFAULT_BEGIN
        return self.begin_mode or ("deferred" if self.read_only else None)

    def replace(self, **changes: Any) -> TransactionSettings:
        """Return these settings with other values in some fields."""
        return self._replace(**changes)

    def with_options(self, options: Mapping[str, Any]) -> TransactionSettings:
        """Return these settings with some of the `OPTIONS`; raises `ArgumentError`."""
        changes: dict[str, Any] = dict(_change(name, value) for name, value in options.items())
        return self._replace(**changes)


#: The execution options that `TransactionSettings.with_options` takes, or refuses.
OPTIONS = frozenset(
    f"dqlite_{name}"
    for name in ("begin", "read_only", "exactly_once", "keep_tokens", "ordered_keys")
)
_DEFAULTS = TransactionSettings()


def _change(name: str, value: object) -> tuple[str, object]:
    """Return the field that an execution option sets, and its new value."""
    if name == "dqlite_begin":
        if value in BEGIN_MODES:
            return "begin_mode", value
        expected = f"one of {', '.join(BEGIN_MODES)}"
    elif name == "dqlite_read_only":
        if isinstance(value, bool):
            return "read_only", value
        expected = "True or False"
    elif name == "dqlite_exactly_once":
        if isinstance(value, int | float) and value >= 0:
            return "settle_timeout", _OUTCOME_TIMEOUT if value is True else float(value) or None
        expected = "True or a number of seconds"
    elif name == "dqlite_keep_tokens":
        if isinstance(value, int | float) and value > 0:
            return "keep_tokens", float(value)
        expected = "more than 0 seconds"
    else:  # ignoring it could make a running balance wrong
        raise ArgumentError(
            f"{name} is not an execution option; give ordered_keys in the URL or in"
            " connect_args, and use an engine for each setting"
        )
    raise ArgumentError(f"{name} is {value!r}; it must be {expected}")


class Choices(NamedTuple):
    """All that decides when the transactions of a connection begin and commit."""

    policy: BeginPolicy
    settings: TransactionSettings


@dataclass(slots=True)
class ConnectionState:
    """The settings of one DB-API connection, and the facts that the dialect keeps about it."""

    settings: TransactionSettings = _DEFAULTS
    #: Its choices when it first left the pool, after the program's listeners for `connect`.
    as_new: Choices | None = None
    #: The settings of the open transaction, if its first statement had options of its own.
    of_statement: TransactionSettings | None = None
    #: Whether PRAGMA query_only is on because of `read_only`, rather than by the program's own SQL.
    has_set_query_only: bool = False
    #: The driver's number of the last transaction that a SAVEPOINT has begun.
    begun_by_savepoint: int | None = None
    #: The head of its last DDL, and the number of the transaction that has it.
    last_ddl: tuple[str, int] | None = None

    @property
    def is_default(self) -> bool:
        """Whether the start of a transaction needs nothing from the dialect."""
        return self.settings is _DEFAULTS and not self.has_set_query_only


def state_of(control: Control) -> ConnectionState:
    """Return the dialect's record of a connection."""
    state: ConnectionState | None = control.dialect_state
    if state is None:
        state = control.dialect_state = ConnectionState()
    return state


def choices_of(control: Control) -> Choices:
    """Return the choices of a connection, for `choose`."""
    return Choices(control.policy, state_of(control).settings)


def choose(control: Control, choices: Choices) -> None:
    """Give a connection these choices. This sends nothing, and commits nothing."""
    control.policy, state_of(control).settings = choices


def allow_writes(control: Control) -> Steps[None]:
    """Switch off the PRAGMA that `read_only` has switched on."""
    yield from control.set_pragma("PRAGMA query_only = 0")
    state_of(control).has_set_query_only = False


def take_write_lock(driver: Driver, begin: str = "BEGIN IMMEDIATE") -> None:
    """Run `begin`. If a transaction is open already, that one keeps the lock to its end."""
    was_open = driver.in_transaction
    driver.control.require_transaction_usable()  # BEGIN would start over after a loss
    try:
        driver.execute(begin).close()
    except OperationalError as error:
        if not (was_open and is_already_open(error)):
            raise
        driver.control.transaction.locked()
