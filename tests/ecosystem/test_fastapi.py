"""`Depends(pool)` in real FastAPI, with either pool."""

import asyncio
import inspect
from contextlib import AsyncExitStack, closing, nullcontext

import pytest

import dqlite_dbapi
from dqlite_dbapi import ConnectionPool
from dqlite_dbapi.aio import AsyncConnectionPool
from dqlite_dbapi.util import log_once
from tests.support.components import need

pytestmark = pytest.mark.programs


async def done(result):
    """Return the result of a call of either driver."""
    return await result if inspect.isawaitable(result) else result


class Service:
    """An application with a pool, and what another client finds when its response begins."""

    def __init__(self, pool, other):
        self.fastapi = need("fastapi", "fastapi")
        self.app, self.pool, self.other = self.fastapi.FastAPI(), pool, other
        self.db = self.fastapi.Depends(pool)
        self.status, self.stored, self.body, self.error = None, None, b"", None

    def rows(self):
        return [a for (a,) in self.other.execute("SELECT a FROM t ORDER BY a")]

    async def _send(self, message):
        if message["type"] == "http.response.start":
            self.status, self.stored = message["status"], self.rows()
            self.other.executescript("BEGIN IMMEDIATE; COMMIT")
        self.body += message.get("body", b"")

    async def _request(self):
        scope = {"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}
        async with AsyncExitStack() as stack:
            is_async = isinstance(self.pool, AsyncConnectionPool)
            await done((stack.enter_async_context if is_async else stack.enter_context)(self.pool))
            try:
                await self.app(scope, asyncio.Event().wait, self._send)
            except (dqlite_dbapi.Error, ZeroDivisionError) as error:
                self.error = type(error)
            stats = self.pool.get_stats()
            assert stats["pool_available"] == stats["pool_size"]

    def get(self, handler):
        """Return the status, the rows at the start of the response and at the end, the error."""
        self.app.get("/")(handler)
        asyncio.run(self._request())
        return self.status, self.stored, self.rows(), self.error


@pytest.fixture(params=[ConnectionPool, AsyncConnectionPool])
def service(request, single, database):
    with closing(dqlite_dbapi.connect(single.addresses, database)) as other:
        other.executescript(
            "CREATE TABLE t (a UNIQUE, b REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)"
        )
        pool = request.param(single.addresses, database, min_size=0, max_size=2, open=False)
        yield Service(pool, other)


async def insert(db, a, b=None):
    await done(db.execute("INSERT INTO t VALUES (?, ?)", (a, b)))


@pytest.mark.parametrize("how", [{}, {"scope": "function"}, {"scope": "request"}])
def test_the_commit_comes_before_the_response(service, how):
    lent = service.fastapi.Depends(service.pool, **how)

    async def handler(db=lent):
        await insert(db, 1)

    assert service.get(handler) == (200, [1], [1], None)
    assert "parameters" not in service.app.openapi()["paths"]["/"]["get"]


def test_a_commit_that_fails_is_not_answered_with_200(service):
    async def handler(db=service.db):
        await insert(db, 1, 99)

    assert service.get(handler) == (500, [], [], dqlite_dbapi.IntegrityError)


@pytest.mark.parametrize("status", [409, 500])
def test_a_handler_that_raises_stores_nothing(service, status):
    async def handler(db=service.db):
        await insert(db, 1)
        raise service.fastapi.HTTPException(409) if status == 409 else ZeroDivisionError

    assert service.get(handler)[:3] == (status, [], [])


@pytest.mark.parametrize("fails", [False, True])
def test_a_background_task_has_a_transaction_of_its_own(service, fails):
    async def task(db):
        await insert(db, 2)
        if fails:
            raise ZeroDivisionError

    async def handler(tasks: service.fastapi.BackgroundTasks, db=service.db):
        await insert(db, 1)
        tasks.add_task(task, db)

    assert service.get(handler)[:3] == (200, [1], [1] if fails else [1, 2])


def test_a_streamed_response_still_has_the_connection(service):
    async def lines(db, cursor):
        yield str(await done(cursor.fetchall()))
        await insert(db, 2)

    async def handler(db=service.db):
        await insert(db, 1)
        cursor = await done(db.execute("SELECT a FROM t"))
        return service.fastapi.responses.StreamingResponse(lines(db, cursor))

    assert service.get(handler) == (200, [1], [1, 2], None)
    assert service.body == b"[(1,)]"


@pytest.mark.parametrize(
    ("begin", "end", "scope", "expected"),
    [
        ("BEGIN IMMEDIATE", "COMMIT", "function", (200, [1], [1], None)),
        ("BEGIN", "ROLLBACK", "function", (200, [], [], None)),
        ("SAVEPOINT s", "RELEASE s", "function", (200, [1], [1], None)),
        ("BEGIN", "COMMIT", "request", (500, [], [], dqlite_dbapi.InterfaceError)),
        ("SAVEPOINT s", "RELEASE s", "request", (500, [], [], dqlite_dbapi.InterfaceError)),
    ],
)
def test_a_dependency_must_end_its_writes_before_the_response(service, begin, end, scope, expected):
    async def transaction(db=service.db):
        await done(db.execute(begin))
        yield db
        await done(db.execute(end))

    wrapped = service.fastapi.Depends(transaction, scope=scope)

    async def handler(db=wrapped, same=service.db):
        assert db is same
        await insert(db, 1)

    assert service.get(handler) == expected


@pytest.mark.parametrize(
    ("release", "is_late"), [("0.105.0", True), ("0.106.0", False), ("0.120.4", True)]
)
def test_a_fastapi_that_commits_after_the_response_is_refused(
    service, monkeypatch, release, is_late
):
    monkeypatch.setattr(service.fastapi, "__version__", release)
    refusal = pytest.raises(dqlite_dbapi.NotSupportedError, match=r"upgrade to FastAPI 0\.121")
    with refusal if is_late else nullcontext():
        service.app.get("/")(lambda db=service.db: None)

    pool = type(service.pool)(service.other.options, autocommit=True, open=False)
    assert not inspect.signature(pool).parameters


def test_a_dependency_on_the_pool_may_reject_the_request_at_its_end(service):
    async def guard(_db=service.db):
        yield
        raise service.fastapi.HTTPException(409)

    guarded = service.fastapi.Depends(guard, scope="function")

    async def handler(_guard=guarded, db=service.db):
        await insert(db, 1)

    assert service.get(handler)[:3] == (409, [], [])


def test_pool_dependency_used_outside_fastapi_warns_once_about_late_commits(service, caplog):
    log_once._seen_in_process.clear()
    with ConnectionPool(service.other.options, min_size=0, max_size=1) as pool:
        for value in (1, 2):
            for db in pool():
                db.execute("INSERT INTO t (a) VALUES (?)", (value,))
    assert service.rows() == [1, 2]
    assert caplog.text.count("pool() commits at its end") == 1


def test_a_second_connection_of_a_request_is_committed_too(service):
    another = service.fastapi.Depends(service.pool, use_cache=False)

    async def handler(first=service.db, second=another):
        assert first is not second
        await insert(second, 1)

    assert service.get(handler) == (200, [1], [1], None)


def test_fastapi_support_adds_no_parameter_to_other_signatures(service):
    class Own(type(service.pool)):
        def __call__(self):
            yield

    assert not inspect.signature(Own(service.other.options, open=False)).parameters
    assert not inspect.signature(service.pool.__call__).parameters
    assert "target" in inspect.signature(type(service.pool)).parameters
