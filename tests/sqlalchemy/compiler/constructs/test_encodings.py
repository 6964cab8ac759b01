"""An operator meets a document, a list, bytes, a time or a UUID only if its meaning is known."""

from __future__ import annotations

from datetime import timedelta

import pytest
import sqlalchemy as sa
from sqlalchemy import func
from sqlalchemy.dialects import postgresql as pg
from sqlalchemy.exc import CompileError


class Settings(sa.TypeDecorator):
    impl, cache_ok = sa.JSON().with_variant(pg.JSONB(), "postgresql"), True


t = sa.Table(
    "t",
    sa.MetaData(),
    sa.Column("doc", sa.JSON),
    sa.Column("settings", Settings),
    sa.Column("tags", pg.ARRAY(sa.Text).with_variant(sa.JSON(), "dqlite")),
    sa.Column("data", sa.LargeBinary),
    sa.Column("at", sa.DateTime),
    sa.Column("key", sa.Uuid),
    sa.Column("name", sa.Text),
)
c = t.c
REFUSED = {
    "merge": (c.settings.op("||")({"a": 1}), "json_set"),
    "merge of columns": (c.settings.op("||")(c.doc), "json_set"),
    "merge of a default": (func.coalesce(c.doc, "{}").op("||")(c.doc), "json_set"),
    "merge into an item": (c.doc.op("->")("a").op("||")({"a": 1}), "json_set"),
    "remove a key": (c.doc.op("-")("a"), "json_remove"),
    "compare an item": (c.doc["n"] > 9, "as_integer"),
    "item of a subquery": (sa.select(c.doc["n"].label("n")).subquery().c.n > 9, "as_integer"),
    "sort a window": (func.rank().over(order_by=c.settings["n"].desc()), "as_integer"),
    "item of a list": (c.tags[1], "json_each"),
    "append to a list": (c.tags + ["a"], "whole value"),  # noqa: RUF005
    "search a list": (c.tags.contains(["a"]), "json_each"),
    "op() on bytes": (c.data.op("||")(b"a"), "concat"),
    "op() on a time": (c.at.op("-")(timedelta(1)), "timedelta"),
    "op() on a UUID": (c.key.op("+")(1), "cast it"),
    "a foreign construct": (pg.array([1]), "json_array"),
    "a foreign type": (sa.cast(c.name, pg.INET), "with_variant"),
}


@pytest.fixture
def filled(connection):
    t.create(connection)
    rows = [{"doc": {"n": n, "s": "x"}, "data": b"a\x00", "name": "n"} for n in (100, 9)]
    connection.execute(t.insert(), rows)
    return connection


@pytest.mark.parametrize(("expression", "remedy"), REFUSED.values(), ids=list(REFUSED))
def test_unknown_operator_is_refused_with_the_remedy(expression, remedy):
    with pytest.raises(CompileError, match=remedy):
        sa.select(expression).compile(dialect=sa.make_url("dqlite://").get_dialect()())


@pytest.mark.parametrize("key", [c.doc["n"], c.settings["n"].desc().nulls_last(), "label"])
def test_sort_by_an_item_names_the_accessor(connection, key):
    with pytest.raises(CompileError, match="as_integer"):
        connection.execute(sa.select(c.doc["n"].label("label")).order_by(key))


def test_accessors_functions_typed_sql_and_own_operators_keep_their_answers(filled):
    number = c.doc["n"].as_integer()
    assert filled.scalars(sa.select(number).order_by(number)).all() == [9, 100]
    for condition in (
        c.doc.op("->>")("n") > 9,
        func.json_extract(c.doc, "$.n") > 9,
        sa.text("doc ->> 'n' > 9"),
        (c.name + c.doc).contains("100"),
    ):
        assert filled.scalars(sa.select(number).where(condition)).all() == [100]


@pytest.mark.parametrize("start", [c.data, func.substr(c.data, 1)])
def test_appended_bytes_stay_bytes(filled, start):
    filled.execute(t.update().values(data=start.concat(b"\xff").concat(c.data)))
    assert filled.scalar(sa.select(c.data)) == b"a\x00\xffa\x00"


def test_programs_for_sqlite_are_not_checked():
    dialect = sa.make_url("sqlite+dqlite://").get_dialect()()
    assert "t.doc - ?" in str(c.doc.op("-")("a").compile(dialect=dialect))
