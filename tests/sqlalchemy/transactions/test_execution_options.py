"""An execution option has its effect wherever SQLAlchemy lets a program set it."""

from __future__ import annotations

from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import ArgumentError, OperationalError
from sqlalchemy.orm import Session

pytestmark = pytest.mark.versions

READ = sa.text("SELECT count(*) FROM t")
WRITE = sa.text("INSERT INTO t VALUES (1)")
HAS_SESSION_OPTIONS = hasattr(Session, "execution_options")
PLACES = [
    *("engine", "copy of an engine", "connection", "reconnected", "statement", "call"),
    "connection of a session",
    pytest.param("session", marks=pytest.mark.skipif(not HAS_SESSION_OPTIONS, reason="new in 2.1")),
]
DEFAULTS = {"dqlite_begin": "deferred", "dqlite_read_only": False, "dqlite_exactly_once": False}


@pytest.fixture
def engine(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (a)")
    return db


@contextmanager
def options_at(place, engine, **options):
    """Yield a function that executes a statement with `options`, and commit afterwards."""
    if place == "copy of an engine":
        engine = engine.execution_options(**DEFAULTS)
    if "engine" in place:
        engine = engine.execution_options(**options)

    if "session" in place:
        own = {"execution_options": options}
        with Session(engine, **(own if place == "session" else {})) as session, session.begin():
            session.connection(**({} if place == "session" else own))
            yield session.execute
        return

    with engine.connect() as connection:
        if place in ("connection", "reconnected"):
            connection.execution_options(**options)
        if place == "reconnected":
            connection.invalidate()

        def execute(statement):
            if place == "statement":
                statement = statement.execution_options(**options)
            return connection.execute(
                statement, execution_options=options if place == "call" else {}
            )

        with connection.begin():
            yield execute


@pytest.mark.parametrize("place", PLACES)
def test_begin_mode_takes_the_lock_before_a_read(engine, make_engine, place, own_log):
    other = make_engine("&busy_timeout=0.01")
    with options_at(place, engine, dqlite_begin="immediate") as execute:
        execute(READ).all()
        execute(READ).all()
        with pytest.raises(OperationalError, match="locked"), other.begin() as connection:
            connection.execute(WRITE)
    assert "no effect" not in own_log.text
    with engine.connect() as connection:
        connection.execute(READ).all()
        assert not connection.connection.in_transaction


@pytest.mark.parametrize("place", PLACES)
def test_read_only_refuses_writes(engine, place):
    with options_at(place, engine, dqlite_read_only=True) as execute:
        assert execute(READ).scalar() == 0
        with pytest.raises(OperationalError, match="readonly"):
            execute(WRITE)
    with engine.begin() as connection:
        connection.execute(WRITE)


@pytest.mark.parametrize("place", PLACES)
def test_exactly_once_stores_a_token(engine, place):
    with options_at(place, engine, dqlite_exactly_once=True) as execute:
        execute(WRITE)
    with engine.connect() as connection:
        tables = connection.exec_driver_sql("SELECT name FROM sqlite_master WHERE type = 'table'")
        (tokens,) = set(tables.scalars()) - {"t"}
        assert connection.exec_driver_sql(f"SELECT count(*) FROM {tokens}").scalar()
        assert connection.scalar(READ) == 1


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    "name", ["dqlite_keep_tokens", "dqlite_consistency", "dqlite_staleness", "dqlite_ordered_keys"]
)
def test_other_options_are_read_too(engine, place, name):
    with (
        pytest.raises(ArgumentError, match=name),
        options_at(place, engine, **{name: "wrong"}) as execute,
    ):
        execute(READ)


def test_copy_of_an_engine_overrides_its_isolation_level(db):
    original = db.execution_options(isolation_level="AUTOCOMMIT")
    with original.execution_options(isolation_level="SERIALIZABLE").connect() as connection:
        assert connection.get_isolation_level() == "SERIALIZABLE"


def test_statement_that_comes_too_late_for_its_option_causes_a_warning(engine, own_log):
    with engine.begin() as connection:
        connection.execute(WRITE)
        connection.execute(WRITE.execution_options(dqlite_begin="concurrent"))
    assert "'concurrent'} have no effect" in own_log.text


@pytest.mark.parametrize(
    ("pragma", "is_on"),
    [("query_only = ON", True), ("temp.query_only = 1", True), ("query_only = 'nothing'", False)],
)
def test_read_only_leaves_the_programs_own_query_only_as_it_was(engine, make_engine, pragma, is_on):
    reader = make_engine()
    sa.event.listen(reader, "connect", lambda raw, _: raw.execute(f"PRAGMA {pragma}"))
    with reader.execution_options(dqlite_read_only=True).connect() as connection:
        assert connection.exec_driver_sql("PRAGMA query_only").scalar() == 1
    with reader.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA query_only").scalar() == is_on


def test_copy_of_an_engine_gets_later_options_of_the_original(db):
    original = db.execution_options()
    copy = original.execution_options(logging_token="copy")
    original.update_execution_options(isolation_level="AUTOCOMMIT", dqlite_begin="immediate")
    with copy.connect() as connection:
        assert connection.get_isolation_level() == "AUTOCOMMIT"


def test_autocommit_survives_a_reconnect(engine):
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        connection.invalidate()
        connection.execute(WRITE)
    with engine.connect() as connection:
        assert connection.scalar(READ) == 1
        assert connection.get_isolation_level() == "READ COMMITTED"


@pytest.mark.skipif(not HAS_SESSION_OPTIONS, reason="new in 2.1")
def test_connection_of_a_session_overrides_its_options(engine, own_log):
    options = {"dqlite_read_only": True, "dqlite_begin": "concurrent"}
    with Session(engine, execution_options=options) as session:
        session.connection(execution_options=DEFAULTS)
        session.execute(WRITE)
        assert session.scalar(READ) == 1
    assert "no effect" not in own_log.text


def test_warning_for_a_first_statement_says_that_begin_was_sent(engine, own_log):
    with engine.execution_options(dqlite_begin="immediate").begin() as connection:
        connection.execute(WRITE.execution_options(dqlite_exactly_once=True))
    assert "BEGIN was sent before it" in own_log.text


def test_option_of_a_statement_applies_to_each_transaction_that_it_begins(engine):
    with engine.connect() as connection:
        for _ in range(2):
            connection.execute(READ.execution_options(dqlite_begin="immediate")).all()
            assert connection.connection.in_transaction
            connection.commit()


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("INSERT INTO t VALUES (:a)", [{"a": 1}, {"a": 2}]),
        ("INSERT INTO t VALUES (:a) RETURNING a", {"a": 1}),
    ],
    ids=["executemany", "returning"],
)
def test_read_only_statement_is_refused_however_it_writes(engine, sql, rows):
    with engine.connect() as connection, pytest.raises(OperationalError, match="readonly"):
        connection.execute(sa.text(sql).execution_options(dqlite_read_only=True), rows)
