"""Jobs of applications that use SQLAlchemy: engines, sessions and whole schemas."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tests.costs.jobs.scripts import TABLE, add_items

COUNT = sa.text("SELECT count(*) FROM item")


class Base(DeclarativeBase):
    """The models of these jobs."""


class Item(Base):
    """A row of `TABLE`."""

    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


def models(tables):
    """Return tables with the usual types, an index, and each kind of constraint."""
    metadata = sa.MetaData()
    for number in range(tables):
        sa.Table(
            f"t{number}",
            metadata,
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("name", sa.String(80), index=True),
            sa.Column("owner", sa.ForeignKey("t0.id", name=f"fk{number}")),
            sa.Column("price", sa.Numeric(10, 2)),
            sa.Column("created", sa.DateTime),
            sa.Column("token", sa.Uuid),
            sa.Column("details", sa.JSON),
            sa.Column("state", sa.Enum("new", "paid", name="state")),
            sa.UniqueConstraint("name", "owner", name=f"uq{number}"),
            sa.CheckConstraint("price >= 0", name=f"ck{number}"),
        )
    return metadata


def _used_engine(site, rows=1):
    """Return an engine whose pool has a connection that has written before."""
    site.prepare(TABLE)
    engine = site.engine()
    with engine.begin() as connection:
        connection.exec_driver_sql(add_items(rows))
    return engine


def first_query_of_an_engine(site, engines):
    site.prepare(TABLE)
    with site.measured():
        for _ in range(engines):
            with site.engine().connect() as connection:
                assert connection.scalar(COUNT) == 0


def queries_without_a_pool(site, count):
    site.prepare(TABLE)
    engine = site.engine(poolclass=sa.NullPool)
    engine.connect().close()
    with site.measured():
        for _ in range(count):
            with engine.connect() as connection:
                assert connection.scalar(COUNT) == 0


def sessions_that_get(site, count):
    engine = _used_engine(site)
    with site.measured():
        for _ in range(count):
            with Session(engine) as session:
                assert session.get(Item, 1).name == "tea"


def sessions_that_get_change_and_commit(site, count):
    engine = _used_engine(site)
    with site.measured():
        for number in range(count):
            with Session(engine) as session:
                session.get(Item, 1).name = str(number)
                session.commit()


def statements_with_aware_times(site, count):
    """An engine asks once whether a table's times are UTC."""
    table = sa.Table("call", sa.MetaData(), sa.Column("at", sa.DateTime(timezone=True)))
    at = datetime(2027, 1, 5, tzinfo=timezone(timedelta(hours=9)))
    table.create(engine := site.engine())
    with engine.connect() as connection, site.measured():
        for number in range(count):
            query = sa.select(table.c.at.label(f"at{number}")).where(table.c.at > at)
            assert connection.scalar(query) is None


def searches_for_the_text_of_a_uuid(site, count):
    """An engine asks once whether a column ignores letter case."""
    table = sa.Table("ticket", sa.MetaData(), sa.Column("code", sa.Uuid(as_uuid=False)))
    table.create(engine := site.engine())
    with engine.connect() as connection, site.measured():
        for _ in range(count):
            assert connection.scalar(table.select().where(table.c.code == "ab" * 16)) is None


def commit_new_objects(site, count):
    items = [Item(name=str(number)) for number in range(count)]
    with Session(_used_engine(site), expire_on_commit=False) as session:
        with site.measured():
            session.add_all(items)
            session.commit()
        stored = session.execute(sa.select(Item.id, Item.name).where(Item.id > 1)).all()
    assert [(item.id, item.name) for item in items] == stored


def commit_new_objects_with_keys(site, count):
    with Session(_used_engine(site)) as session:
        with site.measured():
            session.add_all(Item(id=2 + number, name="tea") for number in range(count))
            session.commit()
        assert session.scalar(COUNT) == 1 + count


def commit_changed_objects(site, count):
    with Session(_used_engine(site, count)) as session, site.measured():
        for item in session.scalars(sa.select(Item)).all():
            item.name = "coffee"
        session.commit()


def insert_a_list_of_rows(site, rows):
    with Session(_used_engine(site)) as session:
        with site.measured():
            session.execute(sa.insert(Item), [{"name": "tea"}] * rows)
            session.commit()
        assert session.scalar(COUNT) == 1 + rows


def create_all(site, tables):
    engine = _used_engine(site)
    with site.measured():
        models(tables).create_all(engine)


def engine_with(site, metadata):
    """Return an engine for a database that has these tables, and no others."""
    engine = site.engine()
    metadata.create_all(engine, checkfirst=False)
    return engine


def create_all_with_nothing_to_do(site, tables):
    engine = engine_with(site, metadata := models(tables))
    with site.measured():
        metadata.create_all(engine)


def drop_all(site, tables):
    engine = engine_with(site, metadata := models(tables))
    with site.measured():
        metadata.drop_all(engine)


def reflect(site, tables):
    declared = models(tables)
    for table in declared.tables.values():
        sa.Index(f"lower_{table.name}", sa.func.lower(table.c.name), sqlite_where=table.c.id > 0)
    engine = engine_with(site, declared)
    metadata = sa.MetaData()
    with site.measured():
        metadata.reflect(engine)
    assert [len(table.indexes) for table in metadata.tables.values()] == [2] * tables


def reflect_one_table_of_many(site, tables):
    engine = engine_with(site, models(tables))
    with site.measured():
        assert sa.Table("t0", sa.MetaData(), autoload_with=engine).indexes
