"""Queries and upserts find the indexes that have constants, each by the values that it is given."""

from __future__ import annotations

from contextlib import closing
from datetime import datetime

import pytest
import sqlalchemy as sa
from sqlalchemy import func
from sqlalchemy.dialects import sqlite
from sqlalchemy.orm import Session, aliased, registry

from sqlalchemy_dqlite import insert
from sqlalchemy_dqlite.execution.steps import index_constants

pytestmark = pytest.mark.versions

ODD = "it's ?, :x \\1 %(guest)s"
ROW = {"n": 1, "state": "held", "code": None, "doc": {"ref": "a", "n": 1, "in": {"on": True}}}
#: Expressions with constants, and their values for `ROW`.
KEYS = {
    "text of a document": (lambda c: c.doc["ref"].as_string(), "a"),
    "number of a document": (lambda c: c.doc["n"].as_integer(), 1),
    "path": (lambda c: c.doc["in", "on"].as_boolean(), True),
    "item of an item": (lambda c: c.doc["in"]["on"].as_boolean(), True),
    "json_extract": (lambda c: func.json_extract(c.doc, "$.ref"), "a"),
    "coalesce": (lambda c: func.coalesce(c.code, ""), ""),
    "quotes": (lambda c: func.coalesce(c.code, ODD), ODD),
    "numbers": (lambda c: func.substr(c.state, -3, 2), "el"),
    "length": (lambda c: func.char_length(c.state + "!"), 5),
    "constant first": (lambda c: 2.5 * (c.n - 3), -5),
    "case": (lambda c: sa.case((c.state == "held", c.n), else_=0), 1),
}


@pytest.fixture(params=["dqlite", "dqlite+aio", "sqlite+dqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def t(connection):
    table = sa.Table(
        "t",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("n", sa.Integer),
        *(sa.Column(name, sa.String) for name in ("state", "code", "guest")),
        sa.Column("doc", sa.JSON),
        sa.Column("flag", sa.Boolean),
    )
    table.create(connection)
    connection.execute(table.insert(), ROW)
    return table


@pytest.fixture
def sent(connection):
    texts = []
    sa.event.listen(connection, "before_cursor_execute", lambda *given: texts.append(given[2]))
    return texts


def mapped(table):
    model = type("Model", (), {})
    registry().map_imperatively(model, table)
    return model


@pytest.mark.parametrize("name", KEYS)
def test_query_and_upsert_use_an_index_on_their_expression(connection, t, plan, name):
    key, value = KEYS[name]
    sa.Index("i", key(t.c), unique=True).create(connection)
    for c in (t.c, t.alias().c, aliased(mapped(t))):
        query = sa.select(c.id).where(c.id.not_in([7, 8]), key(c) == value)
        assert "INDEX i (<expr>=?)" in plan(query)
        assert connection.scalars(query).all() == [1]
    assert "B-TREE" not in plan(sa.select(t.c.id).order_by(key(t.c)))

    upsert = insert(t).on_conflict_do_update([key(t.c)], set_={"guest": "new"})
    for rows in (ROW, [ROW, ROW]):
        connection.execute(upsert, rows)
    assert connection.scalars(sa.select(t.c.guest)).all() == ["new"]


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_index_that_is_reflected_from_sql_is_used(connection, t, plan):
    connection.exec_driver_sql("CREATE INDEX i ON t (COALESCE([code], ''))")
    c = sa.Table("t", sa.MetaData(), autoload_with=connection).c
    assert "INDEX i" in plan(sa.select(c.id).where(func.coalesce(c.code, "") == "a"))


def test_literal_key_uses_the_index_of_the_models(connection, t, plan):
    sa.Index("i", t.c.doc["ref"].as_string()).create(connection)
    key = sa.bindparam("key", "ref", sa.JSON.JSONStrIndexType, literal_execute=True)
    assert "INDEX i" in plan(sa.select(t.c.id).where(t.c.doc[key].as_string() == "a"))


def test_partial_index_is_used_only_for_its_own_list(connection, t, plan):
    sa.Index("i", t.c.n, sqlite_where=t.c.state.in_(["sold", "open"])).create(connection)
    for states in (["sold", "open"], ["held", "open"], ["open", "sold"], ["open", "sold", "held"]):
        query = sa.select(t.c.id).where(t.c.state.in_(states), t.c.n == 1)
        assert ("INDEX i" in plan(query)) == ("held" not in states)
        assert connection.scalars(query).all() == [1] * ("held" in states)


def test_some_values_of_a_list_use_its_index_beside_the_whole_list(connection, t, plan):
    is_listed = t.c.state.in_(["held", "sold", "open"])
    sa.Index("i", t.c.n, sqlite_where=is_listed).create(connection)
    query = sa.select(t.c.id).where(t.c.n == 1, t.c.state == "held", is_listed)
    assert "INDEX i" in plan(query)
    assert connection.scalars(query).all() == [1]


def test_lists_of_any_length_are_not_read_again(connection, t, plan, monkeypatch):
    is_listed = t.c.state.in_(["sold", "held"])
    sa.Index("i", t.c.n, sqlite_where=is_listed).create(connection)
    for length in range(4):
        others = range(7, 7 + length)
        query = sa.select(t.c.id, sa.literal(ODD, literal_execute=True)).where(
            t.c.id.not_in(others),
            sa.tuple_(t.c.id, t.c.n).not_in([(each, each) for each in others]),
            is_listed,
            t.c.n == 1,
        )
        assert "INDEX i" in plan(query)
        assert connection.execute(query).all() == [(1, ODD)]
        monkeypatch.setattr(index_constants, "single_tokens", None)


def test_row_with_the_values_of_a_list_keeps_its_order(connection, t):
    sa.Index("i", t.c.n, sqlite_where=t.c.state.in_(["held", "sold"])).create(connection)
    connection.execute(t.update().values(code="sold"))
    query = sa.select(t.c.id).where(sa.tuple_(t.c.code, t.c.state).in_([("sold", "held")]))
    assert connection.scalars(query).all() == [1]


def test_only_what_finds_or_sorts_rows_gets_constants(connection, t, sent):
    key = func.coalesce(t.c.n, 0)
    sa.Index("i", t.c.state, key).create(connection)
    inner = sa.select(key.label("key")).subquery()
    total = func.sum(key)
    for query in (
        sa.select(total).group_by(t.c.state).having(total > 0).order_by(total),
        sa.select(func.count().filter(key > 0), func.rank().over(order_by=key)),
        sa.select(func.sum(inner.c.key)),
    ):
        connection.execute(query)
        assert ", 0)" not in sent[-1]

    other = t.alias()
    joined = sa.select(key).join_from(other, t, key == other.c.n)
    connection.execute(joined.where(key > 0).group_by(key).order_by(key))
    assert sent[-1].count(", 0)") == 4


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_partial_index_on_a_boolean_column_is_used(connection, t, plan):
    sa.Index("i", t.c.n, dqlite_where=t.c.flag).create(connection)
    connection.execute(t.insert(), [{"n": 1, "flag": flag} for flag in (True, False)])
    for condition in (t.c.flag, t.c.flag == sa.true()):
        query = sa.select(t.c.id).where(condition, t.c.n == 1)
        assert "INDEX i" in plan(query)
        assert connection.scalars(query).all() == [2]
    assert connection.scalars(sa.select(t.c.flag == sa.true())).all() == [None, True, False]


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_date_trunc_with_a_literal_unit_uses_its_index(connection, plan):
    table = sa.Table("calls", sa.MetaData(), sa.Column("at", sa.DateTime))
    sa.Index("i", func.date_trunc("day", table.c.at))
    table.create(connection)
    day = func.date_trunc(sa.literal_column("'day'"), table.c.at)
    assert "INDEX i (<expr>=?)" in plan(sa.select(table).where(day == datetime(2024, 3, 1)))


def test_other_values_get_their_own_rows_and_add_no_statement(connection, t, sent):
    sa.Index("i", t.c.doc["ref"].as_string(), func.coalesce(t.c.code, 1)).create(connection)
    sent.clear()
    for key in ("ref", "other", "ref", *map(str, range(20))):
        query = sa.select(t.c.id).where(t.c.doc[key].as_string() == "a")
        assert connection.scalars(query).all() == [1] * (key == "ref")
    assert len(set(sent)) == 2
    for value in (1, 1.0, "1", 2):
        is_same = func.quote(func.coalesce(t.c.code, value)) == repr(value)
        assert connection.scalars(sa.select(t.c.id).where(is_same)).all() == [1]


def test_parameter_in_order_by_does_not_become_the_number_of_a_column(connection, t):
    sa.Index("i", func.coalesce(t.c.n, 0)).create(connection)
    keys = t.c.n, sa.literal(0)
    assert connection.scalars(sa.select(t.c.id).group_by(*keys).order_by(*keys)).all() == [1]


def test_insert_of_a_list_may_read_a_table_with_such_an_index(connection, t):
    sa.Index("i", func.coalesce(t.c.code, "")).create(connection)
    first = sa.select(func.min(t.c.id)).where(func.coalesce(t.c.code, "") == "").scalar_subquery()
    rows = [{"state": "a"}, {"state": "b"}]
    assert connection.scalars(t.insert().values(n=first).returning(t.c.n), rows).all() == [1, 1]


def test_one_statement_gets_a_limited_number_of_texts(connection, t, sent):
    sa.Index("i", func.coalesce(t.c.code, "0")).create(connection)
    sent.clear()
    for digits in (f"{number:07b}" for number in range(100)):
        keys = [func.coalesce(t.c.code, digit) for digit in digits]
        query = sa.select(t.c.id).where(func.printf("%s" * 7, *keys) == digits)
        assert connection.scalars(query).all() == [1]
    assert len(set(sent)) == 65


def test_update_of_a_list_has_a_constant_only_if_all_rows_do(connection, t, sent):
    sa.Index("i", func.coalesce(t.c.code, "")).create(connection)
    update = t.update().where(func.coalesce(t.c.code, sa.bindparam("empty")) == "")
    for second, guest in (("", "b"), ("x", "a")):
        connection.execute(update, [{"empty": "", "guest": "a"}, {"empty": second, "guest": "b"}])
        assert ("t.code, '')" in sent[-1]) == (second == "")
        assert connection.scalar(sa.select(t.c.guest)) == guest


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("with_orm", [False, True])
@pytest.mark.parametrize(
    "condition",
    [
        lambda c, s: c.state == s,
        lambda c, s: c.state.in_([s, "x"]),
        lambda c, s: c.state == sa.type_coerce(s, sa.String),
        lambda c, s: sa.text("state = :s").bindparams(s=s),
    ],
)
def test_upsert_of_a_list_chooses_its_own_partial_index(
    connection, t, condition, with_orm, returns
):
    target = mapped(t) if with_orm else t
    c = target if with_orm else t.c
    with Session(connection) as session:
        for number, state in enumerate(["held", ODD]):
            where = condition(t.c, state)
            sa.Index(f"i{number}", t.c.n, unique=True, sqlite_where=where).create(connection)
        for guest in ("old", "new"):
            for state in ("held", ODD):
                upsert = insert(target)
                upsert = upsert.on_conflict_do_update(
                    [c.n], condition(c, state), set_={"guest": upsert.excluded.guest}
                )
                rows = [{"n": n, "state": state, "guest": guest} for n in (1, 2)]
                session.execute(upsert.returning(c.id) if returns else upsert, rows)
        assert session.scalars(sa.select(c.guest)).all() == ["new"] * 4


def test_condition_may_serve_as_target_and_as_filter(connection, t):
    where = t.c.state.in_(["held", "sold"])
    sa.Index("i", t.c.n, unique=True, sqlite_where=where).create(connection)
    upsert = insert(t).values(n=1, state="sold")
    upsert = upsert.on_conflict_do_update(["n"], where, set_={"guest": "new"}, where=where)
    connection.execute(upsert)
    assert connection.scalars(sa.select(t.c.guest)).all() == ["new"]
    script = upsert.compile(connection, compile_kwargs={"literal_binds": True})
    assert "ON CONFLICT (n) WHERE state IN ('held', 'sold') DO" in str(script)


def test_rows_that_name_two_indexes_are_refused(connection, t):
    sa.Index("i", t.c.n, unique=True, sqlite_where=t.c.state == "held").create(connection)
    upsert = insert(t).on_conflict_do_nothing(["n"], t.c.state == sa.bindparam("chosen"))
    row = {"n": 1, "state": "held", "chosen": "held"}
    connection.execute(upsert, [row, row])
    with pytest.raises(sa.exc.InvalidRequestError, match="'chosen' chooses the index"):
        connection.execute(upsert, [row, {**row, "chosen": "sold"}])
    assert connection.scalar(sa.select(func.count(t.c.id))) == 1


def test_upsert_finds_an_index_whose_list_has_another_order(connection, t):
    where = t.c.state.in_(["sold", "held"])
    sa.Index("i", t.c.n.desc(), unique=True, sqlite_where=where).create(connection)
    upsert = insert(t).on_conflict_do_nothing(["n"], t.c.state.in_(["held", "sold"]))
    assert connection.execute(upsert, ROW).rowcount == 0


@pytest.mark.parametrize(
    "target",
    [
        lambda c: ([c.doc["ref"].as_string()], None),
        lambda c: ([c.n], c.doc["ref"].as_string() == "a"),
        lambda c: ([sa.cast(c.guest, sa.Date)], None),
    ],
)
def test_upsert_finds_an_index_in_the_words_of_a_file_and_then_its_successor(connection, t, target):
    keys, where = target(t.c)
    index = sa.Index("i", *keys, unique=True, sqlite_where=where)
    upsert = insert(t).on_conflict_do_nothing(keys, where)
    connection.execute(t.update().values(guest="2024-03-01"))
    for dialect in (sqlite.dialect(), connection.dialect):
        with closing(connection.connection.cursor()) as cursor:  # unseen, as by another program
            cursor.execute("DROP INDEX IF EXISTS i")
            cursor.execute(str(sa.schema.CreateIndex(index).compile(dialect=dialect)))
        assert connection.execute(upsert, {**ROW, "guest": "2024-03-01"}).rowcount == 0


def test_upsert_of_a_partial_index_may_load_objects(connection, t):
    model, where = mapped(t), t.c.code.is_(None)
    sa.Index("i", t.c.n, unique=True, sqlite_where=where).create(connection)
    upsert = insert(model).values(n=1).on_conflict_do_update(["n"], where, set_={"guest": "new"})
    with Session(connection) as session:
        found = session.scalar(sa.select(model).from_statement(upsert.returning(model)))
        assert (found.id, found.guest) == (1, "new")
