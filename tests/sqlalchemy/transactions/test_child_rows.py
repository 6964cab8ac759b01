"""Foreign keys are on for `dqlite://`, and only a DELETE runs their ON DELETE actions."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from dqlite_dbapi.protocol.session import Session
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


def test_drop_and_replace_are_refused_also_after_a_migration(make_engine):
    engine = fill(make_engine(pool_size=1))
    with engine.connect() as connection:
        run_revisions(connection, [lambda op: op.execute("PRAGMA foreign_keys = ON")])
        connection.commit()

    for job in products.drop, lambda connection: connection.execute(REPLACE):
        with pytest.raises(sa.exc.IntegrityError, match="reviews refer"), engine.begin() as each:
            job(each)
    assert count_reviews(engine) == 1


def test_with_the_option_replace_cascades_also_after_a_migration(make_engine):
    engine = fill(make_engine("&foreign_keys=true", pool_size=1))
    with engine.connect() as connection:
        run_revisions(connection, [lambda op: None])
        connection.execute(REPLACE)
        connection.commit()
    assert count_reviews(engine) == 0


@pytest.mark.parametrize("can_switch", [True, False])
@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_drop_all_drops_rows_that_refer_to_each_other(make_engine, level, can_switch, monkeypatch):
    monkeypatch.setattr(Session, "is_ours", can_switch)
    engine = fill(make_engine(isolation_level=level))
    with engine.begin() as connection:
        connection.execute(reviews.insert(), {"id": 2, "product": 1, "answers": 1})
        connection.execute(products.update().values(best=2))
        metadata.drop_all(connection)
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
    assert sa.inspect(engine).get_table_names() == []


@pytest.mark.parametrize("can_switch", [True, False])
@pytest.mark.parametrize("parent", ["products", "reviews"])
@pytest.mark.parametrize("action", ["CASCADE", "NO ACTION"])
def test_drop_all_keeps_the_rows_of_other_tables(db, parent, action, can_switch, monkeypatch):
    monkeypatch.setattr(Session, "is_ours", can_switch)
    with fill(db).begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE votes (a REFERENCES {parent} ON DELETE {action})")
        connection.exec_driver_sql("INSERT INTO votes VALUES (1)")

    with pytest.raises(sa.exc.IntegrityError, match=r"refer to|FOREIGN KEY"):
        metadata.drop_all(db)
    assert count_reviews(db) == 1
    with db.connect() as connection:
        assert connection.exec_driver_sql("SELECT * FROM votes").all() == [(1,)]


def test_drop_all_reads_the_keys_once(db, monkeypatch):
    chain = sa.MetaData()
    for number in range(10):
        key = sa.ForeignKey(f"t{max(number - 1, 0)}.id", ondelete="CASCADE")
        sa.Table(f"t{number}", chain, sa.Column("id", sa.Integer, key, primary_key=True))
    chain.create_all(db)

    sent = []
    begin = Session._begin
    monkeypatch.setattr(
        Session, "_begin", lambda self, data: sent.append(data) or begin(self, data)
    )
    chain.drop_all(db)
    assert sum(b"pragma_foreign_key_list" in each for each in sent) == 1
