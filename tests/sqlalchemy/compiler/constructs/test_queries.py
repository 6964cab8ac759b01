"""Parts of queries for which SQLite has another syntax, or none."""

from __future__ import annotations

from datetime import date

import pytest
import sqlalchemy as sa
from sqlalchemy import func
from sqlalchemy.dialects import postgresql

from sqlalchemy_dqlite import insert
from tests.support.sample_table import SAMPLE

pytestmark = pytest.mark.oldest

c = SAMPLE.c
IDS = sa.select(c.id).order_by(c.id)
LAST = sa.select(c.id).order_by(c.id.desc()).limit(1)
ITEMS = func.json_each(c.doc)


def given(name="given"):
    columns = sa.column("id", sa.Integer), sa.column("order", sa.Date)
    return sa.values(*columns, name=name).data([(1, date(2000, 1, 1)), (3, None)])


def test_values_have_names_and_types(sample):
    rows = given()
    sample.execute(SAMPLE.update().where(c.id == rows.c.id).values(day=rows.c.order))
    query = sa.select(c.day, rows.c.order).join(rows, c.id == rows.c.id).order_by(c.id)
    assert sample.execute(query).all() == [(date(2000, 1, 1),) * 2, (None, None)]


def test_fetch_is_a_limit(sample):
    assert sample.scalars(IDS.fetch(2)).all() == [1, 2]
    assert sample.scalars(IDS.offset(1).fetch(2)).all() == [2, 3]
    assert sample.scalars(IDS.fetch(1).with_for_update(skip_locked=True)).all() == [1]


def test_parts_of_a_union_may_have_limits_and_parts(sample):
    both = sa.union(IDS.limit(2), LAST)
    assert sample.scalars(both.order_by("id")).all() == [1, 2, 4]
    assert sample.scalars(sa.except_(both, sa.intersect(IDS, LAST)).order_by("id")).all() == [1, 2]


def test_upsert_takes_a_select_without_where(sample):
    copy = insert(SAMPLE).from_select(["id"], sa.select(c.id + 1)).on_conflict_do_nothing()
    sample.execute(copy)
    both = sa.union(sa.select(c.id), sa.select(c.id + 1))
    sample.execute(insert(SAMPLE).from_select(["id"], both).on_conflict_do_nothing())
    assert sample.scalars(IDS).all() == [1, 2, 3, 4, 5, 6]


def test_function_as_a_column_is_accepted(connection):
    query = sa.select(func.json_each("[1, 2]").column_valued("value"))
    assert connection.scalars(query).all() == [1, 2]


LACKING = {
    "LATERAL": sa.select(IDS.lateral()),
    "LATERAL:": sa.select(given().lateral("rows")),
    "TABLESAMPLE": sa.select(SAMPLE.tablesample(10)),
    "ANY": IDS.where(c.id == sa.any_(LAST.scalar_subquery())),
    "ALL": IDS.where(c.id > sa.all_(LAST.scalar_subquery())),
    "ROLLUP": IDS.group_by(func.rollup(c.id)),
    "CUBE": IDS.group_by(func.cube(c.id)),
    "GROUPING SETS": IDS.group_by(func.grouping_sets(c.id)),
    "WITHIN GROUP": sa.select(func.percentile_cont(0.5).within_group(c.n)),
    "BETWEEN SYMMETRIC": IDS.where(c.n.between(2, 1, symmetric=True)),
    "INTERSECT ALL": sa.intersect_all(IDS, IDS),
    "EXCEPT ALL": sa.except_all(IDS, IDS),
    "FETCH ... WITH TIES": IDS.fetch(1, with_ties=True),
    "FETCH ... PERCENT": IDS.fetch(1, percent=True),
    "INSERT, UPDATE or DELETE in a CTE": sa.select(SAMPLE.delete().returning(c.id).cte()),
    "DELETE with several": SAMPLE.delete().where(c.id == SAMPLE.alias().c.n),
    "WITH ORDINALITY": sa.select(ITEMS.table_valued("value", with_ordinality="n")),
    "column list": sa.select(ITEMS.table_valued("value").render_derived()),
    "function that returns a row": sa.select(ITEMS.scalar_table_valued("key")),
    "DISTINCT ON": (  # SQLAlchemy 2.1 has a new form
        IDS.ext(postgresql.distinct_on(c.n)) if hasattr(IDS, "ext") else IDS.distinct(c.n)
    ),
    "DISTINCT of a tuple": sa.select(func.count(sa.tuple_(c.id, c.n).distinct())),
    "sequences": sa.select(sa.Sequence("numbers").next_value()),
    "operator @>": IDS.where(c.doc.op("@>")("{}")),
    r"operator ~\*": IDS.where(c.word.op("~*")("a")),
}


@pytest.mark.parametrize("construct", LACKING)
def test_what_sqlite_lacks_is_refused_with_a_remedy(connection, construct):
    with pytest.raises(sa.exc.CompileError, match=f"SQLite has no {construct}.* [a-z]+ "):
        connection.execute(LACKING[construct])


@pytest.mark.parametrize("form", ["alias in the subquery", "alias as the target", "run late"])
def test_subquery_of_an_update_sees_the_rows_from_before_it(connection, form):
    songs = sa.Table(
        "songs", sa.MetaData(), sa.Column("id", sa.Integer), sa.Column("n", sa.Integer)
    )
    songs.create(connection)
    connection.execute(songs.insert(), [{"id": n, "n": n} for n in (1, 2, 3)])
    target, read = (songs.alias(), songs) if "target" in form else (songs, songs.alias())
    count = sa.select(sa.func.count()).select_from(read)
    place = count.where(read.c.n <= target.c.n).scalar_subquery()
    if form == "run late":
        place = sa.case((target.c.n < 3, target.c.n), else_=count.where(read.c.n < 9).label("c"))
    assert connection.execute(sa.update(target).values(n=place * 10)).rowcount == 3
    assert connection.scalars(sa.select(songs.c.n).order_by("id")).all() == [10, 20, 30]
