"""Connections with the sample table, on a member and on PostgreSQL."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from tests.support.sample_table import fill


@pytest.fixture
def connection(db):
    with db.connect() as opened:
        yield opened
        opened.rollback()


@pytest.fixture
def sample(connection):
    fill(connection)
    return connection


@pytest.fixture(scope="module")
def postgres_server():
    from tests.support.postgres import running_postgres  # `make test` has no psycopg

    with running_postgres() as server:
        options = {"options": "-c timezone=UTC"}
        yield sa.create_engine(server.url, poolclass=sa.NullPool, connect_args=options)


@pytest.fixture
def postgres(postgres_server):
    """A connection to PostgreSQL whose work is rolled back."""
    with postgres_server.connect() as opened:
        yield opened


@pytest.fixture
def plan(connection):
    """Run a query, and return SQLite's plan for it."""
    sent = []
    sa.event.listen(connection, "before_cursor_execute", lambda *given: sent.append(given[2:4]))

    def explain(query):
        connection.execute(query).all()
        sql, values = sent[-1]
        rows = connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {sql}", values)
        return "; ".join(row[3] for row in rows)

    return explain
