"""`ilike()` and decimals without our functions: on plain libdqlite, and in a schema."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from decimal import Decimal as D

import pytest
import sqlalchemy as sa
from sqlalchemy import func, select

from dqlite_dbapi import Client
from tests.support.plain import beside_plain

GOODS = sa.Table(
    "goods",
    sa.MetaData(),
    sa.Column("name", sa.String),
    sa.Column("price", sa.Numeric(10, 2), index=True),
    sa.Column("loose", sa.Numeric),
    sa.Column("serial", sa.Numeric(20, 0)),
    sa.Column("n", sa.Integer),
)
c = GOODS.c
ROWS = [
    {"name": "Tea", "price": D("0.10"), "loose": D("0.1"), "serial": 2**53 + 1, "n": 3},
    {"name": "Thé", "price": D("1000000.20"), "loose": D("0.2"), "serial": 1, "n": 5},
]
RISE = GOODS.update().where(c.name.ilike(sa.bindparam("like"))).values(price=c.price * D("4.75"))
QUERIES = [
    select(
        c.price * c.n, c.price - 10**6, -c.price * D("0.195"), c.price % D("0.03"), c.serial + 1
    ),
    select(c.price * 3 / D("0.1"), c.price * 3 // D("0.1"), func.round(c.price * 3, 1)),
    select(func.sum(c.price), func.sum(c.loose), func.avg(c.price), func.sum(c.price.distinct())),
    select(func.sum(c.price * 3).filter(c.price < 1).over(order_by=c.price + 1)),
    select(func.least(c.price, D("1.005")), func.coalesce(c.price * 3, 0), func.abs(c.price)),
    select(sa.case((c.price * 3 == D("0.3"), c.price * 3), else_=0), sa.cast(c.price, sa.Integer)),
    select(sa.cast(c.price * D("4.75"), sa.Numeric(12, 2)), c.price * sa.func.sqrt(4)),
    select(c.price + sa.column("n") / 8, c.price * sa.literal_column("loose")),
    select(c.name).where(c.price.in_([D("0.1"), 5]), c.price.between(D("0.1"), c.price * 1)),
    select(c.name, sa.literal("é")).where(c.name.icontains("TH"), c.name.not_ilike("x%")),
    select(c.name.icontains("東京 €"), c.name.ilike(func.lower(sa.cast("T%", sa.String(9))))),
    select(func.round(c.price * D("4.75"), 2), sa.cast(c.price * 19 / 4, sa.Numeric(12, 2))),
    select(sa.cast(c.price + D("827571.08"), sa.Numeric(20, 10)) + D("0.1")),
]


@pytest.fixture(scope="module")
def mixed():
    with beside_plain(2) as cluster, Client(cluster.addresses) as client:
        yield cluster, client


@pytest.fixture
def members(mixed):
    return mixed[0]


@pytest.fixture
def lead(mixed):
    """Make our member the leader, or the plain one."""
    cluster, client = mixed

    def transfer(kind):
        member = cluster.members[["ours", "plain"].index(kind)]
        if client.leader() != member.address:
            client.transfer(member.id)

    return transfer


def fill(engine):
    with engine.begin() as connection:
        GOODS.create(connection)
        connection.execute(GOODS.insert(), ROWS)


def traced(connection):
    """Return the list to which the driver adds each statement with the table that it sends."""
    sent = []
    executor = connection.connection.driver_connection.executor
    executor.trace = lambda sql: sent.append(sql) if "goods" in sql else None
    return sent


@pytest.mark.slow
@pytest.mark.parametrize("paramstyle", ["qmark", "named"])
def test_plain_leader_gives_the_same_answers_by_one_request(lead, make_engine, paramstyle, caplog):
    answers = []
    for kind in ("ours", "plain"):
        lead(kind)
        engine = make_engine(paramstyle=paramstyle)
        if not answers:
            fill(engine)
        with engine.connect() as connection:
            sent = traced(connection)
            answers.append([connection.execute(query).all() for query in QUERIES])
            assert len(sent) == len(QUERIES)
            connection.execute(RISE, [{"like": "tea"}, {"like": "th%"}])
            connection.execute(GOODS.update().values(serial=c.serial + 1, n=c.n * D("0.5")))
            answers[-1].append(connection.exec_driver_sql("SELECT * FROM goods").all())
            assert any("numeric_" in sql or "unicode_fold" in sql for sql in sent) == (
                kind == "ours"
            )
    assert answers[1] == answers[0]
    assert caplog.text.count("computes Numeric with floats") == 1


@pytest.mark.slow
def test_case_of_ascii_is_right_on_a_plain_leader_and_other_letters_are_refused(lead, db):
    lead("plain")
    fill(db)
    lower, names = func.lower(c.name), select(c.name)
    with db.connect() as connection:
        for condition in (
            lower == "tea",
            lower.in_(["tea"]),
            lower.contains("ea"),
            c.name.like("T_a"),
        ):
            assert connection.scalars(names.where(condition)).all() == ["Tea"]
        assert connection.scalars(select(func.upper(c.name)).where(c.n == 3)).all() == ["TEA"]
        for query in (
            names.where(lower == "émile"),
            names.where(lower.in_(["émile"])),
            names.order_by(lower),
        ):
            with pytest.raises(sa.exc.NotSupportedError, match=r"only A to Z.*ilike=ascii"):
                connection.execute(query)
        with pytest.raises(sa.exc.NotSupportedError, match="no time zones"):
            connection.execute(select(func.timezone("Asia/Tokyo", func.now())))


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(sa.schema, "CreateView"), reason="needs SQLAlchemy 2.1")
def test_view_on_a_plain_leader_is_right_or_refused(lead, db):
    lead("plain")
    fill(db)
    with db.connect() as connection:
        query = select(c.name).where(c.name.ilike("t_A"), func.lower(c.name) == "tea", c.price < 1)
        connection.execute(sa.schema.CreateView(query, "v"))
        assert connection.exec_driver_sql("SELECT * FROM v").all() == [("Tea",)]
        with pytest.raises(sa.exc.NotSupportedError, match="ilike=ascii"):
            connection.execute(sa.schema.CreateView(select(c.name.ilike("É%").label("x")), "w"))


@pytest.mark.slow
def test_search_beyond_ascii_fails_on_a_plain_leader_with_the_remedy(lead, db, make_engine):
    lead("plain")
    fill(db)
    with db.connect() as connection:
        for statement, rows in (
            (select(c.name).where(c.name.ilike("THÉ")), None),
            (select(c.name).where(sa.literal("tea").ilike(c.name)), None),
            (select(c.name).where(c.name.ilike(func.char(201))), None),
            (RISE, [{"like": "tea"}, {"like": "THÉ"}]),
        ):
            with pytest.raises(sa.exc.NotSupportedError, match=r"ASCII.*unicode_fold.*ilike=ascii"):
                connection.execute(statement, rows)
        assert connection.scalar(select(func.min(c.price))) == D("0.10")
    with make_engine("&ilike=ascii").connect() as connection:
        assert connection.scalar(select(c.name).where(c.name.ilike("THé"))) == "Thé"


@pytest.mark.slow
@pytest.mark.parametrize("is_many", [False, True])
def test_connection_follows_the_leader_between_the_two_kinds(lead, db, is_many):
    lead("ours")
    fill(db)
    rise = RISE.values(price=c.price + D("0.1"))
    with db.connect() as connection:
        sent = traced(connection)
        for kind in ("plain", "ours", "plain", "ours"):
            lead(kind)
            for _ in range(2):  # the first one finds the new leader
                sent.clear()
                connection.execute(rise, [{"like": "tea"}] + [{"like": "none"}] * is_many)
                connection.commit()
            assert {"numeric_" in sql for sql in sent} == {kind == "ours"}
        assert connection.scalar(select(c.price).where(c.name.ilike("tea"))) == D("0.90")
        lead("plain")
        connection.scalar(select(c.n))
        lead("ours")
        assert connection.scalar(select(c.n).where(c.name.ilike("THÉ"))) == 5


class TestOurMember:
    @pytest.fixture
    def members(self, single):
        return single

    def test_member_that_announces_no_decimals_still_gets_unicode_fold(self, db):
        fill(db)
        with db.connect() as connection:
            session = connection.connection.driver_connection.executor.session
            session.description = session.description.replace('ric": true', 'ric": false')
            sent = traced(connection)
            assert connection.scalar(select(c.price * 3).where(c.name.ilike("THÉ"))) == D(
                "3000000.6"
            )
            assert ["numeric_" in sql for sql in sent] == [False]

    def test_stored_query_has_our_functions_only_in_a_view(self, db):
        def text(statement):
            return statement.compile(db, compile_kwargs={"literal_binds": True})

        fill(db)
        query = select(c.price * 3, func.sum(c.price).over()).where(c.name.ilike("t_a"))
        update = GOODS.update().values(price=c.price * D("4.75")).where(c.price == D("0.1"))
        with db.begin() as connection, closing(sqlite3.connect(":memory:")) as file:
            connection.exec_driver_sql(f"CREATE VIEW v AS {text(query)}")
            connection.exec_driver_sql(f"-- for a report\n/* */ create view w AS {text(query)}")
            connection.execute(
                sa.DDL(f"CREATE TRIGGER r AFTER INSERT ON goods BEGIN {text(update)}; END")
            )
            assert connection.exec_driver_sql("SELECT * FROM w").all() == [(0.3, 0.1)]
            schema = connection.exec_driver_sql("SELECT sql FROM sqlite_master ORDER BY rowid")
            file.executescript(";".join(schema.scalars()))
            file.execute("INSERT INTO goods (name, price) VALUES ('TEA', 0.1)")
            assert file.execute("SELECT price FROM goods").fetchall() == [(0.48,)]

    def test_copy_of_a_query_is_made_with_our_functions(self, db):
        fill(db)
        query = select(c.name).where(c.name.ilike("THÉ"))
        with db.begin() as connection:
            text = query.compile(db, compile_kwargs={"literal_binds": True})
            connection.exec_driver_sql(f"CREATE TABLE found AS {text}")
            assert connection.exec_driver_sql("SELECT * FROM found").all() == [("Thé",)]


@pytest.mark.slow
def test_table_may_have_the_name_of_a_function(lead, db):
    lead("plain")
    table = sa.Table("numeric_value", sa.MetaData(), sa.Column("x", sa.Numeric(5, 2), index=True))
    with db.begin() as connection:
        table.create(connection)
        connection.exec_driver_sql("CREATE TABLE numeric_sum(x)")
        connection.execute(table.insert().values(x=sa.literal(D("0.1")) * 3))
        assert connection.scalar(table.select()) == D("0.3")
