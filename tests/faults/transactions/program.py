"""A seeded transaction in one of the usual styles, and the check of what it has left."""

import gc
import random
from contextlib import asynccontextmanager

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import dqlite_dbapi
from dqlite_dbapi import aio
from tests.faults.matrix.checkers.sets import check_elements
from tests.faults.matrix.history import FAIL, OK, UNKNOWN
from tests.faults.transactions.both_drivers import block_on, done, within
from tests.faults.transactions.statements import BEGINS, FAILS, INSERT, SQL, SUCCEEDS, ids, stored

STYLES = ("with", "manual", "sql", "block", "retry", "pool", "pool block", "autocommit", "session")
#: The number of rows that each kind of write inserts.
WRITES = {"insert": 1, "returning": 1, "many": 3, "generator": 3}
#: Ids whose commit had an unknown outcome, and was not stored at the time of the check. The proxy
#: may still hold that request, so that the rows arrive during a later run.
_pending = set()


class Undo(Exception):
    """The program's own error."""


class Program:
    """One job. Each of its `steps` is a statement, and the way in which its errors are handled."""

    def __init__(self, member, seed, *, is_blocking=False):
        rng = random.Random(seed)
        self.member = member
        self.style = STYLES[seed % len(STYLES)]
        self.is_async = rng.random() < 0.5 and not is_blocking
        may_autocommit = self.style not in ("with", "pool", "session")
        autocommit = self.style == "autocommit" or (may_autocommit and rng.random() < 0.5)
        self.options = {"begin": rng.choice(BEGINS), "autocommit": autocommit}

        names = [*list(WRITES) * 3, *FAILS, *SUCCEEDS, "half long", "or rollback"]
        if rng.random() < 0.4:
            names = [*member.limits, *(f"half {each}" for each in member.limits if "late" in each)]
        guards = ["", "try"] + ["savepoint", "undone"] * (self.style != "autocommit")
        steps = [(rng.choice(names), rng.choice(guards)) for _ in range(rng.randint(1, 2))]
        self.steps = [("insert", "")] * rng.randint(0, 1) + steps + [("insert", "")]
        self.gives_up = rng.random() < 0.3
        self.catches = (Exception,)
        self._module = aio if self.is_async else dqlite_dbapi

    def __str__(self):
        ending = "gives up" if self.gives_up else "commits"
        return f"{self._module.__name__}, {self.style}, {self.options}, {self.steps}, {ending}"

    @asynccontextmanager
    async def connected(self):
        """Empty the table, and open the program's connection, pool or engine."""
        self.member.watcher.execute("DELETE FROM t")
        options = {**self.options, **self.member.login}
        url = self.member.url
        self.driver = None  #: the connection that is in use

        if self.style == "session":
            make = create_async_engine if self.is_async else sa.create_engine
            url = url.replace("://", "+aio://") if self.is_async else url
            source = make(url, connect_args=options, pool_size=1, max_overflow=0, pool_timeout=1)
            sa.event.listen(source.pool, "connect", self._keep_driver)
            await within(source.begin(), lambda _: done(None))
        elif self.style.startswith("pool"):
            make = aio.AsyncConnectionPool if self.is_async else dqlite_dbapi.ConnectionPool
            source = make(url, min_size=1, timeout=10, kwargs=options)
            await done(source.wait())
        else:
            source = self.driver = await done(self._module.connect(url, **options))

        self._source = source
        try:
            yield
        finally:
            await done(source.dispose() if self.style == "session" else source.close())
            if self.driver is not None:
                await done(self.driver.close())

    def _keep_driver(self, _, entry):
        self.driver = entry.driver_connection

    # -- the job

    async def run(self):
        """Run the job, and return what the program knows of its outcome."""
        try:
            await self._run_job(self.steps, gives_up=self.gives_up)
        except BaseException as raised:
            error = getattr(raised, "orig", raised)
            is_certain = isinstance(error, dqlite_dbapi.Error) and not error.is_ambiguous
            return UNKNOWN if self._is_at_end and not is_certain else FAIL
        return OK

    def _reset(self):
        self.rows = {}  #: for each id, whether the program was told that it is in the transaction
        self._is_at_end = False

    async def _run_job(self, steps, *, gives_up=False):
        self._reset()
        self._has_started_over = False

        async def body(db):
            self._reset()
            for name, guard in steps:
                try:
                    await self._guarded_step(db, name, guard)
                except self.catches:
                    if not guard:
                        raise
                    self._note_error(name, guard)
            if gives_up:
                raise Undo
            self._is_at_end = True

        await self._in_style(body)

    def _note_error(self, name, guard):
        """As with `sqlite3`, a program starts over if it goes on after such a rollback."""
        if "block" not in self.style and self.style != "autocommit":
            is_own_error = guard == "try" and not self.driver.in_transaction
            is_late = "late" in name
            self._has_started_over |= name == "or rollback" or (is_own_error and not is_late)

    async def _in_style(self, body):
        source = self._source

        async def in_block(db):
            await within(db.transaction(), lambda _: body(db))

        async def borrowed(db):
            self.driver = db
            await (in_block if "block" in self.style else body)(db)

        if self.style == "session":
            session = (AsyncSession if self.is_async else Session)(source)
            await within(session, lambda _: within(session.begin(), lambda _: body(session)))
        elif self.style.startswith("pool"):
            await within(source.connection(), borrowed)
        elif self.style == "retry":
            function = body if self.is_async else lambda db: block_on(body(db))
            await done(self._module.run_transaction(source, function))
        elif self.style in ("manual", "sql"):
            await self._by_hand(source, body)
        elif self.style == "with":
            await within(source, body)
        else:
            await (in_block if self.style == "block" else body)(source)

    async def _by_hand(self, db, body):
        is_sql = self.style == "sql"
        try:
            await done(db.execute("BEGIN"))
            await body(db)
            await done(db.execute("COMMIT") if is_sql else db.commit())
        except BaseException:
            if db.in_transaction:
                await done(db.execute("ROLLBACK") if is_sql else db.rollback())
            raise

    async def _guarded_step(self, db, name, guard):
        if guard in ("", "try"):
            await self._step(db, name)
            return

        async def nested(_):
            await self._step(db, "insert")
            await self._step(db, name)
            if guard == "undone":
                raise Undo

        if self.style != "session" and not db.in_transaction:
            await self._step(db, "insert")  # else the block would be no savepoint
        earlier = set(self.rows)
        try:
            await within(db.begin_nested() if self.style == "session" else db.transaction(), nested)
        except BaseException as error:
            # A signal may also come after the RELEASE.
            is_undone = isinstance(error, (Undo, dqlite_dbapi.Error, sa.exc.DBAPIError))
            outcome = FAIL if is_undone or guard == "undone" else UNKNOWN
            self.rows.update(dict.fromkeys(self.rows.keys() - earlier, outcome))
            raise

    async def _step(self, db, name):
        is_session = self.style == "session"
        text = sa.text if is_session else str
        new = [next(ids) for _ in range(WRITES.get(name, 0))]
        rows = [{"id": each} for each in new]
        self.rows.update(dict.fromkeys(new, UNKNOWN))

        if len(rows) > 1:
            items = iter(rows) if name == "generator" and not is_session else rows
            await done((db.execute if is_session else db.executemany)(text(INSERT), items))
        elif rows:
            await done(db.execute(text(INSERT + " RETURNING id" * (name == "returning")), rows[0]))
        else:
            cursor = self._cursor = await done(db.execute(text(SQL[name.removeprefix("half ")])))
            if name != "ddl":
                await done(cursor.fetchone() if name.startswith("half") else cursor.fetchall())
        self.rows.update(dict.fromkeys(new, OK))

    # -- afterwards

    async def check(self, outcome):
        """Run a second job, and return what is wrong after a first one with that `outcome`."""
        rows = self.rows
        has_started_over = self._has_started_over
        wrong = []

        if self.style.startswith("pool"):  # it replaces a connection that a signal has dropped
            self.driver = self._cursor = None
            gc.collect()
        try:
            self.member.watcher.execute("DELETE FROM noise")
        except dqlite_dbapi.Busy:
            wrong.append("the write lock is still held")
        try:
            await self._run_job([("insert", "")])
        except Exception as error:
            return [*wrong, f"the next job fails: {error!r}"]

        found = [each for each in stored(self.member.watcher) if each not in _pending]
        if self.style == "autocommit":
            _pending.update(each for each in rows.keys() - found if rows[each] == UNKNOWN)
        elif outcome == UNKNOWN:
            _pending.update(each for each in rows.keys() - found if rows[each] != FAIL)

        is_committed = outcome == OK or (outcome == UNKNOWN and rows.keys() & found)
        if has_started_over:
            rows = dict.fromkeys(rows, UNKNOWN)
        elif not (is_committed or self.style == "autocommit"):
            rows = dict.fromkeys(rows, FAIL)
        if findings := check_elements(rows | self.rows, found):
            wrong.append(str(findings))
        return wrong
