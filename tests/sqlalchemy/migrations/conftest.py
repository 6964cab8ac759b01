"""A database to run single revisions on."""

from __future__ import annotations

import io

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from dqlite_dbapi.sql import split
from tests.support.migrations import run_revisions


class Site:
    """Runs scripts, queries and revisions on one database."""

    def __init__(self, engine):
        self.engine = engine

    def script(self, sql):
        with self.engine.begin() as connection:
            for statement in split(sql):
                connection.exec_driver_sql(statement)

    def rows(self, sql):
        with self.engine.begin() as connection:
            return [tuple(row) for row in connection.exec_driver_sql(sql)]

    def sql(self, name="t"):
        return self.rows(f"SELECT sql FROM sqlite_master WHERE name = '{name}'")[0][0]

    def place(self):
        """The first page of the table t, which a rebuild changes."""
        return self.rows("SELECT rootpage FROM sqlite_master WHERE name = 't'")

    def migrate(self, upgrade):
        self.script("DROP TABLE IF EXISTS alembic_version")
        with self.engine.connect() as connection:
            run_revisions(connection, [upgrade])

    def batch(self, *calls, **arguments):
        """Run one batch on the table t; each call gets the batch."""
        self.migrate(batch_of(*calls, **arguments))

    def offline(self, *calls, **arguments):
        """Write the script of a batch, and run it."""
        output = io.StringIO()
        options = {"as_sql": True, "output_buffer": output}
        context = MigrationContext.configure(dialect=self.engine.dialect, opts=options)
        batch_of(*calls, **arguments)(Operations(context))
        self.script(output.getvalue())


def batch_of(*calls, **arguments):
    def upgrade(op):
        with op.batch_alter_table("t", **arguments) as batch:
            for call in calls:
                call(batch)

    return upgrade


@pytest.fixture
def site(db):
    return Site(db)
