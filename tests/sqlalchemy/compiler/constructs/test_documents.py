"""`astext`, and the equality of JSONB."""

from __future__ import annotations

import json
import random

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql as pg
from sqlalchemy.exc import CompileError, IntegrityError

JSONB = pg.JSONB(none_as_null=True).with_variant(sa.JSON(none_as_null=True), "dqlite")


def table(*extra):
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("doc", JSONB)
    return sa.Table("t", sa.MetaData(), *columns, *extra)


def fill(connection, t, documents):
    t.create(connection)
    connection.execute(t.insert(), [{"id": at, "doc": each} for at, each in enumerate(documents)])
    return lambda where: connection.scalars(sa.select(t.c.id).where(where).order_by("id")).all()


def test_astext_is_a_text_for_each_kind_of_item(connection):
    t = table()
    ids = fill(connection, t, [{"a": each} for each in (True, 250, "250", None, 1.5, {"b": [7]})])
    text = t.c.doc["a"].astext
    assert connection.scalars(sa.select(text)).all()[:5] == ["true", "250", "250", None, "1.5"]
    assert ids(text != "true") == [1, 2, 4, 5]
    assert ids(text.in_(["250"])) == [1, 2]
    assert ids(t.c.doc["a", "b", 0].astext == "7") == ids(t.c.doc["a"]["b"][0].astext == "7") == [5]
    assert ids(text.cast(sa.Integer) == 1) == [0, 4]
    for condition in text > 9, text == 1, text.in_([1]), text != sa.true(), text.is_(True):
        with pytest.raises(CompileError, match="as_integer"):
            ids(condition)


def test_key_of_astext_may_be_computed(connection):
    t = table()
    ids = fill(connection, t, [{"l": ["x"], "en": "tea"}, {"l": ["y", True], "de": "Tee"}])
    assert ids(t.c.doc[sa.case((t.c.id == 0, "en"), else_="de")].astext == "Tee") == [1]
    assert ids(t.c.doc["l"][t.c.id].astext.in_(["x", "true"])) == [0, 1]


def test_result_of_a_change_is_still_a_document(connection):
    t = table()
    ids = fill(connection, t, [{"a": {"b": 1}}])
    changed = sa.func.json_set(t.c.doc, "$.c", sa.func.json(sa.literal({"d": True}, sa.JSON)))
    for document in changed, t.c.doc.op("->")("a"):
        with pytest.raises(CompileError, match="json_remove"):
            connection.execute(t.update().values(doc=document.op("-")("b")))
    connection.execute(t.update().values(doc=changed))
    assert ids(t.c.doc == {"c": {"d": True}, "a": {"b": 1}}) == [0]


@pytest.mark.skipif(not hasattr(sa, "tstring"), reason="needs SQLAlchemy 2.1")
def test_template_does_not_join_documents_as_texts(connection):
    t = table()
    with pytest.raises(CompileError, match="json_set"):
        connection.execute(t.update().values(doc=sa.tstring(t"{t.c.doc} || {t.c.doc}")))


def test_long_numbers_and_malformed_rows_equal_no_other_document(connection):
    t = table()
    ids = fill(connection, t, [{"id": 2**64 + 1}, {"id": 2**64 + 2}, None])
    connection.execute(sa.text("UPDATE t SET doc = '' WHERE id = 2"))
    assert ids(t.c.doc == {"id": 2**64 + 1}) == [0]


class Portable(sa.TypeDecorator):
    impl = sa.JSON
    cache_ok = True

    def load_dialect_impl(self, dialect):
        return dialect.type_descriptor(pg.JSONB() if dialect.name == "postgresql" else sa.JSON())


def test_type_that_chooses_jsonb_ignores_the_order_of_keys(connection):
    t = sa.Table("t", sa.MetaData(), sa.Column("value", Portable))
    t.create(connection)
    insert = t.insert().values(value={"a": 1, "b": 2})
    assert connection.scalar(insert.returning(t.c.value == {"b": 2, "a": 1})) is True
    assert connection.scalar(insert.returning(t.c.value == {"b": 1, "a": 2})) is False


def test_index_on_astext_is_searched_and_unique_by_the_text(connection, plan):
    t = table()
    sa.Index("by_a", t.c.doc["a"].astext, unique=True)
    fill(connection, t, [{"a": 1}, {"a": True}])
    assert "by_a" in plan(sa.select(t).where(t.c.doc["a"].astext == "1"))
    with pytest.raises(IntegrityError):
        connection.execute(t.insert(), {"doc": {"a": "1"}})


def random_document(chance, depth=2):
    kind = chance.randrange(4 if depth else 2)
    if kind < 2:
        return chance.choice([1, 1.0, True, "true", "1", "é", None, 0, False, ""])
    items = [random_document(chance, depth - 1) for _ in range(chance.randrange(3))]
    return items if kind == 2 else dict(zip(chance.sample(["a", "é.b"], 2), items, strict=False))


def meaning(value):
    if isinstance(value, dict):
        return frozenset((key, meaning(item)) for key, item in value.items())
    if isinstance(value, list):
        return (*map(meaning, value),)
    return repr(value) if isinstance(value, bool) else value if value != "" else "empty"


def test_jsonb_is_equal_whatever_the_order_and_spelling_of_stored_keys(connection):
    chance, t = random.Random(1), table()
    documents = [{"k": random_document(chance)} for _ in range(150)]
    ids = fill(connection, t, [*documents, None])
    connection.execute(sa.text("UPDATE t SET doc = json(doc) WHERE id % 2"))  # without blanks
    for document in documents[:25]:
        given = json.loads(json.dumps(document), object_pairs_hook=lambda p: dict(reversed(p)))
        same = [at for at, each in enumerate(documents) if meaning(each) == meaning(document)]
        others = sorted({*range(150)} - {*same})
        assert ids(t.c.doc == given) == ids(t.c.doc.in_([given, {"x": 1}])) == same
        assert ids(t.c.doc != given) == ids(t.c.doc.not_in([given])) == others
        assert ids(t.c.doc.is_distinct_from(given)) == [*others, 150]
        assert ids(t.c.doc["k"] == sa.cast(given, JSONB)["k"]) == same
        first = t.alias()
        assert ids(t.c.doc.in_(sa.select(first.c.doc).where(first.c.id == same[0]))) == same
    assert ids(t.c.doc.in_([])) == []
    assert len(ids(t.c.doc.not_in([]))) == 151


@pytest.mark.parametrize(
    "key", [lambda: sa.UniqueConstraint("id", "doc"), lambda: sa.Index("i", "doc", unique=True)]
)
def test_unique_key_on_jsonb_is_refused(connection, key):
    with pytest.raises(CompileError, match="sort_keys"):
        table(key()).create(connection)
    assert not sa.inspect(connection).has_table("t")
