"""An aware time keeps its instant, and a stored time its meaning."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from sqlalchemy_dqlite import insert
from sqlalchemy_dqlite.execution.steps import stored_tables
from tests.support.other_program import run_elsewhere

pytestmark = pytest.mark.oldest

TOKYO = timezone(timedelta(hours=9))
NOON = datetime(2027, 3, 1, 12, tzinfo=TOKYO)
IN_UTC = NOON.astimezone(UTC)
UTC_DIGITS, LOCAL_DIGITS = "2027-03-01 03:00:00.000000", "2027-03-01 12:00:00.000000"
HOUR = timedelta(hours=1)

metadata = sa.MetaData()
new, old = (
    sa.Table(
        name,
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("at", sa.DateTime(timezone=True)),
        sa.Column("plain", sa.DateTime),
        sa.Column("note", sa.String),
    )
    for name in ("new", "old")
)
OLD = "CREATE TABLE old (id INTEGER PRIMARY KEY, at DATETIME, plain DATETIME, note VARCHAR)"


@pytest.fixture
def connect(make_engine):
    """Makes a connection with some options. `old` lacks the mark, and has one row."""
    with make_engine().begin() as connection:
        connection.exec_driver_sql(OLD)
        connection.exec_driver_sql("INSERT INTO old (at) VALUES (?)", (LOCAL_DIGITS,))
        new.create(connection)
    opened = []

    def make(suffix="", **options):
        opened.append(make_engine(suffix, isolation_level="AUTOCOMMIT", **options).connect())
        return opened[-1]

    yield make
    for each in opened:
        each.close()


@pytest.fixture
def connection(connect):
    return connect()


def stored(connection, column="at", table="new"):
    return connection.scalars(sa.text(f"SELECT {column} FROM {table} ORDER BY id")).all()


WRITES = {
    "one": lambda c, t: c.execute(t.insert(), {"at": NOON}),
    "many": lambda c, t: c.execute(t.insert(), [{"at": IN_UTC}, {"at": NOON}]),
    "returning": lambda c, t: c.execute(t.insert().returning(t.c.id), [{"at": NOON}] * 2),
    "values": lambda c, t: c.execute(t.insert().values([{"at": NOON}, {"at": NOON}])),
    "upsert": lambda c, t: c.execute(insert(t).values(at=NOON).on_conflict_do_nothing()),
    "text": lambda c, t: c.execute(sa.text(f"INSERT INTO {t} (at) VALUES (:at)"), {"at": NOON}),
    "no list": lambda c, t: c.exec_driver_sql(f"INSERT INTO {t} VALUES (50, ?, NULL, 0)", (NOON,)),
    "by name": lambda c, t: c.exec_driver_sql(f"INSERT INTO {t} (at) VALUES (:a)", {"a": NOON}),
    "untyped": lambda c, t: c.execute(sa.table(t.name, sa.column("at")).insert(), {"at": NOON}),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_stores_utc_or_is_refused_for_an_unknown_zone(connection, write):
    write(connection, new)
    assert set(stored(connection)) == {UTC_DIGITS}
    with pytest.raises(sa.exc.DataError, match=r"(?s)zone of old\.at.*timezone=utc"):
        write(connection, old)
    assert stored(connection, table="old") == [LOCAL_DIGITS]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_the_option_says_that_old_times_are_utc(connect, write):
    connection = connect("&timezone=utc")
    write(connection, old)
    assert set(stored(connection, table="old")[1:]) == {UTC_DIGITS}
    assert connection.scalar(sa.select(old.c.at).where(old.c.id > 1)) == NOON


def test_local_times_stay_with_the_option_but_never_enter_a_marked_column(connect):
    connection = connect("&timezone=naive")
    for table in (new, old):
        connection.execute(table.insert(), {"at": NOON})
    assert stored(connection) == [UTC_DIGITS]
    assert stored(connection, table="old") == [LOCAL_DIGITS] * 2
    assert connection.scalar(sa.select(new.c.at)) == IN_UTC.replace(tzinfo=None)


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_code_for_sqlite_drops_offsets_as_on_a_file(connection, caplog):
    connection.execute(new.insert(), {"at": NOON})
    assert connection.scalar(sa.select(new.c.at)) == NOON.replace(tzinfo=None)
    assert not caplog.messages


@pytest.mark.parametrize(
    "condition",
    [
        lambda t: t.c.at == NOON,
        lambda t: t.c.at.in_([NOON, NOON + HOUR]) & t.c.id.in_([1, 2]),
        lambda t: t.c.plain.between(NOON - HOUR, NOON + HOUR),
        lambda t: sa.tuple_(t.c.at, t.c.id).in_([(NOON, 1)]),
        lambda t: NOON - t.c.at < HOUR,
        lambda t: sa.text("at = :at").bindparams(at=NOON),
    ],
)
def test_conditions_compare_instants(connection, condition):
    connection.execute(new.insert(), {"at": IN_UTC, "plain": IN_UTC})
    assert connection.scalars(sa.select(new.c.id).where(condition(new))).all() == [1]
    with pytest.raises(sa.exc.DataError, match="unknown"):
        connection.execute(sa.select(old.c.id).where(condition(old)))


def test_utc_and_naive_values_need_no_option_but_london_does_in_winter_too(connection):
    values = [IN_UTC, IN_UTC.astimezone(ZoneInfo("UTC")), IN_UTC.replace(tzinfo=None)]
    connection.execute(old.insert(), [{"at": each} for each in values])
    assert stored(connection, table="old")[1:] == [UTC_DIGITS] * 3
    with pytest.raises(sa.exc.DataError):
        connection.execute(old.insert(), {"at": NOON.astimezone(ZoneInfo("Europe/London"))})


@pytest.mark.parametrize("option", ["", "&timezone=utc"])
def test_plain_sql_that_stores_offsets_goes_on(connect, option):
    first = connect()
    first.exec_driver_sql("CREATE TABLE log (id INTEGER PRIMARY KEY, at TIMESTAMP)")
    for connection in (first, connect(option)):
        connection.execute(sa.text("INSERT INTO log (at) VALUES (:at)"), {"at": NOON})
    found = connection.scalars(sa.text("SELECT at FROM log WHERE at = :at"), {"at": NOON}).all()
    assert list(map(str, found)) == [str(NOON)] * 2


@pytest.mark.parametrize(
    ("condition", "count"),
    [
        *((each, 2) for each in ("at >= :at", ":at <= at", "at <= :at", "at BETWEEN :at AND :at")),
        *((each, 0) for each in ("at < :at", ":at > log.at", "at > :at")),
        ("at = :at AND id = 1", 1),
    ],
)
def test_plain_sql_finds_a_time_that_the_clock_wrote(connection, condition, count):
    at = sa.Column("at", sa.DateTime(timezone=True), server_default=sa.func.now())
    log = sa.Table("log", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), at)
    log.create(connection)
    now = connection.scalar(log.insert().returning(at))
    connection.execute(log.insert(), {"at": now})
    query = sa.text(f"SELECT count(*) FROM log WHERE {condition}")
    assert connection.scalar(query, {"at": now.astimezone(TOKYO)}) == count


def test_only_the_column_of_a_condition_has_to_be_marked(connection):
    connection.execute(new.insert(), {"at": NOON})
    both = sa.select(new, old).join(old, old.c.id == new.c.id).order_by(old.c.at)
    assert connection.execute(both.where(new.c.at == NOON)).one().at == NOON
    with pytest.raises(sa.exc.DataError, match=r"zone of old\.at is"):
        connection.execute(both.where(new.c.at == NOON, old.c.at < NOON))


def test_a_text_with_other_labels_gives_no_old_time_a_zone(connection):
    connection.execute(new.insert(), {"at": NOON})
    query = sa.text("SELECT old.at a, new.at b FROM old, new").columns(old.c.at, new.c.at)
    assert connection.scalar(query) == NOON.replace(tzinfo=None)


def test_a_mark_that_was_rolled_back_is_forgotten(connect, make_engine):
    with make_engine().connect() as connection:
        old.drop(connection)
        old.create(connection)
        assert connection.scalar(sa.select(old.c.at)) is None
        connection.rollback()
        assert connection.scalar(sa.select(old.c.at)) == NOON.replace(tzinfo=None)


def test_a_time_for_a_column_of_text_keeps_its_offset(connection):
    connection.execute(new.insert(), {"at": NOON, "note": NOON})
    connection.execute(sa.text("INSERT INTO new (note) VALUES (:at)"), {"at": NOON})
    assert stored(connection, "note") == [str(NOON)] * 2


def test_a_decimal_for_a_column_of_text_keeps_its_places(connection):
    connection.execute(new.insert(), [{"note": Decimal("5")}, {"note": Decimal("19.90")}])
    assert stored(connection, "note") == ["5", "19.90"]


def test_a_time_beside_no_time_column_is_utc(connection):
    days = sa.Table("days", sa.MetaData(), sa.Column("day", sa.Date))
    days.create(connection)
    connection.execute(days.insert(), {"day": date(2027, 3, 1)})
    assert connection.scalar(sa.select(days.c.day > NOON - 4 * HOUR)) is True
    assert connection.scalar(sa.select(sa.literal(NOON))) == NOON


def test_a_model_may_keep_old_times_in_a_column_of_text(connection):
    table = sa.table("old", sa.column("note", sa.DateTime(timezone=True)))
    with pytest.raises(sa.exc.DataError, match=r"old\.note"):
        connection.execute(table.insert(), {"note": NOON})


READS = {
    "column": lambda t: sa.select(t.c.at),
    "aggregate": lambda t: sa.select(sa.func.max(t.c.at)),
    "sum": lambda t: sa.select(t.c.at + timedelta(0)),
    "beside naive": lambda t: sa.select(sa.func.coalesce(t.c.plain, t.c.at)),
    "alias": lambda t: sa.select(t.alias().c.at),
    "subquery": lambda t: sa.select(sa.select(sa.func.min(t.c.at).label("a")).subquery()),
    "scalar": lambda t: sa.select(sa.select(t.c.at).scalar_subquery()),
    "union": lambda t: sa.select(new.c.at).where(sa.false()).union(sa.select(t.c.at)),
    "text": lambda t: sa.text(f"SELECT * FROM {t}").columns(at=t.c.at.type).subquery().select(),
    "positional": lambda t: sa.text(f"SELECT at AS x FROM {t}").columns(t.c.at),
    "view": lambda t: sa.table(f"{t}_view", sa.column("at", t.c.at.type)).select(),
    "returning": lambda t: t.update().values(note="").returning(t.c.at),
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_only_a_marked_column_is_read_as_aware(connection, read):
    connection.execute(new.insert(), {"at": NOON})
    for table in (new, old):
        connection.exec_driver_sql(f"CREATE VIEW {table}_view AS SELECT * FROM {table}")
    for _ in range(2):  # the second time from the cache
        assert connection.scalar(read(new)).isoformat() == IN_UTC.isoformat()
        assert connection.scalar(read(old)) == NOON.replace(tzinfo=None)


def test_each_column_of_a_join_decides_for_itself(connection):
    class Base(orm.DeclarativeBase):
        pass

    New, Old = (type(t.name, (Base,), {"__table__": t}) for t in (new, old))
    connection.execute(new.insert(), {"at": NOON, "plain": NOON})
    with orm.Session(connection) as session:
        first, second = session.execute(sa.select(New, Old).join(Old, Old.id == New.id)).one()
        assert (first.at, first.plain) == (NOON, IN_UTC.replace(tzinfo=None))
        assert second.at == NOON.replace(tzinfo=None)


def test_an_engine_follows_its_own_ddl(connection):
    assert connection.scalar(sa.select(old.c.at)).tzinfo is None
    old.drop(connection)
    old.create(connection)
    connection.execute(old.insert(), {"at": NOON})
    assert connection.scalar(sa.select(old.c.at)) == NOON


def test_a_table_that_another_program_creates_later_is_looked_up(connect):
    connection, other = connect(), connect()
    other.exec_driver_sql("DROP TABLE old")
    with pytest.raises(sa.exc.OperationalError, match="no such table"):
        connection.execute(sa.select(old.c.at))
    other.exec_driver_sql(OLD)
    other.execute(old.insert(), {"at": IN_UTC})
    assert connection.scalar(sa.select(old.c.at)).tzinfo is None


def test_a_column_that_another_program_adds_is_noticed(connect, single, database):
    connection = connect()
    connection.execute(new.insert(), {"at": NOON})
    connection.execute(new.select())
    add = "ALTER TABLE new ADD due /* UTC */ /* uniform */ DATETIME"
    run_elsewhere(single.addresses, database, add)
    connection.execute(sa.text("UPDATE new SET due = :at"), {"at": NOON})
    assert stored(connection, "due") == [UTC_DIGITS]


def test_an_engine_asks_once_for_each_statement(connection, monkeypatch):
    asked, read = [], stored_tables.read_rows
    monkeypatch.setattr(stored_tables, "read_rows", lambda *a: asked.append(a) or read(*a))
    connection.execute(new.insert(), {"at": IN_UTC})
    connection.execute(sa.select(new.c.plain))
    assert not asked
    counts = []
    for _ in range(2):
        for write in WRITES.values():
            write(connection, new)
        connection.execute(new.select())
        connection.execute(new.delete())
        counts.append(len(asked))
    assert counts[0] == counts[1] <= len(WRITES)


def test_a_time_of_day_with_an_offset_is_refused(connection):
    with pytest.raises(sa.exc.DataError, match=r"offset of 12:00:00\+09:00"):
        connection.execute(sa.select(sa.literal(NOON.timetz(), sa.Time(timezone=True))))


def test_native_datetime_and_named_parameters_store_utc_too(connect):
    table = sa.table("new", sa.column("at", sa.TIMESTAMP(timezone=True)))
    connection = connect(native_datetime=True, paramstyle="named")
    connection.execute(table.insert(), {"at": NOON})
    connection.execute(new.insert(), {"at": NOON})
    assert stored(connection) == [UTC_DIGITS] * 2
