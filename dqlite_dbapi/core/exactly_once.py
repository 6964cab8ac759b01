"""Applies a transaction exactly once, also when the response to its COMMIT is lost.

The first write of each transaction inserts a row with a random key, the token, into the table
`dqlite_transactions` of the same database. If the response to COMMIT is lost, and no receipt tells
the outcome (see `core.commit_outcome`), a second transaction tries to insert the same key:

- The key exists: the first transaction was applied, and its changes are durable.
- The key is new: the second row is committed. From then on the first transaction cannot be applied
  any more, because a COMMIT that is still in transit fails on the duplicate key.

It would not be enough to look for the row: a COMMIT in transit has not written it yet.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple, Protocol

from dqlite_dbapi.core.begin_policy import BeginPolicy
from dqlite_dbapi.core.transaction import (
    BEGIN_BY_MODE,
    BLOCK_BEGIN_BY_MODE,
    DEFAULT_BEGIN,
    Transaction,
    TransactionState,
    begin_mode,
)
from dqlite_dbapi.errors import (
    SQLITE_ERROR,
    CommitUnknown,
    ConnectionLost,
    Error,
    InterfaceError,
    InternalError,
    Interrupted,
    OperationalError,
    PermissionDenied,
    ProgrammingError,
    commit_unknown,
)
from dqlite_dbapi.protocol.backoff import Retries, delays
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.internal_tables import TOKEN_TABLE
from dqlite_dbapi.sql.statement import lookup

#: The table of tokens. `fence` is NULL in the row of the transaction itself; in a row that keeps a
#: transaction from being applied, it identifies the call that inserted it. `expires` is in seconds
#: since 1970. The clocks of the leader and of the client both have to be past it, as one may jump.
DDL = f"""\
CREATE TABLE IF NOT EXISTS main.{TOKEN_TABLE} (
    token BLOB NOT NULL PRIMARY KEY,
    fence BLOB,
    expires INTEGER NOT NULL
) WITHOUT ROWID"""

_NOW = "CAST(strftime('%s', 'now') AS INTEGER)"
_CREATE = lookup(DDL)
_INSERT_TOKEN = lookup(f"INSERT INTO main.{TOKEN_TABLE} VALUES (?, NULL, max({_NOW}, ?) + ?)")  # noqa: S608
_CLAIM_KEY = lookup(f"INSERT OR IGNORE INTO main.{TOKEN_TABLE} VALUES (?, ?, {_NOW} + ?)")  # noqa: S608
_READ_FENCE = lookup(f"SELECT fence FROM main.{TOKEN_TABLE} WHERE token = ?")  # noqa: S608
#: Deletes expired rows among the 200 that follow a random key: the same cost for any table size.
_PRUNE = lookup(
    f"DELETE FROM main.{TOKEN_TABLE} WHERE token IN (SELECT token FROM"  # noqa: S608
    f" main.{TOKEN_TABLE} WHERE token >= ? LIMIT 200) AND expires <= min({_NOW}, ?)"
)
_KEY_BYTES = 16
#: One transaction in 64 deletes expired rows. It scans 200, three times what was written since.
_PRUNE_ONE_IN = 64


class ExecutorLike(Protocol):
    """The parts of an `Executor` that this module uses."""

    begin_policy: BeginPolicy
    changes: int
    iterators: UsedIterators | None

    @property
    def transaction(self) -> Transaction:
        """The state of the transaction."""

    @property
    def is_read_only(self) -> bool:
        """Whether the connection refuses writes."""

    def perform(self, statement: Statement, params: Sequence[object]) -> Flow[Any]:
        """Run a statement."""

    def begin_with(self, write: Statement, params: Sequence[object], mode: str) -> Flow[None]:
        """Begin a transaction with a statement that writes."""

    def commit(self) -> Flow[None]:
        """Commit the transaction."""

    def rollback(self) -> Flow[None]:
        """Roll the transaction back."""


class TransactionToken(NamedTuple):
    """The key of a transaction's row, and the time until which `was_applied` accepts it.

    `until` is in seconds since 1970.
    """

    key: bytes
    until: int

    def __str__(self) -> str:
        return f"{self.key.hex()}-{self.until}"

    @classmethod
    def parse(cls, text: str) -> TransactionToken:
        """Read a token from the text that `str` made of it.

        Raises `InterfaceError` for any other text.
        """
        key, _, until = str(text).partition("-")
        try:
            token = cls(bytes.fromhex(key), int(until))
        except ValueError:
            token = cls(b"", 0)
        if len(token.key) != _KEY_BYTES:
            raise InterfaceError(
                f"{text!r} is not the token of a transaction",
                hint="only transactions of run_transaction and begin_transaction have a token",
            )
        return token


@dataclass(frozen=True)
class Clocks:
    """Sources of time and random values, which tests replace.

    `monotonic` and `wall` (since 1970) return seconds, `random` a number from 0 to 1, `entropy` as
    many random bytes as it is asked for.
    """

    monotonic: Callable[[], float]
    wall: Callable[[], float]
    random: Callable[[], float]
    entropy: Callable[[int], bytes]


@dataclass(frozen=True)
class Policy:
    """The options of `run_transaction`; times in seconds.

    Raises `InterfaceError` for values that make no sense, such as a deadline longer than tokens are
    kept.
    """

    retries: int | None = None
    deadline: float = 60.0
    exactly_once: bool = True
    begin: str = DEFAULT_BEGIN
    on_retry: Callable[[Error, int], object] | None = None
    keep_tokens: float = 3600.0

    def __post_init__(self) -> None:
        if self.begin not in BEGIN_BY_MODE:
            raise InterfaceError(f"begin is {self.begin!r}, not one of {', '.join(BEGIN_BY_MODE)}")
        if self.retries is not None and self.retries < 0:
            raise InterfaceError(f"retries is {self.retries}; it must be 0 or more")
        if not 0 < self.deadline < self.keep_tokens / 2:
            raise InterfaceError(
                f"deadline is {self.deadline:g} s; it must be above 0 and below half of"
                f" keep_tokens, which is {self.keep_tokens:g} s"
            )


class UsedIterators:
    """Tracks the row iterators that the attempts of a transaction have consumed."""

    def __init__(self) -> None:
        self._used: list[tuple[object, int]] = []
        self.attempt = 0

    def use(self, items: object) -> None:
        """Record an iterator. Raises `ProgrammingError` if an earlier attempt has consumed it."""
        for known, attempt in self._used:
            if known is items and attempt < self.attempt:
                raise ProgrammingError(
                    "the transaction must be repeated, but its iterator of rows is exhausted",
                    hint="create the iterator inside the function, or pass a list",
                )
        self._used.append((items, self.attempt))


class _Phase(Enum):
    OUTSIDE = 0  # no transaction of `run_transaction` is open
    BEGIN = 1
    WORK = 2
    COMMIT = 3


class TransactionAttempts:
    """The attempts of one call of `run_transaction`: begin, commit, and whether to try again.

    Fields that must agree are assigned in one statement, so that Ctrl-C cannot split them.
    """

    def __init__(self, policy: Policy, clocks: Clocks) -> None:
        self._policy = policy
        self._clocks = clocks
        self._deadline = clocks.monotonic() + policy.deadline
        self._retries = Retries(self._deadline, clocks.monotonic, clocks.random, policy.retries)
        self._token: TransactionToken | None = None
        self._phase = _Phase.OUTSIDE
        self._serial = 0  # of the transaction that `begin` opened
        self._is_final = False  # whether another attempt is forbidden
        self._iterators = UsedIterators()

    @property
    def token(self) -> TransactionToken | None:
        """Token of the last transaction; None with `exactly_once=False`, and for a reader."""
        return self._token

    @property
    def is_last(self) -> bool:
        """Whether `retries` allows no attempt after the next one."""
        return self._retries.is_last

    def begin(self, executor: ExecutorLike) -> Flow[None]:
        """Open a transaction and write its token. Raises `ProgrammingError` if one is open."""
        self._phase, self._token = _Phase.OUTSIDE, None
        executor.transaction.start_over()
        if executor.transaction.state is not TransactionState.IDLE:
            raise ProgrammingError(
                "the connection already has an open transaction",
                hint="commit or roll back first; a transaction cannot run inside another",
            )

        self._phase = _Phase.BEGIN
        self._iterators.attempt += 1
        executor.iterators = self._iterators

        mode = begin_mode(self._policy.begin, executor.begin_policy.chosen_mode)
        if mode == "concurrent" and self._retries.needs_lock:
            mode = "immediate"
        has_begun = False
        if executor.is_read_only:  # it can neither take the write lock nor apply anything twice
            mode = "deferred"
        elif self._policy.exactly_once:
            has_begun = yield from self._begin_with_token(executor, mode)
        if not has_begun:
            yield from _run_uncounted(executor, BLOCK_BEGIN_BY_MODE[mode])

        transaction = executor.transaction
        transaction.work_begins(self._token)
        self._serial = transaction.serial
        self._phase = _Phase.WORK

    def _begin_with_token(self, executor: ExecutorLike, mode: str) -> Flow[bool]:
        """Begin a transaction by writing its token.

        Returns False for a read-only user, who has nothing that could be applied twice.
        """
        ttl = self._policy.keep_tokens
        clocks = self._clocks
        # Half of the time, since clocks differ: a row that was deleted because it had expired
        # would look like one that was never written.
        now = clocks.wall()
        self._token = TransactionToken(clocks.entropy(_KEY_BYTES), int(now + ttl / 2))
        row = (self._token.key, int(now), int(ttl))

        try:
            yield from _begin_with(executor, _INSERT_TOKEN, row, mode)
        except PermissionDenied:
            self._token = None
            yield from executor.rollback()
            return False

        if clocks.random() * _PRUNE_ONE_IN < 1:
            yield from _run_uncounted(executor, _PRUNE, (clocks.entropy(_KEY_BYTES), int(now)))
        return True

    def finish(self, executor: ExecutorLike) -> Flow[None]:
        """Commit the transaction that `begin` opened; returns when it was certainly applied.

        Raises `ConnectionLost` if it was certainly not applied, and `CommitUnknown` with the token
        if that could not be found out before the deadline. Raises `ProgrammingError` if the
        function has ended the transaction.
        """
        if executor.transaction.serial != self._serial:
            raise ProgrammingError(
                "the function ended the transaction itself; what it committed stays",
                hint="do not call commit() or rollback() in the function; savepoints are allowed",
            )

        self._phase = _Phase.COMMIT
        executor.iterators = None
        yield from commit(executor, self._policy.keep_tokens, self._clocks, lambda: self._deadline)
        # From here on nothing may cause a retry, not even an error from the pool's checkin.
        self._phase, self._is_final = _Phase.OUTSIDE, True

    def failed(self, executor: ExecutorLike, error: BaseException) -> bool:
        """Record the exception that ended an attempt. Returns True if the caller must roll back."""
        executor.iterators = None
        if self._phase is _Phase.COMMIT:
            attach_token(error, self._token)
        # The function has ended the transaction itself. It may have committed, so do not repeat it.
        if self._phase is _Phase.WORK and executor.transaction.serial != self._serial:
            self._is_final = True
        self._is_final |= executor.transaction.is_terminated  # whichever error the function raises
        return self._phase is not _Phase.OUTSIDE

    def is_unfinished(self, executor: ExecutorLike) -> bool:
        """Whether the connection is still in the transaction that `begin` has opened."""
        has_begun = self._phase in (_Phase.WORK, _Phase.COMMIT)
        return has_begun and executor.transaction.serial == self._serial

    def pause(self, error: Error) -> float | None:
        """Return the seconds to wait before the next attempt, or None to raise `error` instead."""
        seconds = None if self._is_final else self._retries.pause(error)
        if seconds is not None and self._policy.on_retry is not None:
            self._policy.on_retry(error, self._retries.failures)
        return seconds


def commit(
    executor: ExecutorLike, ttl: float, clocks: Clocks, deadline: Callable[[], float]
) -> Flow[None]:
    """Commit the open transaction. If the response is lost and it has a token, `resolve` that.

    `deadline` is called then, and returns the (monotonic) time until which to try. Raises
    `ConnectionLost` if the transaction was certainly not applied, else `CommitUnknown`.
    """
    return executor.transaction.resolving(_commit(executor, ttl, clocks, deadline), deadline)


def _commit(
    executor: ExecutorLike, ttl: float, clocks: Clocks, deadline: Callable[[], float]
) -> Flow[None]:
    transaction = executor.transaction
    token = transaction.token
    commits_sent = transaction.commits_sent

    try:
        yield from executor.commit()
    except CommitUnknown as unknown:
        if token is None:
            raise
        if _is_cancelled(unknown):
            # The program wants this call to end now, so no leader is asked.
            raise unknown_outcome(token, unknown) from unknown
        if not (yield from resolve(executor, token, ttl, clocks, deadline())):
            transaction.not_applied(commits_sent)
            raise ConnectionLost(
                "the answer to COMMIT was lost, and nothing was applied", address=unknown.address
            ) from unknown
    except Error:
        transaction.not_applied(commits_sent)  # this one was refused
        raise


def attach_token(error: BaseException, token: TransactionToken | None) -> None:
    """Attach the token to an exception, such as Ctrl-C, that interrupted `commit`.

    Unless it is an `Error`, it gets a `CommitUnknown` with the token as its cause.
    """
    if not isinstance(error, Error):
        error.__cause__ = unknown_outcome(token, error)


def resolve(
    executor: ExecutorLike, token: TransactionToken, ttl: float, clocks: Clocks, deadline: float
) -> Flow[bool]:
    """Return True if the transaction of `token` was applied, False if it never will be.

    Tries at least once, and until `deadline` (monotonic time). A row that it inserts is kept for
    `ttl` seconds. Raises `CommitUnknown` if no leader could be asked, or if the token is so old
    that its row may have been deleted, and `ProgrammingError` if this would undo work of the
    program.
    """
    transaction = executor.transaction
    if transaction.state is not TransactionState.IDLE:
        if transaction.is_open:  # with begin=immediate, a mere SELECT has begun one
            has_work = any(
                (transaction.may_have_written, transaction.savepoints, transaction.blocks)
            )
        else:
            # Rolling back a different lost transaction would let the program commit half its work.
            has_work = not (transaction.is_committing or transaction.token == token)
        if has_work:
            raise ProgrammingError(
                "was_applied needs a transaction of its own, but the connection is in one already",
                hint="commit or roll back first",
            )
        yield from executor.rollback()

    fence = clocks.entropy(_KEY_BYTES)  # identifies this call in the column `fence`
    pauses = delays(0.02, 0.5, clocks.random)
    is_repeated = False
    while True:
        if clocks.wall() >= token.until:
            raise unknown_outcome(None, InterfaceError("the token is too old"))

        try:
            if is_repeated:
                yield Sleep(next(pauses))
            return (yield from _claim_key(executor, token.key, fence, int(ttl)))
        except Error as error:
            # An unknown outcome of our own COMMIT does no harm: the next attempt shows it.
            is_transient = error.is_retryable or (error.is_ambiguous and not _is_cancelled(error))
            if not is_transient or clocks.monotonic() >= deadline:
                raise unknown_outcome(token, error) from error
        is_repeated = True


def _claim_key(executor: ExecutorLike, key: bytes, fence: bytes, ttl: int) -> Flow[bool]:
    """Make one attempt of `resolve`: insert a row with the same key. No transaction stays open.

    If the response to this COMMIT is lost too, the next attempt finds the row or inserts it again.
    Only one thing matters: whether the row in the table is that of the transaction itself.
    """
    try:
        yield from _begin_with(executor, _CLAIM_KEY, (key, fence, ttl), "immediate")
        reply = yield from _run_uncounted(executor, _READ_FENCE, (key,))
        if not reply.rows:
            raise InternalError("the row of a token was written, but cannot be read")
        was_applied = reply.rows[0][0] is None
        if not was_applied:
            yield from executor.commit()
    except Error:
        yield from executor.rollback()
        raise

    if was_applied:  # nothing was inserted
        yield from executor.rollback()
    return was_applied


def _begin_with(
    executor: ExecutorLike, write: Statement, params: Sequence[object], mode: str
) -> Flow[None]:
    """Begin a transaction with a write to the table of tokens; create that if it is missing."""
    changes = executor.changes
    try:
        yield from executor.begin_with(write, params, mode)
    except OperationalError as error:
        if error.code is None or error.code & 0xFF != SQLITE_ERROR:
            raise

        # Without the lock, a CREATE that finds another client's table would only read.
        yield from executor.rollback()
        yield from executor.perform(BEGIN_BY_MODE["immediate"], ())
        yield from executor.perform(_CREATE, ())
        if mode == "concurrent":  # a transaction that has created a table would keep the lock
            yield from _commit_table(executor)
            yield from executor.begin_with(write, params, mode)
        else:
            yield from executor.perform(write, params)
    executor.changes = changes


def _commit_table(executor: ExecutorLike) -> Flow[None]:
    """Commit the new token table. Whatever the outcome, it does not count as the program's work."""
    commits_sent = executor.transaction.commits_sent
    try:
        yield from executor.commit()
    except CommitUnknown as unknown:
        if _is_cancelled(unknown):
            raise
        reason = f"the connection broke before the transaction began: {unknown.message}"
        raise ConnectionLost(reason, address=unknown.address) from unknown
    finally:
        executor.transaction.not_applied(commits_sent)


def _run_uncounted(
    executor: ExecutorLike, statement: Statement, params: Sequence[object] = ()
) -> Flow[Any]:
    """Run an internal statement, which `total_changes` does not count."""
    changes = executor.changes
    reply = yield from executor.perform(statement, params)
    executor.changes = changes
    return reply


def _is_cancelled(error: Error) -> bool:
    """True if the program itself cancelled the COMMIT, and wants no more attempts."""
    return any(isinstance(e, Interrupted) for e in (error.__cause__, error.__context__))


def unknown_outcome(token: TransactionToken | None, reason: BaseException) -> CommitUnknown:
    """Return the error for a COMMIT whose outcome could not be found out because of `reason`."""
    known = reason if isinstance(reason, Error) else None
    text = known.message if known else type(reason).__name__
    unknown = commit_unknown(text, known)
    if token is not None:  # which gives a final answer
        unknown.hint = f"find out with was_applied(connection, '{token}') before you repeat it"
    unknown.token = None if token is None else str(token)
    return unknown
