"""An error that a time limit has caused names the option that sets the limit."""

from __future__ import annotations

import pytest

from dqlite_dbapi import CommitUnknown, NoLeader, Timeout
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
