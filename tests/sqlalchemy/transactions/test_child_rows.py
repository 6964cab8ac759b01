"""Foreign keys are on for `dqlite://`, and only a DELETE runs their ON DELETE actions."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from tests.support.migrations import run_revisions

metadata = sa.MetaData()
products = sa.Table(
    "products",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("best", sa.ForeignKey("reviews.id", use_alter=True)),
)
reviews = sa.Table(
    "reviews",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("product", sa.ForeignKey("products.id", ondelete="CASCADE")),
    sa.Column("answers", sa.ForeignKey("reviews.id")),
)
REPLACE = products.insert().prefix_with("OR REPLACE").values(id=1)


def fill(engine):
    with engine.begin() as connection:
        metadata.create_all(connection)
        connection.execute(products.insert(), [{"id": 1}, {"id": 2}])
        connection.execute(reviews.insert(), {"id": 1, "product": 1})
    return engine


def count_reviews(engine):
    with engine.connect() as connection:
        return connection.scalar(sa.select(sa.func.count()).select_from(reviews))


@pytest.mark.parametrize(
    ("scheme", "option", "left"),
    [
        ("dqlite", "", 0),
        ("dqlite+aio", "", 0),
        ("dqlite", "&foreign_keys=false", 1),
        ("sqlite+dqlite", "", 1),
        ("sqlite+dqlite", "&foreign_keys=true", 0),
    ],
)
def test_a_delete_cascades_as_the_url_says(make_engine, option, left):
    engine = fill(make_engine(option))
    with engine.begin() as connection:
        connection.execute(products.delete())
    assert count_reviews(engine) == left


def test_the_scheme_of_the_engine_counts_and_not_that_of_the_variable(
    members, database, create, scheme, monkeypatch
):
    monkeypatch.setenv("DQLITE_URL", f"sqlite+dqlite://{members.addresses[0]}/{database}")
    with create(f"{scheme}://").connect() as connection:
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1


def test_drop_and_replace_keep_children_also_after_a_migration(make_engine):
    engine = fill(make_engine(pool_size=1))
    with engine.connect() as connection:
        run_revisions(connection, [lambda op: op.execute("PRAGMA foreign_keys = ON")])
        connection.execute(REPLACE)
        connection.commit()
    with pytest.raises(sa.exc.IntegrityError) as raised:
        products.drop(engine)
    assert "refer to products: drop that table first" in raised.value.orig.hint
    assert count_reviews(engine) == 1


def test_with_the_option_replace_cascades_also_after_a_migration(make_engine):
    engine = fill(make_engine("&foreign_keys=true", pool_size=1))
    with engine.connect() as connection:
        run_revisions(connection, [lambda op: None])
        connection.execute(REPLACE)
        connection.commit()
    assert count_reviews(engine) == 0


each_mode = pytest.mark.parametrize(
    "options",
    [
        {},
        {"isolation_level": "SERIALIZABLE"},
        {"isolation_level": "AUTOCOMMIT"},
        {"suffix": "&autocommit=-1"},
    ],
    ids=str,
)


@each_mode
def test_drop_all_drops_rows_that_refer_to_each_other(make_engine, options):
    engine = fill(make_engine(**options))
    with engine.begin() as connection:
        connection.execute(reviews.insert(), {"id": 2, "product": 1, "answers": 1})
        connection.execute(products.update().values(best=2))
    for _ in range(2):
        metadata.drop_all(engine, iter([products, reviews]))
        assert sa.inspect(engine).get_table_names() == []


def test_keys_are_checked_at_once_again_after_drop_all(db):
    with fill(db).begin() as connection:
        metadata.drop_all(connection)
        metadata.create_all(connection)
        with pytest.raises(sa.exc.IntegrityError):
            connection.execute(reviews.insert(), {"product": 7})


@each_mode
@pytest.mark.parametrize("parent", ["products", "reviews"])
@pytest.mark.parametrize("action", ["CASCADE", "NO ACTION"])
def test_drop_all_keeps_the_rows_of_other_tables(make_engine, options, parent, action):
    engine = fill(make_engine(**options))
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE votes (a REFERENCES {parent} ON DELETE {action})")
        connection.exec_driver_sql("INSERT INTO votes VALUES (1)")

    with pytest.raises(sa.exc.IntegrityError, match="FOREIGN KEY"):
        metadata.drop_all(engine)
    assert count_reviews(engine) == 1
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT * FROM votes").all() == [(1,)]
