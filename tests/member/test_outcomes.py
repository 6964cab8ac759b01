"""What a leader says about the numbered requests of its own term (server/outcomes.c)."""

from __future__ import annotations

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode, frame
from tests.support.parking import ADD, BEGIN, COUNT
from tests.support.raw import RawClient, Refused
from tests.support.receipts import (
    APPLIED,
    NOT_APPLIED,
    PARTLY,
    TERMINATED,
    TOO_LARGE,
    UNKNOWN,
    Enrolled,
    Outcome,
    numbered,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sanitizer

EXEC, QUERY, MANY = Request.EXEC_SQL, Request.QUERY_SQL, Request.EXEC_MANY
ENROL, OUTCOME = Request.ENROL, Request.OUTCOME
INSERT = "INSERT INTO t (v) VALUES (random())"
NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
FILL = f"{NUMBERS} INSERT INTO t (v) SELECT i FROM n RETURNING id"


@pytest.fixture
def client(writers):
    return Enrolled(writers.open())


def count(writers):
    """Return the rows of `t`, after all writers that wait."""
    writers.park()
    return writers.plain.query("SELECT count(*) FROM t")[0][0]


# -- answers


@pytest.mark.parametrize(
    ("before", "sql", "kind"),
    [
        ("", INSERT, EXEC),
        ("", f"{INSERT}; -- the end", EXEC),
        ("", f"{INSERT}; {INSERT}, (1)", EXEC),
        ("", f"BEGIN; {INSERT}; COMMIT", EXEC),
        ("", f"{INSERT} RETURNING id", EXEC),
        ("", INSERT, QUERY),
        ("", f"/*types*/{INSERT}, ('a'), (x'00'), (0.5), (NULL) RETURNING *; -- the end", QUERY),
        ("", f"{INSERT}; {INSERT}, (1)", MANY),
        ("BEGIN", f"{INSERT}; COMMIT; {INSERT}", MANY),
        (f"BEGIN; {INSERT}", "COMMIT", EXEC),
        (f"SAVEPOINT s; {INSERT}", "RELEASE s", EXEC),
        (INSERT, "CREATE INDEX i ON other (n)", EXEC),
        (INSERT, "DROP TABLE t", EXEC),
        (f"{INSERT}; DROP TABLE other", "VACUUM", EXEC),
        (INSERT, "ANALYZE", EXEC),
        (INSERT, "PRAGMA optimize = 0x10002", QUERY),
        ("", "PRAGMA user_version = 7", QUERY),
        ("BEGIN IMMEDIATE; PRAGMA delete_database", "COMMIT", EXEC),
    ],
)
def test_outcome_lookup_returns_the_original_response_of_a_write(
    writers, client, before, sql, kind
):
    client.raw.execute(before)
    answer = client.write(sql, kind=kind)
    assert client.outcome(writers.open()) == answer


def test_outcome_lookup_returns_the_original_response_of_a_batch(writers, client):
    answer = client.write(ADD, 5, 6, 7, kind=MANY, rows=3)
    assert client.outcome(writers.plain) == answer


def test_only_the_last_outcome_is_stored_and_request_numbers_wrap_around(writers, client):
    for _ in range(10):  # statements run in the event loop after five uses
        client.serial += 20_000
        answer = client.write(f"{INSERT} RETURNING v", kind=QUERY)
    client.raw.execute(INSERT)
    found = [client.outcome(writers.plain, ahead) for ahead in (-20_001, 0, 1, 0x8000)]
    assert found == [Outcome(UNKNOWN), answer, Outcome(NOT_APPLIED), Outcome(NOT_APPLIED)]


@pytest.mark.parametrize(("rows", "status"), [(126, APPLIED), (127, TOO_LARGE), (2050, TOO_LARGE)])
def test_outcome_omits_a_response_above_2_kb(writers, client, rows, status):
    """2,050 rows have two chunks, and the last one is small."""
    client.send(FILL, rows, kind=QUERY)
    while client.raw.read_part([]):
        pass
    assert client.outcome(writers.plain).status == status


@pytest.mark.parametrize(
    ("sql", "kind", "status", "rows"),
    [
        ("INSERT OR FAIL INTO t (v) VALUES (1), (1)", EXEC, NOT_APPLIED, 0),
        ("INSERT OR FAIL INTO t (v) VALUES (1), (1) RETURNING id", QUERY, NOT_APPLIED, 0),
        (f"{INSERT}; nonsense", MANY, NOT_APPLIED, 0),
        (f"{INSERT}; nonsense", EXEC, PARTLY, 1),
    ],
)
def test_outcome_of_a_failed_request_matches_the_rows_that_were_stored(
    writers, client, sql, kind, status, rows
):
    client.send(sql, kind=kind)
    assert client.raw.receive().kind == 0
    assert (client.outcome(writers.plain), count(writers)) == (Outcome(status), rows)


def test_commit_of_a_parked_transaction_has_a_recorded_outcome(writers, client):
    client.raw.execute(BEGIN)
    client.raw.execute(ADD, 1)
    writers.park()
    client.renew()
    assert client.write("COMMIT") == client.outcome(writers.plain)


def wait_for_row(writers, client):
    """Let a numbered request wait for a concurrent transaction; return that."""
    holder = writers.begin()
    holder.execute(COUNT)
    client.raw.execute(BEGIN)
    client.send(COUNT)
    wait_until(lambda: writers.counters()["waiting"])
    return holder


def test_commit_has_a_recorded_outcome_after_a_statement_waited_for_a_row(writers, client):
    wait_for_row(writers, client).execute("COMMIT")
    client.raw.read()
    assert client.write("COMMIT") == client.outcome(writers.plain)


# -- a connection that is still open


def test_commit_that_arrives_after_its_outcome_lookup_is_not_applied(writers, client):
    client.raw.execute(BEGIN)
    client.raw.execute(ADD, 1)
    writers.park()
    assert client.outcome(writers.plain, 1).status == NOT_APPLIED
    with pytest.raises((ConnectionLost, ConnectionError)):
        client.write("COMMIT")
    assert count(writers) == 0


def test_outcome_lookup_aborts_a_running_statement(writers, client):
    client.send(f"{NUMBERS} INSERT INTO t (v) SELECT max(i) FROM n", -1)
    wait_until(lambda: "max(i)" in writers.ask_member("SELECT dqlite_statements()"))
    assert (client.outcome(writers.plain).status, count(writers)) == (NOT_APPLIED, 0)


def test_outcome_lookup_discards_queued_writes_and_reports_not_applied(writers, client):
    writers.plain.execute("BEGIN IMMEDIATE")
    for _ in range(3):
        client.send(INSERT)
    wait_until(lambda: '"waiting":1' in writers.ask_member("SELECT dqlite_writers()"))
    assert client.outcome(writers.open(), -2).status == NOT_APPLIED
    writers.plain.execute("COMMIT")
    assert count(writers) == 0


def test_outcome_lookup_aborts_a_write_that_waits_for_a_row(writers, client):
    holder = wait_for_row(writers, client)
    assert client.outcome(writers.plain).status == NOT_APPLIED
    holder.execute("COMMIT")
    assert writers.plain.query("SELECT n FROM counter") == [(1,)]


def test_outcome_of_a_write_with_an_unread_result_matches_the_stored_rows(writers, client):
    client.send(f"{FILL}, zeroblob(10000)", 2000, kind=QUERY)
    assert client.raw.read_part([])
    found = client.outcome(writers.plain).status, count(writers)
    assert found in {(NOT_APPLIED, 0), (TOO_LARGE, 2000)}


def test_outcome_lookups_that_race_with_writes_match_the_stored_rows(writers):
    applied = []
    for number in range(60):
        client = Enrolled(writers.open())
        for _ in range(number % 3):  # the write is unread for a while
            client.raw.send(QUERY, 0, "SELECT 1", ())
        client.send(ADD, number)
        status = client.outcome(writers.plain).status
        assert status in {APPLIED, NOT_APPLIED}
        applied += [(number,)] * (status == APPLIED)
    writers.park()
    assert writers.plain.query("SELECT v FROM t ORDER BY v") == applied


@pytest.mark.parametrize("function", ["dqlite_terminate", "dqlite_disconnect"])
def test_terminated_connection_keeps_its_last_outcome_and_reports_termination(
    writers, client, function
):
    answer = client.write(INSERT)
    [(session,)] = client.raw.query("SELECT dqlite_session()")
    target = session if function == "dqlite_terminate" else writers.database
    writers.ask_member(f"SELECT {function}(?)", target)
    asker = writers.open()
    assert (client.outcome(asker), client.outcome(asker, 1)) == (answer, Outcome(TERMINATED))


# -- wrong requests


def test_outcome_is_unknown_if_asked_from_another_database_or_the_same_session(writers, client):
    client.write(INSERT)
    with RawClient(writers.address, "another") as other:
        assert client.ask(other) == client.ask(client.raw) == Outcome(UNKNOWN)
        assert client.write(INSERT) == client.outcome(writers.plain)
        assert client.ask(other) == client.ask(other, 1) == Outcome(UNKNOWN)


def test_outcome_is_unknown_for_a_corrupted_enrolment_token(writers, client):
    good = client.enrolment
    changed = [good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(len(good))]
    for client.enrolment in (*changed, b"", good[:-8], good + bytes(8), bytes(len(good))):
        assert client.ask(writers.plain, 1) == Outcome(UNKNOWN)


def test_wrongly_numbered_request_is_refused_and_does_not_run(writers, client):
    client.write("SELECT 1")
    for raw, kind, serial, text in [
        (writers.plain, EXEC, 1, "has not enrolled"),
        (client.raw, EXEC, 1, "the same number"),
        (client.raw, Request.LINEARIZABLE_QUERY, 2, "can be numbered"),
    ]:
        raw.socket.sendall(numbered(encode(kind, 0, INSERT, ()), serial))
        with pytest.raises(Refused, match=text):
            raw.read()
    assert count(writers) == 0


def test_enrol_and_outcome_requests_need_an_open_database(writers, client):
    with RawClient(writers.address) as raw:
        for send in (Enrolled, client.ask):
            with pytest.raises(Refused, match="no database opened"):
                send(raw)


@pytest.mark.parametrize(
    ("kind", "size", "schema"), [(ENROL, 16, 0), (ENROL, 8, 1), (OUTCOME, 64, 1)]
)
def test_a_malformed_request_ends_its_connection(raw, kind, size, schema):
    raw.socket.sendall(frame(kind, bytes(size), schema))
    with pytest.raises(ConnectionLost):
        raw.read()
