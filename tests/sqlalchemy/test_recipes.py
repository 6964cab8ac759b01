"""SQLAlchemy's recipes for SQLite work with several threads, as they do there."""

from __future__ import annotations

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import sqlalchemy as sa
import sqlite_vec
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from dqlite_node import LocalCluster
from sqlalchemy_dqlite import run_transaction
from tests.support.recipes import begin_by_oneself, enforce_foreign_keys

pytestmark = pytest.mark.oldest

THREADS, TRANSACTIONS = 4, 15


class Base(DeclarativeBase):
    pass


class Parent(Base):
    __tablename__ = "parent"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    children: Mapped[list[Child]] = relationship(back_populates="parent")


class Child(Base):
    __tablename__ = "child"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent_id: Mapped[int] = mapped_column(sa.ForeignKey("parent.id"))
    parent: Mapped[Parent] = relationship(back_populates="children")


@pytest.mark.slow
@pytest.mark.parametrize(
    "recipes",
    [(begin_by_oneself,), (enforce_foreign_keys,), (begin_by_oneself, enforce_foreign_keys)],
)
def test_sqlite_event_recipes_work_with_concurrent_threads(url, recipes):
    engine = sa.create_engine(url)
    for recipe in recipes:
        recipe(engine)

    def work(thread):
        for number in range(TRANSACTIONS):
            with Session(engine) as session:
                parent = Parent(name=f"{thread} {number}", children=[Child(), Child()])
                session.add(parent)
                session.flush()
                with session.begin_nested():
                    session.add(Child(parent_id=parent.id))
                session.commit()
                found = session.scalars(sa.select(Parent).where(Parent.name == parent.name)).one()
                assert len(found.children) == 3

    Base.metadata.create_all(engine)
    try:
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(work, range(THREADS)))
        with engine.connect() as connection:
            count = connection.scalar(sa.select(sa.func.count()).select_from(Child))
        assert count == THREADS * TRANSACTIONS * 3
    finally:
        engine.dispose()


def test_run_transaction_stores_its_token_with_a_custom_begin_listener(make_engine):
    engine = make_engine()
    begin_by_oneself(engine)
    metadata = sa.MetaData()
    table = sa.Table("t", metadata, sa.Column("a", sa.Integer))
    metadata.create_all(engine)
    run_transaction(engine, lambda connection: connection.execute(table.insert(), {"a": 1}))
    with engine.connect() as connection:
        tokens = connection.scalar(sa.text("SELECT count(*) FROM dqlite_transactions"))
        assert (tokens, connection.scalar(sa.select(table.c.a))) == (1, 1)


@pytest.mark.slow
def test_listener_for_sqlite_vec_works_if_the_members_have_it(create, url_for, scheme, single):
    def load(raw, _record):
        raw.enable_load_extension(True)
        if "aio" in scheme:
            raw.run_async(lambda driver: driver.load_extension(sqlite_vec.loadable_path()))
        sqlite_vec.load(raw)

    def distance(members):
        engine = create(url_for(members.addresses, scheme), poolclass=sa.NullPool)
        with ExitStack() as stack:
            # SQLAlchemy 2.0.45 leaves a connection open if a listener for `connect` raises.
            sa.event.listen(engine, "connect", lambda raw, _record: stack.callback(raw.close))
            sa.event.listen(engine, "connect", load)
            connection = stack.enter_context(engine.connect())
            return connection.exec_driver_sql("SELECT vec_distance_l2('[0,0]', '[3,4]')").scalar()

    with pytest.raises(sa.exc.NotSupportedError, match="--extension"):
        distance(single)
    with LocalCluster(1, extensions=[sqlite_vec.loadable_path()]) as members:
        assert distance(members) == 5


@pytest.mark.parametrize("caught", [AttributeError, sqlite3.OperationalError])
def test_listener_can_do_without_an_extension(make_engine, caught):
    def load(raw, _record):
        with suppress(caught):
            raw.enable_load_extension(True)
            raw.load_extension("missing")

    engine = make_engine()
    sa.event.listen(engine, "connect", load)
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT 1").scalar() == 1
