"""After a conflict, transactions wait for that row (native/member/replay/row_locks.c).

A row lock passes on by itself after a short time. So some tests try again if the machine was slow.
"""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.parking import BEGIN, CONFLICT, ENDED, Writers, code_of
from tests.support.pools import wait_until
from tests.support.raw import Refused

READ, WRITE = "SELECT v FROM t WHERE id = ?", "UPDATE t SET v = ? WHERE id = 1"


@pytest.fixture
def db(victim, database):
    """Row 1 of `t` is hot."""
    with Writers(victim.address, database) as writers:
        writers.plain.execute("INSERT INTO t VALUES (1, 0)")
        first = writers.begin()
        first.query(READ, 1)
        writers.plain.execute(WRITE, 1)
        assert code_of(first, WRITE, 1) == CONFLICT
        yield writers
    assert not victim.damage(database)


def ask_behind(db, holder, waiter):
    """Let both ask for the row; return the value that the holder has got."""
    for client in (holder, waiter):
        client.execute(BEGIN)
    ((value,),) = holder.query(READ, 1)
    waiter.send(Request.QUERY_SQL, 0, READ, (1,))
    db.plain.query("SELECT 1")  # the member has got that request
    return value


def answer_of(client):
    found = []
    client.read_part(found)
    return found


def test_the_second_reads_what_the_first_has_committed(db):
    def has_waited():
        value = ask_behind(db, a, b)
        a.execute(WRITE, value + 1)
        a.execute("COMMIT")
        found = answer_of(b)
        b.execute("ROLLBACK")
        return found == [(value + 1,)]

    a, b = db.open(), db.open()
    wait_until(has_waited)


def test_an_idle_holder_loses_the_row_and_a_reader_commits_without_the_write_lock(db):
    a, b = db.open(patience=50), db.open()
    ask_behind(db, a, b)
    assert answer_of(b) == [(1,)]
    b.execute("UPDATE t SET v = 2; COMMIT; BEGIN IMMEDIATE")
    a.execute("COMMIT")


def test_the_wait_can_be_cancelled(db):
    def is_cancelled():
        ask_behind(db, a, b)
        db.ask_member("SELECT dqlite_cancel(?)", session)
        try:
            answer_of(b)
        except Refused as error:
            return error.code == ENDED
        finally:
            a.execute("ROLLBACK")
            b.execute("ROLLBACK")
        return False

    a, b = db.open(), db.open()
    ((session,),) = b.query("SELECT dqlite_session()")
    wait_until(is_cancelled)


def test_clients_may_go_while_they_hold_or_wait(db):
    clients = [db.begin() for _ in range(6)]
    for client in clients:
        client.send(Request.QUERY_SQL, 0, READ, (1,))
    for client in clients[:-1]:
        client.close()
    assert answer_of(clients[-1]) == [(1,)]
