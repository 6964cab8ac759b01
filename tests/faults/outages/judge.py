"""What has to hold after any outage: members start, have all acknowledged rows, and agree."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from typing import TYPE_CHECKING, Any, NamedTuple

from dqlite_dbapi import Error
from dqlite_dbapi.snapshot import snapshot
from tests.faults import chains
from tests.faults.messages import OLDER_COPY
from tests.faults.outages.stage import DATABASES, TABLES, Stage, content, padding
from tests.support.crashes import crashes

if TYPE_CHECKING:
    from tests.faults.outages.situations import Situation

NOT_STARTED, MISSING, DIFFERENT = VERDICTS = ("did not start", "rows missing", "copies differ")


class Wrong(Exception):
    """The arguments are one of VERDICTS, and the details."""


def judge(
    stage: Stage, situation: Situation, watched: Iterable[int], is_staggered: bool
) -> Wrong | None:
    """Bring the members back after an outage; return the first thing that is wrong.

    The watched members start twice: some damage gets into the base at one start, and is read from
    there at the next.
    """
    stage.is_staggered = is_staggered
    with crashes() as crashed:
        try:
            with stage.watch(*watched):
                situation.resume(stage)
                check_copies(stage)
            again = [number for number in stage.watched if number in stage.members]
            stage.stop(*again)
            stage.start(*again, **situation.options(stage))
            check_copies(stage)
            situation.check(stage)
        except Wrong as wrong:
            return wrong
        except (Error, RuntimeError, AssertionError) as error:
            return Wrong(NOT_STARTED, f"{type(error).__name__}: {error}")
    if crashed:
        return Wrong(NOT_STARTED, crashed[0])
    # A member that starts without its data hides the loss, as long as others have it.
    if stage.has_said(OLDER_COPY):
        return Wrong(NOT_STARTED, "a member took its directory for an older copy")
    return None


def check_copies(stage: Stage) -> None:
    """Write, and compare what was acknowledged with the leader's rows, and these with each copy."""
    stage.settle()
    found: set[int] = set()
    for database in DATABASES:
        with closing(stage.connect(database)) as connection:
            expected = read_rows(connection, MISSING, "the leader")
        found.update(expected.rows)
        for address in stage.running:
            where = f"the copy of {address}"
            try:
                with closing(snapshot(stage.running, database, address=address)) as copy:
                    actual = read_rows(copy, DIFFERENT, where)
            except (Error, sqlite3.Error) as error:
                raise Wrong(DIFFERENT, f"{where}: {error}") from error
            if actual != expected:
                raise Wrong(DIFFERENT, f"{where} has {actual}, the leader {expected}")
    require(stage.acknowledged, found, "the cluster")


class Rows(NamedTuple):
    """The numbers of the rows in the tables of a database, and the names of all its tables.

    `rows` ends with the marks of the database's chain of commits, if it has one.
    """

    rows: list[int]
    padding: list[int]
    tables: list[str]


def read_rows(connection: Any, verdict: str, where: str) -> Rows:
    """Read a database; Wrong with this verdict if it has something that was never committed."""
    (integrity,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
    if integrity != "ok":
        raise Wrong(verdict, f"{where} is damaged: {integrity}")
    rows, padded, aborted = (
        dict(connection.execute(f"SELECT n, b FROM {table}").fetchall()) for table in TABLES
    )
    wrong = [n for n, found in rows.items() if found != content(n)]
    wrong += [n for n, found in padded.items() if n not in rows or found != padding(n, len(found))]
    if wrong:
        raise Wrong(verdict, f"{where} has a wrong content for the transactions {wrong}")
    if aborted:
        raise Wrong(verdict, f"{where} has a transaction that was taken back")
    tables = connection.execute("SELECT name FROM sqlite_master ORDER BY name").fetchall()
    marks = read_chain(connection, verdict, where) if ("chain",) in tables else []
    return Rows([*rows, *marks], list(padded), [name for (name,) in tables])


def read_chain(connection: Any, verdict: str, where: str) -> list[int]:
    """Return the marks of a chain of commits; Wrong unless each is whole, and none is left out."""
    state = chains.read_state(lambda sql: connection.execute(sql).fetchall())
    if flaw := next(chains.flaws(state), None):
        raise Wrong(verdict, f"{where} {flaw}")
    return state.marks


def require(wanted: Iterable[int], found: set[int], where: str) -> None:
    """Raise Wrong unless all wanted rows were found."""
    if missing := sorted(set(wanted) - found):
        raise Wrong(MISSING, f"{where} lacks the rows {missing}")
