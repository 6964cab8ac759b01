"""The unit of work: single rows, bulk, relationships."""

from __future__ import annotations

import uuid
from datetime import datetime

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

pytestmark = pytest.mark.versions


NEXT_NUMBER = "(select coalesce(max(number), 0) + 1\nfrom {})"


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


class Invoice(Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    number: Mapped[int] = mapped_column(default=sa.text(NEXT_NUMBER.format("invoices")))


class Receipt(Base):
    __tablename__ = "receipts"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True, default=uuid.uuid4)
    name: Mapped[str]
    number: Mapped[int] = mapped_column(default=sa.text(NEXT_NUMBER.format("receipts")))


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


@pytest.mark.slow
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


@pytest.mark.parametrize("kind", [Invoice, Receipt])
def test_a_subquery_in_a_default_sees_the_earlier_objects_of_its_flush(session, kind):
    session.add_all(rows := [kind(name=name) for name in "abc"])
    session.flush()
    assert [row.number for row in rows] == [1, 2, 3]
    assert session.scalars(sa.select(kind.number).order_by(kind.name)).all() == [1, 2, 3]


def test_ordered_results_follow_their_rows_when_an_expression_gives_the_key(session):
    table = Author.__table__
    insert = table.insert().values(id=sa.bindparam("old") + 100)
    rows = [{"old": old, "name": name} for old, name in zip([3, 1, 2], "abc", strict=True)]
    result = session.execute(insert.returning(table.c.name, sort_by_parameter_order=True), rows)
    assert result.scalars().all() == ["a", "b", "c"]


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
