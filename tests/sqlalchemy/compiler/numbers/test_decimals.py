"""`Numeric` is a decimal: in results, comparisons and assignments, and beside other numbers."""

from __future__ import annotations

import io
from datetime import date, datetime
from decimal import Decimal as D

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import cast, func, orm, select
from sqlalchemy.dialects import postgresql

from sqlalchemy_dqlite import insert


class Money(sa.TypeDecorator):
    impl = sa.Numeric(10, 2)
    cache_ok = True

    def process_result_value(self, value, dialect):
        return value if value is None else str(value.normalize())


T = sa.Table(
    "t",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    sa.Column("price", sa.Numeric(10, 2), index=True),
    sa.Column("paid", sa.DECIMAL(10, 2)),
    sa.Column("own", Money),
    sa.Column("long", sa.Numeric(20, 2)),
    sa.Column("plain", sa.Numeric),
    sa.Column("n", sa.Integer),
    sa.Column("weight", sa.Float),
)
c = T.c
OTHER = T.alias("other")
ROWS = [
    {"id": 1, "price": D("0.30"), "paid": D("0.30"), "own": D("0.30"), "n": 5, "weight": 2.5},
    {"id": 2, "price": D("3.00"), "paid": D("2.50"), "own": D("3.00"), "n": -3, "weight": 0.1},
    {"id": 3, "price": None, "paid": D(0), "own": None, "n": 2250, "weight": None},
]
THIRTY = D("0.30")
SHARE = cast(c.paid * D("0.405"), sa.Numeric(6, 4))
BOOK = sa.union_all(select(c.price.label("x")), select(-c.paid * D("0.5"))).subquery()
ENTRIES = sa.union_all(select((-c.paid).label("x")), select(c.price)).subquery()
SCALES = sa.union_all(*(select(x.label("x")).where(c.id == 2) for x in (c.price, SHARE)))
TOTALS = select(c.id, (c.price * c.n).label("total")).subquery()


def ids(condition):
    return select(c.id).where(condition).order_by(c.id)


def each(*columns):
    return select(*columns).order_by(c.id)


QUERIES = {
    "in": each(c.price.in_([THIRTY, 7]), c.paid.in_([THIRTY, 0]), c.own.in_([3])),
    "in, with NULL": each(c.price.in_([3, None]), c.price.in_([7]), c.paid.in_([None, 0])),
    "in nothing": each(c.price.in_([]), c.paid.in_([]), c.price.not_in([])),
    "not in": ids(c.price.not_in([THIRTY])),
    "in, of an alias": select(OTHER.c.id).where(OTHER.c.price.in_([THIRTY, 0])),
    "in expressions": each(c.price.in_([c.paid, c.paid + D("0.5")])),
    "in a subquery": each(
        c.paid.in_(select(OTHER.c.price)), c.price.in_(select(OTHER.c.paid + D("0.5")))
    ),
    "computed in": ids((c.price * 3).in_([D("0.9")])),
    "is distinct from": each(
        c.price.is_distinct_from(THIRTY),
        c.price.is_not_distinct_from(THIRTY),
        c.price.is_not_distinct_from(c.own),
        (c.price + 0).is_not_distinct_from(c.paid),
    ),
    "between": each(c.price.between(THIRTY, 3), ~c.price.between(c.paid, D("2.999"))),
    "beside an integer": each(c.n - 2 == select(func.max(OTHER.c.price)).scalar_subquery()),
    "extremes": each(func.least(c.price, D("1.005")), func.greatest(c.price * 3, c.paid)),
    "functions": each(func.floor(c.price), func.ceil(c.price), func.nullif(c.price, THIRTY)),
    "a decorator": each(c.own * D("0.195"), c.own, func.coalesce(c.own * c.own, 0)),
    "remainders": each(c.price % D("0.07"), func.mod(c.price, D("0.07")), c.n % D("0.7")),
    "negation": each(-c.price, -(c.price * c.paid)),
    "distinct": select(c.price * 3).where(c.id == 1).distinct(),
    "casts": each(cast(c.paid, sa.Integer), cast(c.price, sa.Float), cast(c.n, sa.Numeric(5, 1))),
    "a ratio": each(c.n / 10 * c.price, c.price * (c.n // 2)),
    "a case of integers": each(sa.case((c.n < 0, c.price), else_=1) * D("1.1")),
    "a union": select(func.sum(BOOK.c.x)),
    "rows of a union": select(ENTRIES.c.x).where(ENTRIES.c.x != 0).order_by(ENTRIES.c.x),
    "a union of two scales": SCALES.order_by("x"),
    "its subquery": select(SCALES.subquery()).order_by("x"),
    "a subquery": select(TOTALS.c.total * 3).where(TOTALS.c.total == D("1.5")),
    "a window": each(func.lag(c.price).over(order_by=c.id), func.sum(c.own).over(order_by=c.id)),
    "named twice": each((square := c.price * c.price), square > 1, square),
}
WRITES = {
    "a product": T.update().values(price=c.paid * D("0.19"), own=c.paid * 0.19),
    "in order": T.update().ordered_values((c.paid, c.paid * D("0.19")), (c.price, D("0.475"))),
    "a literal": T.update().values(price=sa.literal(0.475), paid=sa.literal(D("0.465"))),
    "a float": T.update().values(price=c.weight / 3),
    "a decimal into an integer": T.update().values(n=c.n * D("0.5")),
    "a float into an integer": T.update().values(n=c.n * 0.5),
    "a column into an integer": T.update().values(n=func.coalesce(c.weight, c.n)),
    "a ratio into an integer": T.update().values(n=c.n / 2),
    "an average": T.update().values(n=select(func.avg(OTHER.c.n)).scalar_subquery()),
    "another table": T.update().values(paid=OTHER.c.paid * D("0.19")).where(OTHER.c.id == c.id + 1),
    "several rows": T.insert().values(
        [
            {"id": n, "price": each}
            for n, each in enumerate([0.475, D("0.465"), sa.literal(1.005)], 4)
        ]
    ),
    "a query": T.insert().from_select(
        ["id", "price", "n"], select(c.id + 3, c.paid * D("0.19"), c.n * 1.075)
    ),
    "a query with typed SQL": T.insert().from_select(
        ["id", "paid", "price", "own", "n"],
        select(c.id + 3, sa.text("7 AS x"), c.paid * D("0.19"), sa.literal_column("0"), c.n * 0.5),
    ),
    "a query with a star": T.insert().from_select(
        ["id", "price"], select("*").select_from(select(c.id + 3, c.paid * D("0.19")).subquery())
    ),
    "a union with typed SQL": T.insert().from_select(
        ["id", "n"], select(sa.text("4"), sa.text("1")).union(select(c.id + 4, c.n * D("0.5")))
    ),
}


def fill(connection):
    T.create(connection)
    connection.execute(T.insert(), ROWS)


@pytest.fixture
def drifted(connection):
    """The rows, as arithmetic with floats leaves them."""
    fill(connection)
    connection.exec_driver_sql(
        "UPDATE t SET price = price - 4e-16, paid = paid + 1000.1 - 1000.1, own = own + 0.004"
    )
    return connection


@pytest.mark.programs
@pytest.mark.filterwarnings("ignore:Type object .* does not include operator")
def test_queries_give_the_answers_of_postgresql(drifted, postgres):
    fill(postgres)
    ours, theirs = (
        {name: connection.execute(query).all() for name, query in QUERIES.items()}
        for connection in (drifted, postgres)
    )
    assert ours == theirs


@pytest.mark.programs
def test_writes_store_what_postgresql_stores(connection, postgres):
    def stored(database, statement):
        savepoint = database.begin_nested()
        database.execute(statement)
        rows = database.exec_driver_sql("SELECT price, paid, own, n FROM t ORDER BY id").all()
        savepoint.rollback()
        return [[float(v) if isinstance(v, D) else v for v in row] for row in rows]

    for database in (connection, postgres):
        fill(database)
    for name, statement in WRITES.items():
        assert stored(connection, statement) == stored(postgres, statement), name


@pytest.mark.oldest
def test_cached_statements_take_each_execution_s_values(drifted):
    for given, wanted in ((D("0.475"), 0.48), (D("1.005"), 1.01)):
        upsert = insert(T).values(id=1).on_conflict_do_update(["id"], set_={"paid": given})
        drifted.execute(upsert)
        drifted.execute(T.update().values(price=sa.literal(1)), {"price": given})
        drifted.execute(T.update().values(own=sa.bindparam("own")), {"own": given})
        drifted.execute(T.update().values(long=sa.literal(given)))
        assert (
            drifted.exec_driver_sql("SELECT price, paid, own, long FROM t").first() == (wanted,) * 4
        )
        assert drifted.scalars(ids(c.price.in_([D(str(wanted))]))).all() == [1, 2, 3]


@pytest.mark.oldest
def test_parameter_is_rounded_only_where_it_is_stored(drifted):
    given = sa.bindparam("given", type_=c.price.type)
    update = T.update().values(paid=given).where(c.price < given)
    assert drifted.execute(update, {"given": D("0.304")}).rowcount == 1


@pytest.mark.oldest
def test_sql_default_is_rounded(connection):
    default = sa.literal(D("2.50")) * D("0.19")
    table = sa.Table("t", sa.MetaData(), sa.Column("tax", sa.Numeric(5, 2), default=default))
    table.create(connection)
    connection.execute(table.insert())
    assert connection.exec_driver_sql("SELECT tax FROM t").scalar() == 0.48


@pytest.mark.oldest
@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"price": 10**8}, r"100000000 is too large for t\.price.*greater precision"),
        ({"price": D("99999999.995")}, "too large"),
        ({"price": c.n * 10**6}, "too large"),
        ({"price": D("NaN")}, "cannot hold NaN"),
        ({"long": D("1234567890123456.78")}, r"more digits than t\.long can keep.*round it"),
        ({"plain": D("0.12345678901234567891")}, "more digits"),
        ({"long": c.paid + 1234567890123456}, "more digits"),
        ({"long": func.greatest(c.paid + 1234567890123456, 0)}, "more digits"),
        ({"long": select(func.max(OTHER.c.paid + 10**17)).scalar_subquery()}, "more digits"),
        (
            {
                "long": select(
                    select((OTHER.c.paid + 10**17).label("x")).subquery()
                ).scalar_subquery()
            },
            "more digits",
        ),
        ({"n": c.paid * 10**18 * 10}, "too large|more digits"),
    ],
)
def test_value_that_cannot_be_kept_is_refused(drifted, values, message):
    with pytest.raises(sa.exc.DataError, match=message):
        drifted.execute(T.update().values(values))


@pytest.mark.oldest
def test_long_result_of_a_query_is_rounded_or_refused(drifted):
    def copy(value):
        rows = select(c.id + 3, value.label("x")).where(c.id == 2).order_by("x")
        drifted.execute(T.insert().from_select(["id", "long"], rows))

    with pytest.raises(sa.exc.DataError, match="more digits"):
        copy(c.paid + 10**17)
    copy(c.price + D("1234567890120.454999"))  # the nearest float ends with 455
    assert drifted.scalar(select(c.long).where(c.id == 5)) == D("1234567890123.45")


@pytest.mark.oldest
def test_column_without_a_scale_takes_floats_and_quotients(drifted):
    product = c.price * sa.literal(1 / 9, sa.Float)
    for value in (1 / 3, c.price / 9, product, sa.bindparam("x", 1 / 3)):
        drifted.execute(T.update().values(plain=value))
        assert drifted.scalar(select(c.plain).where(c.id == 2)) == D("0.3333333333")


@pytest.mark.oldest
def test_long_result_has_all_its_digits_and_sorts_as_a_number(drifted):
    product = c.paid * D("1234567890.123456789012")
    assert drifted.scalar(select(product).where(c.id == 2)) == D("3086419725.30864197253")
    named = select(c.id, sa.case((c.id == 1, product), else_=10**10 * c.id).label("x"))
    for key in ("x", sa.text("2"), sa.column("x")):
        assert drifted.scalars(named.order_by(key)).all() == [1, 2, 3]


@pytest.mark.oldest
def test_copy_of_a_long_result_is_a_number(drifted):
    query = select((c.paid * D("1234567890.123456789012")).label("x")).where(c.id == 2)
    text = query.compile(drifted, compile_kwargs={"literal_binds": True})
    drifted.exec_driver_sql(f"CREATE TABLE copy AS {text}")
    assert drifted.exec_driver_sql("SELECT x FROM copy").scalar() == 3086419725.30864197253


@pytest.mark.oldest
def test_upsert_of_many_rows_rounds_each_value(drifted):
    rows = insert(T).values(price=sa.bindparam("given"))
    upsert = rows.on_conflict_do_update(["id"], set_={"price": c.price + rows.excluded.price})
    given = [{"id": n, "given": D("0.475"), "paid": D("0.465")} for n in (1, 4, 5)]
    found = drifted.execute(upsert.returning(c.id, c.price * 3, c.paid * 3), given)
    new = D("1.44"), D("1.41")
    assert sorted(found) == [(1, D("2.34"), D("0.90")), (4, *new), (5, *new)]


@pytest.mark.oldest
def test_orm_rounds_the_columns_of_a_parent_table(connection):
    class Base(orm.DeclarativeBase):
        pass

    class Parent(Base):
        __tablename__ = "parent"
        id = sa.Column(sa.Numeric(5, 1), primary_key=True)
        amount = sa.Column("net (%)", sa.Numeric(10, 2))

    class Child(Parent):
        __tablename__ = "child"
        id = sa.Column(sa.ForeignKey("parent.id"), primary_key=True)
        tax = sa.Column(sa.Numeric(10, 1))

    Base.metadata.create_all(connection)
    keys = D("0.1"), D("0.2")
    with orm.Session(connection) as session:
        session.execute(sa.insert(Child), [{"id": n, "amount": 0.475, "tax": 0.25} for n in keys])
        session.execute(sa.update(Child), [{"id": keys[0], "amount": D("0.465"), "tax": 0.15}])
        session.get(Child, keys[1]).tax = Child.tax * D("0.5")
        session.flush()
    rows = connection.exec_driver_sql("SELECT * FROM parent JOIN child USING (id) ORDER BY id")
    assert rows.all() == [(0.1, 0.47, 0.2), (0.2, 0.48, 0.2)]


@pytest.mark.oldest
def test_days_times_a_rate_are_exact(drifted):
    days = sa.literal(date(2027, 3, 4)) - sa.literal(date(2027, 3, 1))
    assert drifted.scalars(ids(days * c.price == D("0.90"))).all() == [1]
    began, ended = (sa.literal(datetime(2027, 3, 1, 0, 0, 0, n)) for n in (0, 700000))
    drifted.execute(T.update().values(n=sa.extract("epoch", ended - began)))
    assert drifted.scalar(select(c.n)) == 1


@pytest.mark.oldest
def test_orm_stores_and_compares_exactly(drifted):
    class Item:
        pass

    registry = orm.registry()
    registry.map_imperatively(Item, T)
    with orm.Session(drifted) as session:
        session.add(item := Item())
        item.id, item.price = 4, D("0.475")
        session.flush()
        item.paid = Item.price * D("0.19")
        session.execute(sa.update(Item), [{"id": 1, "own": D("0.465")}])
        session.execute(sa.update(Item).where(Item.id == 2).values(own=Item.paid * D("0.19")))
        alias = orm.aliased(Item)
        assert session.scalars(select(alias.id).where(alias.price.in_([THIRTY]))).all() == [1]
        assert session.scalar(select(func.sum(alias.price * alias.paid))) == D("7.6332")
    registry.dispose()
    rows = drifted.exec_driver_sql("SELECT iif(id = 4, paid, own) FROM t ORDER BY id")
    assert rows.scalars().all() == [0.47, 0.48, None, 0.09]


@pytest.mark.oldest
@pytest.mark.parametrize(
    "condition",
    [c.price == 3, c.price > D(2), c.price.between(1, 2), c.price.in_([1, 2])],
)
def test_comparison_searches_its_index(drifted, plan, condition):
    found = plan(select(c.n).where(condition))
    assert "SEARCH t USING INDEX ix_t_price" in found
    assert "SCAN stored" not in found


@pytest.mark.oldest
def test_index_is_searched_on_either_side_and_only_where_it_begins(connection, plan):
    table = T.to_metadata(sa.MetaData())
    sa.Index("product", table.c.paid * table.c.n)
    table.create(connection)
    other = table.alias("other")
    cheaper = select(func.count()).where(other.c.paid > table.c.price).correlate(other)
    found = plan(select(cheaper.scalar_subquery()).select_from(other))
    assert "SEARCH t USING COVERING INDEX ix_t_price" in found
    assert "stored" not in plan(select(table.c.id).where(table.c.paid.in_([1, 2])))


@pytest.mark.parametrize("price", [THIRTY, D("0.301"), 3, D(4), None])
def test_equal_amount_leaves_the_next_column_of_its_index_usable(connection, plan, price):
    table = T.to_metadata(sa.MetaData())
    sa.Index("pair", table.c.paid, table.c.n)
    table.create(connection)
    connection.exec_driver_sql(
        "INSERT INTO t (id, paid, n) VALUES (1, 0.3, 2), (2, 0.1 + 0.2, 1), (3, 3, 1), (4, NULL, 1)"
    )
    # By `T`, which has no such index, the comparison is a range.
    listed, ranged = (
        one.c.paid == sa.bindparam("price", price, one.c.paid.type) for one in (table, T)
    )
    for wrap in (lambda condition: condition, lambda condition: condition.is_(None)):
        found = connection.scalars(select(table.c.id).where(wrap(listed)).order_by(table.c.id))
        assert found.all() == connection.scalars(ids(wrap(ranged))).all()
    assert "(paid=? AND n>?)" in plan(select(table.c.id).where(listed, table.c.n > 1))


@pytest.mark.parametrize("is_two", [lambda paid: paid == 2, lambda paid: paid.in_([2])])
def test_an_index_changes_no_answer_about_an_amount_that_is_being_written(connection, is_two):
    table = T.to_metadata(sa.MetaData())
    sa.Index("pair", table.c.paid, table.c.n)
    table.create(connection)
    rows = insert(table).values([{"id": 1, "paid": 1}, {"id": 2, "paid": 2}])
    assert connection.scalars(rows.returning(is_two(table.c.paid))).all() == [False, True]
    connection.execute(table.update().values(paid=1))
    change = {"n": sa.case((is_two(rows.excluded.paid), 1), else_=0)}
    upsert = rows.on_conflict_do_update(["id"], set_=change)
    assert connection.scalars(upsert.returning(table.c.n)).all() == [0, 1]
    update = table.update().values(paid=table.c.id).returning(is_two(table.c.paid))
    assert sorted(connection.scalars(update)) == [False, True]


def test_a_partial_index_does_not_list_amounts(connection, plan):
    table = T.to_metadata(sa.MetaData())
    sa.Index("some", table.c.paid, table.c.n, sqlite_where=table.c.n > 1)
    table.create(connection)
    for condition in (table.c.paid == 2, table.c.paid.in_([2])):
        assert "stored" not in plan(select(table.c.id).where(condition))


@pytest.mark.oldest
def test_upgrade_step_cleans_a_column_with_many_places(connection):
    table = sa.Table("t", sa.MetaData(), balance := sa.Column("balance", sa.Numeric(38, 18)))
    table.create(connection)
    connection.exec_driver_sql("INSERT INTO t VALUES (0.1 + 0.2)")
    deposit = table.update().values(balance=balance + 100)
    with pytest.raises(sa.exc.DataError, match="round it"):
        connection.execute(deposit)
    connection.execute(table.update().values(balance=func.round(balance, 8)))
    connection.execute(table.insert(), {"balance": 0.1 + 0.2})
    assert connection.scalars(deposit.returning(balance)).all() == [D("100.3")] * 2


@pytest.mark.oldest
def test_indexed_sum_and_partial_index_are_searched(connection, plan):
    table = T.to_metadata(sa.MetaData())
    total = table.c.price + table.c.paid
    sa.Index("by_total", total)
    sa.Index("open", table.c.n, sqlite_where=table.c.paid > sa.literal_column("0"))
    table.create(connection)
    connection.execute(table.insert(), {"id": 1, "price": D("0.10"), "paid": D("0.20")})
    assert connection.scalars(select(table.c.id).where(total == THIRTY)).all() == [1]
    assert "by_total" in plan(select(table.c.id).where(total == THIRTY))
    assert "open" in plan(
        select(table.c.id).where(table.c.n == 1, table.c.paid > sa.literal_column("0"))
    )


@pytest.mark.oldest
def test_types_keep_their_declared_names_and_own_conversions(connection):
    class Cents(sa.Numeric):
        def bind_processor(self, dialect):
            return lambda value: int(value * 100)

    class Chosen(sa.TypeDecorator):
        impl, cache_ok = postgresql.MONEY, True

        def load_dialect_impl(self, dialect):
            return dialect.type_descriptor(sa.DECIMAL(5, 2))

    table = sa.Table("t", sa.MetaData(), sa.Column("a", Cents(3, 2)), sa.Column("b", Chosen))
    table.create(connection)
    connection.execute(table.insert(), {"a": D("12.34"), "b": D("0.475")})
    assert connection.exec_driver_sql("SELECT a, b FROM t").one() == (1234, 0.48)
    assert "DECIMAL(5, 2)" in connection.exec_driver_sql("SELECT sql FROM sqlite_master").scalar()


@pytest.mark.oldest
def test_script_has_rounded_values_and_the_functions_for_a_view(db):
    output = io.StringIO()
    options = {"as_sql": True, "output_buffer": output, "literal_binds": True}
    op = Operations(MigrationContext.configure(dialect=db.dialect, opts=options))
    op.bulk_insert(T, [{"id": 1, "price": D("0.475")}])
    op.execute(T.update().values(paid=0.465))
    query = select(c.price * 2).compile(db, compile_kwargs={"literal_binds": True})
    op.execute(f"CREATE VIEW v AS {query}")
    script = output.getvalue()
    assert "VALUES (1, 0.48)" in script
    assert "paid=0.47" in script
    assert script.count("numeric_") == script.count("dqlite_view_numeric_") > 0


@pytest.mark.oldest
@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_scheme_for_sqlite_keeps_its_floats(connection):
    fill(connection)
    connection.execute(T.update().values(price=D("0.475"), paid=c.paid - D("0.1"), n=c.n * 0.5))
    assert connection.exec_driver_sql("SELECT price, paid, n FROM t").first() == (
        0.475,
        0.3 - 0.1,
        2.5,
    )
