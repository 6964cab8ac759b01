"""How much SQL text the client takes apart."""

from __future__ import annotations

import uuid
from contextlib import contextmanager
from unittest.mock import patch

import sqlalchemy as sa

from dqlite_dbapi.sql import tokenizer
from dqlite_dbapi.sql.ddl import Definition
from tests.support.migrations import run_revisions


@contextmanager
def _counted(site):
    with (
        patch.object(tokenizer, "Token", wraps=tokenizer.Token) as token,
        patch.object(Definition, "clauses", autospec=True, side_effect=Definition.clauses) as scan,
    ):
        yield
    site.counts = {"tokens": token.call_count, "definition_scans": scan.call_count}


def _migrate(site, columns, work):
    """Count what `work` costs after its first call. A new name keeps caches out of the count."""
    table = f"t{uuid.uuid4().hex}"
    definitions = ", ".join(f"c{n} TEXT DEFAULT 'a' NOT NULL" for n in range(columns))
    site.prepare(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, {definitions})")

    def revision(op):
        work(op, table, "first")
        with _counted(site):
            work(op, table, "second")

    with site.engine().connect() as connection:
        run_revisions(connection, [revision])


def add_a_column(site, columns):
    _migrate(site, columns, lambda op, table, name: op.add_column(table, sa.Column(name, sa.Text)))


def different_updates_in_a_migration(site, count):
    """Each has ten tokens."""

    def update(op, table, name):
        for number in range(count):
            op.execute(f"UPDATE {table} SET c0 = '{name}' WHERE id = {number}")

    _migrate(site, 1, update)


def equal_updates_in_a_migration(site, count):
    def update(op, table, name):
        for _ in range(count):
            op.get_bind().execute(sa.text(f"UPDATE {table} SET c0 = :{name}"), {name: "b"})

    _migrate(site, 1, update)


def insert_rows_with_nulls(site, rows):
    site.prepare("CREATE TABLE t (a, b, c, d, e)")
    values = ", ".join(f"({n}, NULL, 'a', x'00', true)" for n in range(rows))
    db = site.connect()
    with _counted(site):
        db.execute(f"INSERT INTO t VALUES {values} -- {uuid.uuid4()}")
