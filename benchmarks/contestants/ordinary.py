"""Ordinary work, as programs do it every day.

Usage: ordinary.py driver|sqlite3|distant ADDRESSES DATABASE. `distant` is sqlite3 in memory, which
also exchanges a message with a member for each call, and commits a row there for each COMMIT. That
is what a network and copies cost.
"""

from __future__ import annotations

import datetime
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import harness
import sqlalchemy as sa
from harness import Reply
from raw import RawConnection
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    relationship,
    selectinload,
)

from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode

PARENTS = 3000
NOW = datetime.datetime(2026, 1, 1)


class Base(DeclarativeBase):
    """Of the mapped tables."""

    __table_args__ = harness.TABLE_OPTIONS


class Parent(Base):
    """An object with values of several types."""

    __tablename__ = "parent"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    born: Mapped[datetime.datetime]
    data: Mapped[dict[str, Any]] = mapped_column(sa.JSON)
    children: Mapped[list[Child]] = relationship(back_populates="parent")


class Child(Base):
    """Belongs to a parent."""

    __tablename__ = "child"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent_id: Mapped[int] = mapped_column(sa.ForeignKey("parent.id"), index=True)
    value: Mapped[str]
    parent: Mapped[Parent] = relationship(back_populates="children")


class Wide(Base):
    """An object with 20 columns."""

    __table__ = sa.Table(
        "wide",
        Base.metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        *(sa.Column(f"c{n}", sa.Integer if n % 2 else sa.String) for n in range(19)),
        **harness.TABLE_OPTIONS,
    )


def wide_rows(count: int) -> list[dict[str, Any]]:
    """Columns of `count` rows of `wide`, without keys."""
    return [{f"c{n}": n if n % 2 else f"text {n}" for n in range(19)} for _ in range(count)]


def parent_rows(first: int, count: int) -> list[dict[str, Any]]:
    """Columns of `count` parents, with keys from `first` on."""
    keys = range(first, first + count)
    return [{"id": key, "name": f"n {key}", "born": NOW, "data": {"a": [key]}} for key in keys]


class Distant(sqlite3.Connection):
    """A database in memory whose calls take as long as if it were a member's."""

    member: RawConnection
    SELECT = encode(Request.QUERY_SQL, 0, "SELECT 1", ())
    WRITE = encode(Request.EXEC_SQL, 0, "REPLACE INTO written VALUES (1, 1)", ())

    def cursor(self, factory: Any = None) -> Any:
        """Return a cursor whose calls take a round trip."""
        return super().cursor(factory or DistantCursor)

    def commit(self) -> None:
        """Commit here and at the member."""
        if self.in_transaction:
            self.member.execute(self.WRITE)
            super().commit()

    def rollback(self) -> None:
        """Roll back, with a round trip."""
        if self.in_transaction:
            self.member.query(self.SELECT)
            super().rollback()


class DistantCursor(sqlite3.Cursor):
    """Each call takes a round trip."""

    connection: Distant

    def execute(self, *arguments: Any) -> Any:
        """Execute a statement."""
        self.connection.member.query(Distant.SELECT)
        return super().execute(*arguments)

    def executemany(self, *arguments: Any) -> Any:
        """Execute a statement for many rows."""
        self.connection.member.query(Distant.SELECT)
        return super().executemany(*arguments)

    def executescript(self, script: str) -> Any:
        """Execute a script, which may end with COMMIT."""
        commits = script.endswith("COMMIT;")
        self.connection.member.execute(Distant.WRITE if commits else Distant.SELECT)
        return super().executescript(script)


class Contestant:
    """One engine, and an operation a method. Each leaves the tables as they were."""

    def __init__(self, kind: str, addresses: list[str], database: str) -> None:
        self._is_local = kind != "driver"
        self._url = f"{addresses[0]}/{database}"

        options: dict[str, Any] = {}
        if self._is_local:
            options["poolclass"] = sa.pool.StaticPool
        if kind == "distant":
            options["connect_args"] = {"factory": Distant}
            Distant.member = RawConnection(addresses[0], database)
        url = "sqlite://" if self._is_local else f"dqlite://{self._url}"
        self._engine = sa.create_engine(url, **options)

        Base.metadata.create_all(self._engine)
        with self._engine.begin() as connection:
            if self._is_local:  # a member has these tables already
                for sql in harness.tables(0, 0):
                    connection.exec_driver_sql(sql)
            connection.execute(sa.insert(Parent), parent_rows(1, PARENTS))
            values = [{"parent_id": n % PARENTS + 1, "value": "v"} for n in range(3 * PARENTS)]
            connection.execute(sa.insert(Child), values)

    def prepare(self, _n: int, _m: int) -> Reply:
        """The tables are there already."""
        return {}

    def _in_session(self, work: Callable[[Session], object]) -> Reply:
        def action() -> None:
            with Session(self._engine) as session:
                work(session)
                session.flush()
                session.rollback()

        return harness.once(action, 1)

    def _in_core(self, statement: Any, rows: Any = None) -> Reply:
        def action() -> None:
            with self._engine.connect() as connection:
                result = connection.execute(statement, rows)
                if result.returns_rows:
                    result.all()

        return harness.once(action, 1)

    def _in_driver(self, name: str, *arguments: Any) -> Reply:
        """Call a method of the driver's own connection, and roll back."""
        raw = self._engine.raw_connection()
        try:
            return harness.once(lambda: getattr(raw.driver_connection, name)(*arguments), 1)
        finally:
            raw.rollback()
            raw.close()

    # -- ORM

    def add_wide(self, n: int, _: int) -> Reply:
        """Add `n` objects with 20 columns."""
        return self._in_session(lambda s: s.add_all([Wide(**row) for row in wide_rows(n)]))

    def change_objects(self, n: int, _: int) -> Reply:
        """Load `n` objects and change each."""

        def work(session: Session) -> None:
            for parent in session.scalars(sa.select(Parent).limit(n)):
                parent.name += "y"

        return self._in_session(work)

    def update_list(self, n: int, _: int) -> Reply:
        """Update by a list of `n` keys with values."""
        rows = [{"id": key, "name": "z"} for key in range(1, n + 1)]
        return self._in_session(lambda session: session.execute(sa.update(Parent), rows))

    def delete_objects(self, n: int, _: int) -> Reply:
        """Load `n` objects and delete each."""

        def work(session: Session) -> None:
            for child in session.scalars(sa.select(Child).limit(n)):
                session.delete(child)

        return self._in_session(work)

    def load_children(self, n: int, _: int) -> Reply:
        """Load `n` objects, and those that belong to them, by a second query."""
        query = sa.select(Parent).options(selectinload(Parent.children)).limit(n)
        return self._in_session(lambda session: session.scalars(query).all())

    def load_lazily(self, n: int, _: int) -> Reply:
        """Load `n` objects, and for each what belongs to it."""

        def work(session: Session) -> None:
            for parent in session.scalars(sa.select(Parent).limit(n)):
                assert len(parent.children) == 3

        return self._in_session(work)

    def savepoints(self, n: int, _: int) -> Reply:
        """Add `n` objects, each in a savepoint."""

        def work(session: Session) -> None:
            for _ in range(n):
                with session.begin_nested():
                    session.add(Child(parent_id=1, value="n"))

        return self._in_session(work)

    # -- Core

    def upsert(self, n: int, _: int) -> Reply:
        """Insert `n` rows or change them, half of each."""
        statement = insert(Parent)
        changes = {"name": statement.excluded.name}
        statement = statement.on_conflict_do_update(index_elements=["id"], set_=changes)
        return self._in_core(statement, parent_rows(PARENTS - n // 2, n))

    def returning(self, n: int, _: int) -> Reply:
        """Insert `n` rows of 20 columns and get their keys."""
        return self._in_core(sa.insert(Wide).returning(Wide.id), wide_rows(n))

    def in_list(self, n: int, _: int) -> Reply:
        """Select by a list of `n` keys."""
        return self._in_core(sa.select(Parent.id).where(Parent.id.in_(range(n))))

    def reflect(self, _n: int, _m: int) -> Reply:
        """Reflect the tables."""
        return harness.once(lambda: sa.MetaData().reflect(self._engine), 1)

    # -- Alembic

    def migrate(self, n: int, _: int) -> Reply:
        """Make `n` tables, change a column of each by copying the table, and drop them."""
        from alembic.migration import MigrationContext
        from alembic.operations import Operations

        def action() -> None:
            with self._engine.begin() as connection:
                alembic = Operations(MigrationContext.configure(connection))
                for name in (f"migrated{i}" for i in range(n)):
                    columns = sa.Column("a", sa.Integer), sa.Column("b", sa.String(20))
                    alembic.create_table(name, *columns)
                    with alembic.batch_alter_table(name) as table:
                        table.alter_column("b", type_=sa.Text)
                    alembic.drop_table(name)

        return harness.once(action, 1)

    def compare(self, _n: int, _m: int) -> Reply:
        """Compare the tables with the models, as `alembic check` does."""
        from alembic.autogenerate import compare_metadata
        from alembic.migration import MigrationContext

        def action() -> None:
            with self._engine.connect() as connection:
                compare_metadata(MigrationContext.configure(connection), Base.metadata)

        return harness.once(action, 1)

    # -- pandas

    def write_frame(self, n: int, _: int) -> Reply:
        """Write a frame of `n` rows into a new table."""
        import pandas as pd

        days = pd.date_range("2020", periods=n, freq="min")
        frame = pd.DataFrame({"a": range(n), "b": ["text"] * n, "c": [1.5] * n, "d": days})

        def action() -> None:
            frame.to_sql("frame", self._engine, if_exists="replace", index=False)

        return harness.once(action, 1)

    def read_frame(self, n: int, _: int) -> Reply:
        """Read `n` rows into a frame."""
        import pandas as pd

        query = f"SELECT * FROM child LIMIT {n}"
        return harness.once(lambda: pd.read_sql(query, self._engine), 1)

    # -- the driver itself

    def script(self, n: int, _: int) -> Reply:
        """Run a script of `n` INSERTs in a transaction."""
        inserts = [f"INSERT INTO child (parent_id, value) VALUES (1, 'v {i}');" for i in range(n)]
        return self._in_driver("executescript", "\n".join(["BEGIN;", *inserts, "ROLLBACK;"]))

    def schema_script(self, n: int, _: int) -> Reply:
        """Run a script that makes `n` tables, and drops them."""
        tables = [f"CREATE TABLE s{i} (a, b, c); DROP TABLE s{i};" for i in range(n)]
        return self._in_driver("executescript", "\n".join(["BEGIN;", *tables, "COMMIT;"]))

    def update_many(self, n: int, _: int) -> Reply:
        """Update `n` rows by their keys."""
        rows = [("w", key) for key in range(1, n + 1)]
        return self._in_driver("executemany", "UPDATE child SET value = ? WHERE id = ?", rows)

    def delete_many(self, n: int, _: int) -> Reply:
        """Delete `n` rows by their keys."""
        rows = [(key,) for key in range(1, n + 1)]
        return self._in_driver("executemany", "DELETE FROM child WHERE id = ?", rows)

    def insert_generated(self, n: int, _: int) -> Reply:
        """Insert `n` rows that a generator makes."""
        rows = ((1, f"v {i}") for i in range(n))
        text = "INSERT INTO child (parent_id, value) VALUES (?, ?)"
        return self._in_driver("executemany", text, rows)

    def long_values(self, n: int, _: int) -> Reply:
        """Insert `n` rows by one text with all values."""
        rows = ", ".join(f"(1, 'v {i}')" for i in range(n))
        text = f"INSERT INTO child (parent_id, value) VALUES {rows}"
        return self._in_driver("execute", text)

    # -- commands

    def _command(self, local: list[str], ours: list[str]) -> Reply:
        """Run sqlite3's shell with the arguments `local`, or dqlite-py with `ours`."""
        program = ["sqlite3"] if self._is_local else [sys.executable, "-m", "dqlite_dbapi"]
        command = [*program, *(local if self._is_local else ours)]
        return harness.once(lambda: subprocess.run(command, check=True, capture_output=True), 1)

    def import_csv(self, n: int, _: int) -> Reply:
        """Load a CSV file of `n` rows."""
        with tempfile.TemporaryDirectory() as folder:
            name = f"t{Path(folder).name}"  # of the file and of its table
            file = Path(folder, f"{name}.csv")
            lines = (f"{i},name {i},{i / 2}\n" for i in range(n))
            file.write_text("a,b,c\n" + "".join(lines), encoding="utf-8")
            local = [f"{folder}/db", f".import --csv {file} {name}"]
            return self._command(local, ["load", f"dqlite://{self._url}", str(file)])

    def restore(self, n: int, _: int) -> Reply:
        """Restore a database of `n` rows."""
        return self._copy(n)[0]

    def dump(self, n: int, _: int) -> Reply:
        """Dump a database of `n` rows."""
        return self._copy(n)[1]

    def _copy(self, n: int) -> tuple[Reply, Reply]:
        with tempfile.TemporaryDirectory() as folder:
            source, copy, back = (f"{folder}/{name}" for name in ("source", "copy", "back"))
            with closing(sqlite3.connect(source)) as made:
                made.executescript(";".join(harness.tables(n, 0)))

            url = f"dqlite://{self._url}{Path(folder).name}"
            restored = self._command([copy, f".restore {source}"], ["restore", url, source])
            return restored, self._command([copy, f".backup {back}"], ["dump", url, back])

    def query(self, _n: int, _m: int) -> Reply:
        """Run a single statement."""
        sql = "SELECT 1"
        return self._command([":memory:", sql], ["sql", f"dqlite://{self._url}", sql])


if __name__ == "__main__":
    harness.serve(Contestant(sys.argv[1], sys.argv[2].split(","), sys.argv[3]))
