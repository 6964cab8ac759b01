"""The OpenTelemetry instrumentor: spans of every way to run SQL, events of a failover."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from contextlib import closing
from importlib.metadata import entry_points
from pathlib import Path

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from tests.support.components import need

pytestmark = [pytest.mark.slow, pytest.mark.oldest]

INSTALL = "'dqlite-python[otel]'"
FAILOVER = {"dqlite.leader_change", "dqlite.reconnect"}


@pytest.fixture
def instrumentor():
    need("opentelemetry.instrumentation.dbapi", INSTALL)
    (entry,) = entry_points(group="opentelemetry_instrumentor", name="dqlite")
    return entry.load()()


@pytest.fixture
def take(instrumentor, tracing):
    """Instrument the driver; call it for the spans that have ended since."""
    provider, taken = tracing
    instrumentor.instrument(tracer_provider=provider)
    yield taken
    instrumentor.uninstrument()


def names(spans):
    return [span.name for span in spans]


def events(spans):
    return {event.name for span in spans for event in span.events}


@pytest.fixture(params=["sync", "async"])
def run(request, single, database):
    """Runs `work(do)`; `do(name, ...)` calls a method of a connection that was opened before."""

    def blocking(work):
        with closing(dqlite_dbapi.connect(single.addresses, database)) as connection:
            work(lambda name, *args: getattr(connection, name)(*args))

    def looped(work):
        async def main():
            async with dqlite_dbapi.aio.connect(single.addresses, database) as connection:
                calls = []
                work(lambda name, *args: calls.append((name, args)))
                for name, args in calls:
                    await getattr(connection, name)(*args)

        asyncio.run(main())

    return blocking if request.param == "sync" else looped


@pytest.mark.parametrize("captures", [False, True])
def test_literals_are_recorded_only_with_parameters(run, instrumentor, tracing, captures):
    def work(do):
        do("executescript", "CREATE TABLE t (a); INSERT INTO t VALUES ('private') -- private")
        do("execute", "VALUES('private')")

    instrumentor.instrument(tracer_provider=tracing[0], capture_parameters=captures)
    try:
        run(work)
    finally:
        instrumentor.uninstrument()
    spans = tracing[1]()
    assert names(spans) == ["CREATE", "VALUES"]
    assert ["private" in span.to_json() for span in spans] == [captures] * 2


def test_each_statement_commit_and_rollback_gets_a_span(run, take, single, database):
    def work(do):
        do("executescript", "CREATE TABLE t (a)")
        do("executemany", "INSERT INTO t VALUES (?)", [(1,), (2,)])
        do("commit")
        do("commit")
        do("execute", "DELETE FROM t WHERE a = ?", (1,))
        do("rollback")

    run(work)
    spans = take()
    assert names(spans) == ["CREATE", "INSERT", "COMMIT", "DELETE", "ROLLBACK"]
    host, _, port = single.addresses[0].rpartition(":")
    for span in spans:
        assert span.kind.name == "CLIENT"
        assert (span.attributes["db.system"], span.attributes["db.name"]) == ("dqlite", database)
        assert (span.attributes["net.peer.name"], span.attributes["net.peer.port"]) == (
            host,
            int(port),
        )
    assert spans[3].attributes["db.statement"] == "DELETE FROM t WHERE a = ?"


def test_batch_gets_one_span_with_all_statements(run, take):
    def work(do):
        do("executescript", "CREATE TABLE t (a)")
        do("execute_batch", [("INSERT INTO t VALUES (?)", [1]), ("DELETE FROM t", ())])

    run(work)
    _, span = take()
    assert span.attributes["db.statement"] == "INSERT INTO t VALUES (?); DELETE FROM t"


def test_script_without_statements_gets_one_span(run, take):
    run(lambda do: do("executescript", "/* nothing yet */\n"))
    assert len(take()) == 1


def test_connections_of_pools_are_traced(take, single, database):
    pool = dqlite_dbapi.ConnectionPool(single.addresses, database, min_size=1)
    with pool, pool.connection() as connection:
        connection.execute("SELECT 1").fetchone()
    assert names(take()) == ["SELECT"]


def test_connections_of_sqlalchemy_are_traced(take, single, database):
    sqlalchemy = need("sqlalchemy", "'dqlite-python[sqlalchemy]'")
    engine = sqlalchemy.create_engine(f"dqlite://{single.addresses[0]}/{database}")
    with engine.begin() as connection:
        connection.execute(sqlalchemy.text("CREATE TABLE t (a)"))
    engine.dispose()
    assert names(take())[-2:] == ["CREATE", "COMMIT"]


def test_an_error_marks_its_span(take, single, database):
    connection = dqlite_dbapi.connect(single.addresses, database)
    with closing(connection), pytest.raises(dqlite_dbapi.OperationalError):
        connection.execute("SELECT * FROM nothing")
    (span,) = take()
    assert span.status.status_code.name == "ERROR"
    assert "exception" in events([span])


def test_failover_is_recorded_as_an_event_on_the_affected_span(take, dqlite_cluster, database):
    with closing(dqlite_dbapi.connect(dqlite_cluster.addresses, database)) as connection:
        connection.execute("SELECT 1").fetchone()
        take()
        dqlite_cluster.kill(dqlite_cluster.leader_index())
        connection.execute("SELECT 2").fetchone()
        (span,) = take()
        assert events([span]) & FAILOVER
        host, _, port = connection.server.address.rpartition(":")
    found = {event.attributes["server.address"] for event in span.events if event.name in FAILOVER}
    assert found == {f"{host}:{port}"}
    assert span.attributes["net.peer.port"] == int(port)


def test_failover_is_recorded_as_a_span_event_with_asyncio(take, dqlite_cluster, database):
    async def main():
        async with dqlite_dbapi.aio.connect(dqlite_cluster.addresses, database) as connection:
            await connection.execute("SELECT 1")
            take()
            dqlite_cluster.kill(dqlite_cluster.leader_index())
            await connection.execute("SELECT 2")

    asyncio.run(main())
    assert events(take()) & FAILOVER


def test_transaction_retry_is_recorded_on_the_enclosing_span(
    take, tracing, dqlite_cluster, database
):
    attempts = []

    def work(connection):
        attempts.append(connection.execute("SELECT 1").fetchone())
        if len(attempts) == 1:
            dqlite_cluster.kill(dqlite_cluster.leader_index())
        connection.execute("CREATE TABLE IF NOT EXISTS t (a)")

    connection = dqlite_dbapi.connect(dqlite_cluster.addresses, database)
    with closing(connection), tracing[0].get_tracer("tests").start_as_current_span("order"):
        dqlite_dbapi.run_transaction(connection, work)
    spans = take()
    assert len(attempts) > 1
    (order,) = [span for span in spans if span.name == "order"]
    assert "dqlite.retry" in events([order])
    assert {span.context.trace_id for span in spans} == {order.context.trace_id}


def test_nothing_is_traced_after_uninstrument(instrumentor, take, single, database):
    instrumentor.uninstrument()
    with closing(dqlite_dbapi.connect(single.addresses, database)) as connection:
        connection.execute("SELECT 1")
    assert take() == ()
    instrumentor.instrument()


@pytest.mark.parametrize(
    ("names", "found"),
    [
        ("", {"db.name", "db.statement", "net.peer.name", "net.peer.port"}),
        ("database", {"db.namespace", "db.query.text", "server.address", "server.port"}),
    ],
)
def test_opentelemetry_instrument_command_traces_the_driver_automatically(
    single, database, names, found
):
    """It also chooses between the old and the stable names. Metrics have only the latter."""
    need("opentelemetry.distro", INSTALL)
    code = (
        "import dqlite_dbapi\n"
        f"c = dqlite_dbapi.connect({single.addresses!r}, {database!r})\n"
        "print(c.execute('SELECT 42').fetchone())\n"
        "c.close()\n"
    )
    command = [str(Path(sys.executable).with_name("opentelemetry-instrument"))]
    command += ["--traces_exporter", "console", "--metrics_exporter", "console"]
    command += ["--logs_exporter", "none", sys.executable, "-c", code]
    environment = {**os.environ, "OTEL_SEMCONV_STABILITY_OPT_IN": names}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert done.returncode == 0, done.stderr
    assert "(42,)" in done.stdout
    spans, metrics = set(), set()
    for record in re.findall(r"^\{$.*?^\}$", done.stdout, re.M | re.S):
        told = metrics if '"resource_metrics"' in record else spans
        told.update(re.findall(r'"((?:db|net|server)\.[a-z.]+)": ', record))
    assert spans - {"db.system", "db.system.name", "db.operation.name"} == found
    assert not names or "server.port" in metrics
