"""The unit of work: single rows, bulk, relationships."""

from __future__ import annotations

from datetime import datetime

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

pytestmark = pytest.mark.versions


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    books: Mapped[list[Book]] = relationship(back_populates="author", cascade="all")


class Book(Base):
    __tablename__ = "books"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    added: Mapped[datetime] = mapped_column(server_default=sa.func.current_timestamp())
    lent: Mapped[bool | None]
    author_id: Mapped[int] = mapped_column(sa.ForeignKey("authors.id"))
    author: Mapped[Author] = relationship(back_populates="books")


class Ticket(Base):
    """Without RETURNING, whatever the db can do."""

    __tablename__ = "tickets"
    __table_args__ = {"implicit_returning": False}  # noqa: RUF012 - SQLAlchemy's own idiom
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


@pytest.fixture
def session(db):
    Base.metadata.create_all(db)
    with Session(db) as session:
        yield session


def test_orm_creates_reads_updates_and_deletes_related_objects(session):
    session.add(Author(name="Lem", books=[Book(title="Solaris"), Book(title="Eden", lent=True)]))
    session.commit()
    author = session.scalars(sa.select(Author).where(Author.name == "Lem")).one()
    solaris, eden = author.books
    assert (solaris.lent, eden.lent) == (None, True)
    assert isinstance(solaris.added, datetime)
    eden.lent = False
    session.commit()
    assert session.scalars(sa.select(Book.lent).order_by(Book.id)).all() == [None, False]
    session.delete(author)
    session.commit()
    assert session.scalar(sa.select(sa.func.count(Book.id))) == 0


@pytest.mark.parametrize("kind", [Author, Ticket])
def test_bulk_add_assigns_each_object_its_stored_primary_key(session, kind):
    rows = [kind(name=f"row {number}") for number in range(300)]
    session.add_all(rows)
    session.flush()
    keys = [row.id for row in rows]
    assert len(set(keys)) == 300
    session.commit()
    stored = session.execute(sa.select(kind.id, kind.name)).all()
    assert {(row.id, row.name) for row in rows} == {tuple(row) for row in stored}


def test_bulk_insert_fails_rather_than_mismatch_random_rowids(db, session):
    # Only a table without AUTOINCREMENT goes on after the largest key.
    create = str(sa.schema.CreateTable(Author.__table__).compile(db))
    Author.__table__.drop(db)
    with db.begin() as connection:
        connection.exec_driver_sql(create.replace(" AUTOINCREMENT", ""))
    session.add(Author(id=2**63 - 1, name="the largest key"))
    session.flush()
    if not db.dialect.insert_executemany_returning:
        return
    several = [Author(name=f"row {number}") for number in range(20)]
    session.add_all(several)
    with pytest.raises(sa.exc.InvalidRequestError):
        session.flush()
    session.rollback()
    session.connection(execution_options={"insertmanyvalues_page_size": 1})
    session.add(Author(id=2**63 - 1, name="the largest key"))
    session.flush()
    session.add_all([Author(name=f"row {number}") for number in range(20)])
    session.flush()
    assert session.scalar(sa.select(sa.func.count(Author.id))) == 21


def test_rollback_forgets_the_unit_of_work(session):
    session.add(Author(name="Lem"))
    session.flush()
    session.rollback()
    assert session.scalar(sa.select(sa.func.count(Author.id))) == 0


def test_server_defaults_are_fetched(session):
    book = Book(title="Fiasco", author=Author(name="Lem"))
    session.add(book)
    session.flush()
    assert isinstance(book.added, datetime)


def test_yield_per_streams_all_rows(session):
    session.execute(sa.insert(Ticket), [{"name": "x" * 50} for _ in range(2000)])
    session.commit()
    result = session.scalars(sa.select(Ticket.id).execution_options(yield_per=100))
    assert sum(1 for _ in result) == 2000
