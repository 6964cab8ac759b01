"""Requests that write the same row or unique value with `begin=concurrent` need no retries."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import sessionmaker

from tests.support.parking import Writers
from tests.support.waiting import wait_until

REQUESTS = 6
SCHEMA = (
    "CREATE TABLE hits (name TEXT PRIMARY KEY, n);"
    "CREATE TABLE job (id INTEGER PRIMARY KEY, is_taken);"
    "INSERT INTO job (is_taken) VALUES " + ", ".join(["(0)"] * REQUESTS)
)
SAME, IN_TURN = [1] * REQUESTS, list(range(1, REQUESTS + 1))


@pytest.fixture
def sessions(single, url_for):
    engine = create_engine(url_for(single.addresses) + "?begin=concurrent&busy_timeout=60")
    yield sessionmaker(engine)
    engine.dispose()


def get_or_create(session):
    get = text("SELECT id FROM t WHERE v = 'tag'")
    assert session.scalar(get) is None
    try:
        with session.begin_nested():
            return session.execute(text("INSERT INTO t (v) VALUES ('tag')")).lastrowid
    except IntegrityError:
        return session.scalar(get)


def increment(session):
    return session.scalar(text("UPDATE counter SET n = n + :step RETURNING n"), {"step": 1})


def upsert(session):
    sql = "INSERT INTO hits VALUES ('new', 1) ON CONFLICT (name) DO UPDATE SET n = n + 1"
    return session.execute(text(sql)).rowcount


def claim_job(session):
    free = "SELECT min(id) FROM job WHERE NOT is_taken"
    return session.scalar(text(f"UPDATE job SET is_taken = 1 WHERE id = ({free}) RETURNING id"))


@pytest.mark.parametrize(
    ("work", "results", "query", "stored"),
    [
        (get_or_create, SAME, "SELECT count(*) FROM t", 1),
        (increment, IN_TURN, "SELECT n FROM counter", REQUESTS),
        (upsert, SAME, "SELECT n FROM hits", REQUESTS),
        (claim_job, IN_TURN, "SELECT sum(is_taken) FROM job", REQUESTS),
    ],
)
def test_requests_that_write_the_same_row_all_commit_without_retries(
    single, database, sessions, work, results, query, stored
):
    def request():
        with sessions.begin() as session:
            return work(session)

    with Writers(single.addresses[0], database) as db, ThreadPoolExecutor(REQUESTS) as threads:
        db.plain.execute(SCHEMA)
        with sessions.begin() as session:
            first = work(session)
            others = [threads.submit(request) for _ in range(REQUESTS - 1)]
            wait_until(lambda: db.counters()["waiting"] == len(others))
        assert sorted([first, *(each.result() for each in others)]) == results
    with sessions() as session:
        assert session.scalar(text(query)) == stored
