"""An error that a time limit has caused names the option that sets the limit."""

from __future__ import annotations

import pytest

from dqlite_dbapi import CommitUnknown, NoLeader, OperationalError, Timeout
from dqlite_dbapi.protocol.session import Session
from tests.support.fakeserver import FakeServer

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"


def test_statement_timeout_error_names_its_option(connection, table):
    connection.execute("DELETE FROM t")
    connection.timeout = 0.2
    with pytest.raises(Timeout, match="`timeout`"):
        connection.execute(ENDLESS)


def test_a_wrong_timeout_is_refused(connection):
    before = connection.timeout
    for wrong in (-1, float("nan"), "soon"):
        with pytest.raises(ValueError, match=str(wrong)):
            connection.timeout = wrong
    assert connection.timeout == before


@pytest.mark.slow
def test_timeout_error_names_the_limit_that_expired(connect):
    connection = connect(transaction_timeout=0.2)
    connection.execute("BEGIN")
    with pytest.raises(Timeout, match="`transaction_timeout`"):
        connection.execute(ENDLESS)
    connection.rollback()
    connection.timeout = 0.2
    with pytest.raises(Timeout, match="`timeout`"):
        connection.execute(ENDLESS)


def test_autocommit_write_that_times_out_raises_commit_unknown(connect):
    connection = connect(autocommit=True)
    connection.timeout = 0.2
    with pytest.raises(CommitUnknown, match="`timeout`"):
        connection.execute(f"CREATE TABLE t AS {ENDLESS}")


def test_connect_timeout_error_does_not_name_the_statement_timeout(driver_connect):
    def be_silent(client):
        while client.recv(1000):
            pass

    with FakeServer(be_silent) as server, pytest.raises(NoLeader, match="no answer") as caught:
        driver_connect(server.address, connect_timeout=0.2)
    assert "`timeout`" not in str(caught.value)


def test_a_session_that_could_not_be_replaced_is_not_used_again(connection, monkeypatch):
    """A shorter `timeout` needs a new session, whose socket takes the place of the old one."""

    def fail(*_, **__):
        raise Timeout("no answer")
        yield

    with monkeypatch.context() as patch:
        patch.setattr(Session, "open", fail)
        connection.timeout = 0.05
        with pytest.raises(OperationalError):
            connection.execute("SELECT 1")
    assert not connection.is_usable
    connection.timeout = 30
    assert connection.execute("SELECT 2").fetchall() == [(2,)]
