"""Reads a member's load, and gives advice if the write lock limits it (protocol.md, 2.5)."""

from __future__ import annotations

import json
import math
from typing import Any, NamedTuple

from dqlite_dbapi.errors import NotSupportedError, ProtocolViolation
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import read_value
from dqlite_dbapi.protocol.session import Session

_LOAD = "SELECT dqlite_workload()"
_WRITERS_WAIT = 0.5  # writers, on average
_NEARLY_ALWAYS = 0.8  # of the time
_MOSTLY = 0.5
_SHORTER_LOCKS = (
    "Send a transaction's writes in one request with execute_batch, or claim a row with one UPDATE"
    " ... RETURNING in autocommit. Or set begin=concurrent if transactions seldom touch the same"
    " rows; they must then be retried after a conflict, as run_transaction does"
)
_UNORDERED_KEYS = (
    "If automatic keys and times may commit in any order, set ordered_keys=false for all of these"
    " writers. They still need retries, and a value that depends on that order, such as a running"
    " balance, can silently go wrong"
)


class LoadFigures(NamedTuple):
    """What clients have done at the leader: either since its start, or in a second.

    `commits`: transactions that have changed something, also in autocommit. `reads` and `writes`:
    statements that have succeeded, without BEGIN and COMMIT; each row of `executemany` is one.
    `busy_errors`: requests that have failed with `Busy`, which includes conflicts, and attempts
    that the driver repeats by itself.

    `lock_held`: seconds for which the write lock was held. `lock_idle`: those of them in which no
    statement of its holder ran. `lock_wait`: seconds that writers have waited for the lock, a row
    or their turn, added up. As rates, the first two are shares of the time, and the third is the
    average number of waiting writers.
    """

    commits: float
    reads: float
    writes: float
    busy_errors: float
    lock_held: float
    lock_idle: float
    lock_wait: float


class DatabaseLoad(NamedTuple):
    """The load of one database; `size`, `counters` and `rates` are as in `Load`.

    `advice`: what to do if idle transactions keep its writers waiting; otherwise "".
    """

    name: str
    size: int
    counters: LoadFigures
    rates: LoadFigures
    advice: str = ""

    def describe_lock(self) -> str:
        """Say for how much of the time the write lock is held, why, and how many writers wait."""
        rates = self.rates
        return (
            f"held {100 * rates.lock_held:.0f} % of the time, {100 * rates.lock_idle:.0f} %"
            f" while its holder waits for its client; {rates.lock_wait:,.1f} writers wait"
        )


class Load(NamedTuple):
    """The load that a member has had as the leader, in the databases that the caller may read.

    `size`: of the databases, in bytes. `counters`: since the member's start. `rates`: for a second,
    over the last 5 to 10 seconds. `databases`: up to 20 of the busiest, the busiest lock first.
    """

    size: int
    counters: LoadFigures
    rates: LoadFigures
    databases: tuple[DatabaseLoad, ...] = ()

    def describe(self) -> str:
        """Return for example `48 commits, 310 reads, 96 writes and 0 Busy errors a second`."""
        commits, reads, writes, errors = map(format_rate, self.rates[:4])
        return (
            f"{commits} commits, {reads} reads, {writes} writes and {errors} Busy errors a second"
        )


def format_rate(rate: float) -> str:
    """Round a rate, but not a small one to 0."""
    return f"{rate:.1f}" if 0 < rate < 1 else f"{rate:,.0f}"


def _advice(database: DatabaseLoad, avoidable: float, turn_wait: float, tables: list[str]) -> str:
    """Apply the rule: writers wait, the lock is nearly always held, and mostly by idle holders.

    `avoidable` leaves out holders that are concurrent already. For those the turn takes the place
    of the lock: it is held whenever a writer waits for it.
    """
    rates = database.rates
    commits = f"{format_rate(rates.commits)} commits a second"
    if tables and turn_wait >= _WRITERS_WAIT and rates.lock_held - rates.lock_idle < _MOSTLY:
        return (
            f"the concurrent writers of {database.name!r} take turns to write to"
            f" {', '.join(map(repr, sorted(tables)))}: {turn_wait:,.1f} writers wait, at {commits}."
            f" {_UNORDERED_KEYS}"
        )
    is_full = rates.lock_wait >= _WRITERS_WAIT and rates.lock_held >= _NEARLY_ALWAYS
    if is_full and avoidable > rates.lock_held * _MOSTLY:
        return (
            f"the write lock limits {database.name!r} to {commits}: it is"
            f" {database.describe_lock()}. {_SHORTER_LOCKS}"
        )
    return ""


def _figures(values: dict[str, Any]) -> LoadFigures:
    figures = LoadFigures(*(float(values[name]) for name in LoadFigures._fields))
    if not all(0 <= each < math.inf for each in figures):
        raise ValueError(figures)
    return figures


def _common(entry: dict[str, Any]) -> tuple[int, LoadFigures, LoadFigures]:
    return int(entry["size"]), _figures(entry["counters"]), _figures(entry["rates"])


def _database(entry: dict[str, Any]) -> DatabaseLoad:
    database = DatabaseLoad(str(entry["name"]), *_common(entry))
    rates = entry["rates"]
    advice = _advice(database, rates["lock_avoidable"], rates["turn_wait"], entry["turns"])
    return database._replace(advice=advice)


def _busiest_first(database: DatabaseLoad) -> tuple[float, float, str]:
    rates = database.rates
    return -rates.lock_held - rates.lock_wait, -rates.reads, database.name


def read(session: Session) -> Flow[Load | None]:
    """Return the member's load, or None if it does not count it."""
    try:
        total, *named = json.loads((yield from read_value(session, _LOAD)))
        return Load(*_common(total), tuple(sorted(map(_database, named), key=_busiest_first)))
    except NotSupportedError:
        return None
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        reason = "the member sent figures of its load that cannot be read"
        raise ProtocolViolation(reason, address=session.address) from None
