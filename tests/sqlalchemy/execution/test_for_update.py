"""SELECT ... FOR UPDATE: in savepoints, with NOWAIT and SKIP LOCKED, and a queue of jobs."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    aliased,
    joinedload,
    mapped_column,
    relationship,
)

import dqlite_dbapi
from dqlite_dbapi import Busy, BusySnapshot
from tests.support.plain import beside_plain

pytestmark = [pytest.mark.slow, pytest.mark.oldest]

#: A statement that waited for the lock would outlast its test.
PATIENT = "?busy_timeout=1000&timeout=2000"


class Base(DeclarativeBase):
    pass


class Job(Base):
    __tablename__ = "jobs"
    id: Mapped[int] = mapped_column(primary_key=True)
    runs: Mapped[int] = mapped_column(default=0)
    notes: Mapped[list[Note]] = relationship()


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    job: Mapped[int] = mapped_column(sa.ForeignKey("jobs.id"))


OPEN = sa.select(Job).where(Job.runs == 0).order_by(Job.id)
NEXT_ID = OPEN.with_only_columns(Job.id).limit(1).with_for_update(skip_locked=True)


@pytest.fixture
def make_engine(single, url_for, scheme, create):
    return lambda query=PATIENT: create(url_for(single.addresses, scheme) + query)


@pytest.fixture
def db(make_engine):
    engine = make_engine()
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Job), [{"id": 1}, {"id": 2}])
    return engine


@pytest.fixture
def other(db, single, database):
    """Another writer, which hardly waits."""
    options = {"autocommit": True, "busy_timeout": 0.001}
    with closing(dqlite_dbapi.connect(single.addresses, database, **options)) as connection:
        yield connection


def is_locked(other):
    try:
        other.execute("BEGIN IMMEDIATE")
    except Busy:
        return True
    other.rollback()
    return False


@contextmanager
def locked_by(other):
    other.execute("BEGIN IMMEDIATE")
    yield
    other.rollback()


def runs(other):
    return [count for (count,) in other.execute("SELECT runs FROM jobs ORDER BY id")]


@pytest.mark.parametrize("how", [True, {"nowait": True}, {"skip_locked": True}, {"read": True}])
@pytest.mark.parametrize("savepoints", [0, 1, 2])
def test_the_lock_lasts_until_the_commit(db, other, how, savepoints):
    with Session(db) as session:
        nested = [session.begin_nested() for _ in range(savepoints)]
        session.connection()
        assert not is_locked(other)
        job = session.get(Job, 1, with_for_update=how)
        assert is_locked(other)
        job.runs += 1
        for each in reversed(nested):
            each.commit()
        assert is_locked(other)
        session.commit()
    assert (is_locked(other), runs(other)) == (False, [1, 0])


def test_for_update_sees_current_rows_after_an_earlier_read_in_a_savepoint(db, other):
    with Session(db) as session, session.begin(), session.begin_nested():
        with session.begin_nested() as inner:
            session.get(Job, 2)
            other.execute("UPDATE jobs SET runs = 5")
            job = session.get(Job, 1, with_for_update=True)
            assert (job.runs, is_locked(other)) == (5, True)
            job.runs = 100
            session.flush()
            inner.rollback()
        job.runs += 1
    assert runs(other) == [6, 5]


@pytest.mark.parametrize("how", [{}, {"skip_locked": True}])
def test_for_update_fails_if_an_explicit_snapshot_is_outdated(db, other, how):
    with db.connect().execution_options(dqlite_begin="deferred") as connection:
        connection.execute(OPEN).all()
        other.execute("UPDATE jobs SET runs = 5")
        with pytest.raises(OperationalError) as caught:
            connection.execute(OPEN.with_for_update(**how))
        assert isinstance(caught.value.orig, BusySnapshot)


def test_for_update_still_locks_after_a_write_to_a_temporary_table(db, other):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TEMP TABLE scratch (a)")
        connection.exec_driver_sql("INSERT INTO scratch VALUES (1)")
        connection.execute(OPEN.with_for_update()).all()
        assert is_locked(other)


def test_for_update_sends_no_extra_statement_if_the_lock_is_already_held(db):
    sent = []
    with db.begin() as connection:
        connection.execute(sa.update(Job).values(runs=0))
        connection.connection.dbapi_connection.set_trace_callback(sent.append)
        connection.execute(NEXT_ID).all()
        assert len(sent) == 1


def test_read_only_transaction_refuses_for_update(db):
    with (
        db.connect().execution_options(dqlite_read_only=True) as connection,
        pytest.raises(OperationalError, match="readonly"),
    ):
        connection.execute(OPEN.with_for_update())


@pytest.fixture(params=["plain", "savepoint", "autocommit", "immediate"])
def session(request, db, make_engine):
    """A session, in each state in which its transaction has no lock yet."""
    queries = {"autocommit": "&autocommit=true", "immediate": "&begin=immediate"}
    engine = make_engine(PATIENT + queries.get(request.param, ""))
    with Session(engine) as session:
        if request.param == "savepoint":
            session.begin_nested()
        yield session


def test_nowait_fails_and_leaves_the_transaction_usable(session, other):
    with locked_by(other), pytest.raises(OperationalError, match="locked") as caught:
        session.get(Job, 1, with_for_update={"nowait": True})
    assert caught.value.orig.is_retryable
    session.get(Job, 1, with_for_update={"nowait": True}).runs = 1
    session.commit()
    assert runs(other) == [1, 0]


def test_skip_locked_returns_no_rows_while_another_writer_has_the_lock(session, other):
    every = OPEN.with_for_update(skip_locked=True)
    queries = [
        every,
        every.limit(1),
        every.offset(1),
        every.limit(1).options(joinedload(Job.notes)),
        every.execution_options(yield_per=1),
        sa.select(Job).where(sa.text("id = 1 OR id = 2")).with_for_update(skip_locked=True),
        sa.select(aliased(Job, every.cte())),
    ]
    counted = sa.select(sa.func.count()).select_from(every.subquery())
    with locked_by(other):
        for query in queries:
            assert session.scalars(query).first() is None
        assert session.scalar(counted) == 0
    assert [job.id for job in session.scalars(every)] == [1, 2]
    assert [session.scalars(query).first().id for query in queries] == [1, 1, 2, 1, 1, 1, 1]
    assert session.scalar(counted) == 2


@pytest.mark.parametrize("picked", [NEXT_ID, sa.select(NEXT_ID.cte().c.id)], ids=["select", "cte"])
def test_a_job_is_claimed_by_one_statement(session, other, picked):
    is_next = Job.id.in_(picked)
    claim = sa.update(Job).where(is_next).values(runs=1)
    with locked_by(other):
        assert session.scalars(claim.returning(Job)).all() == []
        assert session.execute(claim).rowcount == 0
        assert session.connection().execute(sa.delete(Job).where(is_next)).rowcount == 0
    assert session.scalars(claim.returning(Job)).one().id == 1
    session.commit()
    assert runs(other) == [1, 0]


def test_skip_locked_in_an_insert_or_union_waits_for_the_lock(make_engine, other):
    part = sa.select(Job.id).with_for_update(skip_locked=True)
    statements = [sa.insert(Note).values(job=NEXT_ID.scalar_subquery()), sa.union(part, part)]
    with make_engine("?busy_timeout=0.01").connect() as connection:
        for statement in statements:
            with locked_by(other), pytest.raises(OperationalError, match="locked"):
                connection.execute(statement)
            connection.execute(statement).close()
            connection.rollback()


def test_skip_locked_that_finds_no_row_holds_no_lock(db, other):
    other.execute("DELETE FROM jobs")
    with db.connect() as connection:
        assert connection.scalar(NEXT_ID) is None
        other.execute("INSERT INTO jobs VALUES (7, 0)")
        assert connection.scalar(NEXT_ID) == 7
        assert is_locked(other)


@pytest.mark.parametrize(("column", "value"), [(Job.id, 1), (sa.null(), None)])
def test_skip_locked_runs_its_select_once(db, other, column, value):
    sent = []
    with db.begin() as connection:
        connection.connection.dbapi_connection.set_trace_callback(sent.append)
        assert connection.execute(NEXT_ID.with_only_columns(column)).all() == [(value,)]
        assert sum("FROM jobs" in each for each in sent) == 1
        assert is_locked(other)


def test_for_update_of_a_missing_row_still_takes_the_lock(db, other):
    with Session(db) as session:
        assert session.get(Job, 7, with_for_update=True) is None
        assert is_locked(other)


@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("how", [{}, {"skip_locked": True}])
def test_workers_run_each_job_once(db, other, how):
    other.executemany("INSERT INTO jobs VALUES (?, 0)", [(number,) for number in range(3, 41)])

    def work(_):
        done = []
        while True:
            with Session(db) as session, session.begin(), session.begin_nested():
                session.scalar(sa.select(sa.func.count(Job.id)))
                job = session.scalars(OPEN.limit(1).with_for_update(**how)).first()
                if job is None:
                    return done
                job.runs += 1
                done.append(job.id)

    with ThreadPoolExecutor(4) as workers:
        done = [number for each in workers.map(work, range(4)) for number in each]
    assert (sorted(done), runs(other)) == (list(range(1, 41)), [1] * 40)


@pytest.mark.parametrize("how", [{}, {"nowait": True}, {"skip_locked": True}])
def test_a_linearizable_read_needs_a_majority(patient_cluster, url_for, scheme, create, how):
    url = url_for(patient_cluster.addresses, scheme)
    Base.metadata.create_all(create(url))
    followers = set(range(3)) - {patient_cluster.leader_index()}
    with create(f"{url}&consistency=linearizable&timeout=1").connect() as connection:
        try:
            for number in followers:
                patient_cluster.pause(number)
            with pytest.raises(OperationalError):
                connection.execute(OPEN.with_for_update(**how))
        finally:
            patient_cluster.heal()


def test_linearizable_skip_locked_does_not_wait_on_a_plain_libdqlite_leader(
    url_for, scheme, create, database
):
    with beside_plain(2) as cluster, dqlite_dbapi.Client(cluster.addresses) as client:
        client.transfer(cluster.members[-1].id)
        db = create(f"{url_for(cluster.addresses, scheme)}&consistency=linearizable")
        Base.metadata.create_all(db)
        with closing(dqlite_dbapi.connect(cluster.addresses, database, autocommit=True)) as other:
            other.execute("INSERT INTO jobs VALUES (1, 0)")
            with db.connect() as connection, locked_by(other):
                assert connection.scalar(NEXT_ID) is None
