"""LIKE, `lower()` and `upper()` find what they find on PostgreSQL, and no index changes that."""

from __future__ import annotations

import random

import pytest
import sqlalchemy as sa
from sqlalchemy import func

NAMES = ["Bob", "bob", "Émile", "émile", "EMILE", "Иван", "иван", "José", "JOSÉ", "Zoë", "", None]
PATHS = ["reports/a", "Reports/b", "a_b", "a-b", "a*[b]?", "a\\b", "50%"]


def filled(connection, texts, name="t", type_=sa.Text, index=None):
    t = sa.Table(name, sa.MetaData(), sa.Column("id", sa.Integer), sa.Column("s", type_))
    if index:
        index(t.c.s)
    t.create(connection)
    connection.execute(t.insert(), [{"id": at, "s": each} for at, each in enumerate(texts)])
    return t


def found(connection, t, condition, **values):
    return connection.scalars(sa.select(t.c.s).where(condition).order_by(t.c.id), values).all()


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("reports/%", ["reports/a"]),
        (r"a\_b", ["a_b"]),
        ("a_b", ["a_b", "a-b", "a\\b"]),
        ("a*[b]?", ["a*[b]?"]),
        (r"a\\b", ["a\\b"]),
        (r"%\%", ["50%"]),
    ],
)
def test_case_counts_and_a_backslash_escapes(connection, pattern, expected):
    t = filled(connection, PATHS)
    assert found(connection, t, t.c.s.like(pattern)) == expected
    assert found(connection, t, t.c.s.like(sa.bindparam("p")), p=pattern) == expected
    assert found(connection, t, t.c.s.not_like(pattern)) == [x for x in PATHS if x not in expected]


def test_sqlite_keeps_its_like_for_typed_sql_and_columns_that_ignore_case(connection):
    t = filled(connection, PATHS, type_=sa.Text(collation="NOCASE"))
    for condition in t.c.s.like("rep%"), sa.column("s").like("rep%"), sa.text("s LIKE 'rep%'"):
        assert found(connection, t, condition) == PATHS[:2]


def test_partial_index_with_like_is_searched_and_changes_no_answer(connection, plan):
    def index(s):
        sa.Index("reports", s.table.c.id, sqlite_where=s.startswith("reports/"))

    t = filled(connection, PATHS, index=index)
    assert found(connection, t, t.c.s.startswith("reports/")) == ["reports/a"]
    assert found(connection, t, t.c.s.startswith(r"a\_")) == ["a_b"]
    assert "reports" in plan(t.select().where(t.c.s.startswith("reports/"), t.c.id == 0))


@pytest.mark.parametrize("name", ["bob", "émile", "иван", "josé"])
def test_login_by_lower_searches_its_index(connection, plan, name):
    t = filled(connection, NAMES, index=lambda s: sa.Index("by_name", func.lower(s)))
    lower = func.lower(t.c.s)
    for condition in (
        lower == name,
        lower == func.lower(name.upper()),
        lower.in_([name, *"x" * 20_000]),
        lower.in_([func.lower(name.upper()), "x"]),
        lower.in_(sa.bindparam("names", [name, "x"], expanding=True)),
        func.lower(sa.column("s")) == func.lower(name.upper()),
    ):
        assert found(connection, t, condition) == [x for x in NAMES if x and x.lower() == name]
        assert "SEARCH t USING INDEX by_name" in plan(t.select().where(condition))


def test_named_list_serves_lower_and_another_column(connection):
    t, names = filled(connection, NAMES), sa.bindparam("names", expanding=True)
    condition = func.lower(t.c.s).in_(names) | t.c.s.in_(names)
    assert found(connection, t, condition, names=["иван", "Bob"]) == ["Bob", "Иван", "иван"]
    assert found(connection, t, condition, names=[]) == []


@pytest.mark.parametrize("sql", [func.lower(sa.column("s")), "lower(trim(s))"])
def test_computed_column_equals_the_lower_of_a_query(connection, plan, sql):
    def index(s):
        s.table.append_column(sa.Column("small", sa.Text, sa.Computed(sql), index=True))

    t = filled(connection, NAMES, index=index)
    login = t.c.small == func.lower("ÉMILE")
    assert found(connection, t, login) == ["Émile", "émile"]
    assert found(connection, t, t.c.small.like(func.lower("É%"))) == ["Émile", "émile"]
    assert found(connection, t, t.c.small != func.lower(t.c.s)) == []
    assert "SEARCH t USING INDEX ix_t_small" in plan(t.select().where(login))


def test_pattern_that_ends_with_its_escape_is_refused(connection):
    t = filled(connection, [*PATHS, "a\\"])
    with pytest.raises(sa.exc.DataError, match="autoescape"):
        found(connection, t, t.c.s.endswith("\\"))
    assert found(connection, t, t.c.s.endswith("\\", autoescape=True)) == ["a\\"]


@pytest.mark.skipif(not hasattr(sa.schema, "CreateView"), reason="needs SQLAlchemy 2.1")
def test_view_finds_what_its_query_finds(connection):
    t = filled(connection, NAMES)
    cents = sa.cast(t.c.id, sa.Numeric(10, 2)) / 10
    conditions = t.c.s.ilike("é%"), func.lower(t.c.s) == "иван", t.c.s.like("B%"), cents * 3 == 0.3
    for at, condition in enumerate(conditions):
        query = sa.select(t.c.s).where(condition)
        connection.execute(sa.schema.CreateView(query, f"v{at}"))
        rows = connection.exec_driver_sql(f"SELECT * FROM v{at}").all()
        assert rows == connection.execute(query).all() != []


def random_text(chance, letters, most):
    return "".join(chance.choices(letters, k=chance.randint(0, most)))


@pytest.mark.programs
def test_random_patterns_find_the_rows_of_postgresql(connection, postgres):
    chance, letters = random.Random(1), "aAbé%_\\/*?[]^"
    texts = [random_text(chance, letters, 3) for _ in range(300)]
    t = filled(connection, texts)
    filled(postgres, texts)
    methods = ["like", "not_like", "ilike", "contains", "startswith", "endswith", "icontains"]
    for _ in range(1000):
        method, options = chance.choice(methods), chance.choice([{}, {}, {"escape": "/"}])
        pattern = random_text(chance, letters, 3) + chance.choice("a%_")  # it ends in no escape
        form = chance.choice([pattern, sa.literal(pattern[:1]) + pattern[1:]])
        if "like" not in method and form is pattern and chance.random() < 0.3:
            options = {"autoescape": True}
        condition = getattr(t.c.s, method)(form, **options)
        assert found(connection, t, condition) == found(postgres, t, condition), (method, pattern)


def random_query(chance, t, words):
    change = chance.choice([func.lower, func.upper])
    key, other = change(t.c.s), t.alias()
    first, second = (getattr(str, key.name)(chance.choice(words)) for _ in range(2))
    some = sa.select(change(other.c.s)).where(other.c.id % 50 == chance.randrange(50))
    swapped = sa.cast(first.swapcase(), t.c.s.type)  # with the collation of the column
    conditions = [
        *(key == first, key != first, key == change(swapped), key.startswith(first)),
        *(key.in_([first, second]), key.not_in([first, second]), key.in_([]), key.in_(some)),
        *(~(key == first) | (key == second), key.between(first, second), key > first),
        sa.exists().where(change(other.c.s) == key, other.c.id < t.c.id),
    ]
    query = sa.select(key, t.c.id).where(chance.choice(conditions))
    if chance.random() < 0.2:
        return sa.select(key, func.count()).where(key >= first).group_by(key).order_by(key)
    return query.order_by(key.nulls_last(), t.c.id).limit(chance.choice([5, 500]))  # a page


@pytest.mark.programs
def test_random_queries_by_case_find_the_rows_of_postgresql(connection, postgres):
    chance = random.Random(1)
    words = [random_text(chance, "aAzZéÉиИ_ ", 3) for _ in range(120)]

    def indexes(s):
        return [sa.Index(f"by_{name}", getattr(func, name)(s)) for name in ("lower", "upper")]

    tables = [
        filled(connection, [*words, None]),
        filled(connection, [*words, None], "indexed", index=indexes),
        filled(postgres, [*words, None], type_=sa.Text(collation="C.utf8")),
    ]
    for seed in range(600):
        plain, indexed, theirs = (random_query(random.Random(seed), t, words) for t in tables)
        expected = postgres.execute(theirs).all()
        assert connection.execute(plain).all() == expected, plain
        assert connection.execute(indexed).all() == expected, indexed
