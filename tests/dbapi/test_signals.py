"""Signals that arrive while a blocking connection waits for the member."""

from __future__ import annotations

import random
import signal
import time
from contextlib import closing, contextmanager, suppress

import pytest

from dqlite_dbapi import OperationalError, ProgrammingError, Timeout, connect
from dqlite_node import LocalCluster
from tests.support.programs import run_program

pytestmark = pytest.mark.slow


COUNT = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " SELECT count(*) FROM n"
)


@contextmanager
def alarms(handler, *when):
    before = signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, *when)
    try:
        yield
    finally:
        signal.signal(signal.SIGALRM, lambda *_: None)  # `handler` may set the timer again
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def test_handler_cannot_use_a_connection_that_is_in_a_call(single, database):
    """It is refused, and the program gets its own rows."""
    refused = []

    def look(*_):
        with pytest.raises(ProgrammingError):
            connection.execute("SELECT 1")
        refused.append(1)

    with closing(connect(single.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        for sql in (COUNT, f"INSERT INTO t {COUNT} RETURNING a"):
            with alarms(look, 0.05):
                assert connection.execute(sql, (1_000_000,)).fetchall() == [(1_000_000,)]
        assert len(refused) == 2
        assert connection.execute("SELECT 2").fetchone() == (2,)


def test_reads_in_a_handler_never_split_a_transaction(single, database):
    """It gets its rows between two calls, is refused during one, and never parts a transaction."""

    def look(*_):
        with suppress(ProgrammingError):
            assert connection.execute("SELECT 1").fetchone() == (1,)
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0002, 0.002))

    with closing(connect(single.addresses, database)) as connection:
        connection.execute("CREATE TABLE t (a)")
        with alarms(look, 0.001):
            for number in range(500):
                connection.execute("INSERT INTO t VALUES (?)", (number,))
                connection.execute("INSERT INTO t VALUES (?)", (number,))
                connection.commit()
            for number in range(500, 520):
                connection.executemany("INSERT INTO t VALUES (?)", iter([(number,)] * 2000))
                connection.commit()
        halves = "SELECT a FROM t GROUP BY a HAVING count(*) NOT IN (2, 2000)"
        assert connection.execute(halves).fetchall() == []


@pytest.mark.parametrize("codec", ["c", "python"])
def test_timeout_error_from_a_handler_reaches_the_program(single, database, monkeypatch, codec):
    """It is not taken for one of the socket, after which a read would be repeated."""

    def ring(*_):
        raise TimeoutError("the program's")

    if codec == "python":  # the driver then waits as it does with TLS
        monkeypatch.setattr("dqlite_dbapi.network.sync_io.ask", None)
        monkeypatch.setattr("dqlite_dbapi.network.sync_io.exchange", None)
    with closing(connect(single.addresses, database)) as connection:
        with alarms(ring, 0.2), pytest.raises(TimeoutError, match="the program's"):
            connection.execute(COUNT, (10**12,))
        assert connection.execute("SELECT 1").fetchone() == (1,)


# An exception at any moment may also leave a lock of Python's own behind, such as one of `logging`,
# at which a later test would wait for ever. So these programs have a process of their own. There, a
# socket that was just made may be left to Python, which closes it with a warning.

LIMITED = """
import random, signal, sys
from contextlib import closing, suppress
from dqlite_dbapi import connect

class SoftTimeLimitExceeded(Exception):
    pass

def ring(*_):
    raise SoftTimeLimitExceeded

signal.signal(signal.SIGALRM, ring)
with (
    closing(connect(sys.argv[1], sys.argv[2], begin="immediate")) as connection,
    closing(connect(sys.argv[1], sys.argv[2])) as other,
):
    connection.execute("CREATE TABLE t (a)")
    connection.commit()
    for number in range(500):
        with suppress(SoftTimeLimitExceeded):
            try:
                signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.002))
                with connection:
                    connection.execute("INSERT INTO t VALUES (?)", (number,))
                    connection.execute("INSERT INTO t VALUES (?)", (number,))
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        connection.rollback()
    other.execute("INSERT INTO t VALUES (-1), (-1)")
    other.commit()
    halves = "SELECT a FROM t GROUP BY a HAVING count(*) = 1"
    assert connection.execute(halves).fetchall() == []
"""


def test_exception_from_a_handler_leaves_no_lock_or_partial_transaction(single, database):
    """As Celery's: an exception at any moment leaves no lock behind, and no half transaction."""
    run_program(LIMITED, single, database, may_print_errors=True)


JUST_BEFORE = f"""
import signal, sys, time
from contextlib import closing, suppress
from dqlite_dbapi import connect

class Alarm(Exception):
    pass

def ring(*_):
    raise Alarm

signal.signal(signal.SIGALRM, ring)
with closing(connect(sys.argv[1], sys.argv[2])) as connection:
    for number in range(1, 41):
        connection.execute("SELECT 1").fetchone()
        begun = time.monotonic()
        with suppress(Alarm):
            signal.setitimer(signal.ITIMER_REAL, 5e-6 * number)
            connection.execute({COUNT!r}, (10**12,))
        assert time.monotonic() - begun < 20  # the time limit is 30 s
"""


def test_signal_just_before_a_wait_is_not_missed(single, database):
    """It interrupts no system call, so the driver has to look for it."""
    run_program(JUST_BEFORE, single, database, may_print_errors=True)


@pytest.fixture(scope="module")
def member():
    with LocalCluster(1) as member:
        yield member


@pytest.mark.parametrize("sql", ["SELECT 1", "CREATE TABLE t (a)", "SELECT ?"])
def test_signals_do_not_prolong_the_time_limit(member, database, sql):
    with closing(connect(member.addresses, database, autocommit=True, timeout=1.5)) as connection:
        connection.execute("SELECT 1").fetchall()
        member.pause(0)
        begun = time.monotonic()
        try:
            with alarms(lambda *_: None, 0.2, 0.2), pytest.raises(OperationalError) as caught:
                connection.execute(sql, ("x" * 10_000_000,) if "?" in sql else ())
        finally:
            member.resume(0)
        assert time.monotonic() - begun < 15  # a limit that each signal renews would never end
        assert isinstance(caught.value, Timeout) or caught.value.is_ambiguous


def test_ctrl_c_never_leaves_the_lock_of_a_connection_held(single, database):
    connection = connect(single.addresses, database)
    previous = signal.signal(signal.SIGVTALRM, signal.default_int_handler)
    try:
        for _ in range(50):
            with pytest.raises(KeyboardInterrupt):  # noqa: PT012
                signal.setitimer(signal.ITIMER_VIRTUAL, 0.0001)
                while True:
                    with connection._call_lock():
                        pass
            assert not connection._is_reentered
    finally:
        signal.signal(signal.SIGVTALRM, previous)
        connection.close()
