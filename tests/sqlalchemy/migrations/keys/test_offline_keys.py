"""A script from `--sql` does to child rows what the online run does."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest
import sqlalchemy as sa
from alembic import command

import dqlite_dbapi
from tests.support.migrations import Migrations

TABLES = """
CREATE TABLE customer (id INTEGER PRIMARY KEY, zip INTEGER);
CREATE TABLE invoice (customer INTEGER REFERENCES customer (id) ON DELETE CASCADE);
INSERT INTO customer VALUES (1, 10115), (2, 80331);
INSERT INTO invoice VALUES (1), (2);
"""
REBUILD = """
columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("zip", sa.Integer)
with op.batch_alter_table("customer", copy_from=sa.Table("customer", sa.MetaData(), *columns)) as b:
    b.alter_column("zip", type_=sa.String, existing_type=sa.Integer)
"""
DELETE = 'op.execute("DELETE FROM customer WHERE id = 1")\n'
REPLACE = 'op.execute("REPLACE INTO customer VALUES (1, 0)")\n'
REFILL = """op.execute("DELETE FROM customer")
op.execute("INSERT INTO customer VALUES (1, 10115), (2, 80331)")
"""
OFF, ON = (f'op.execute("PRAGMA foreign_keys = {value}")\n' for value in ("OFF", "ON"))


def block(code):
    return "with op.get_context().autocommit_block():\n    " + code.replace("\n", "\n    ") + "\n"


#: The URL's scheme and options, the revisions, and the invoices that are left.
HISTORIES = {
    "rebuild": ("dqlite", "", [ON + REBUILD], 2),
    "replace": ("dqlite", "", [REPLACE], 2),
    "block with rebuild": ("dqlite", "", [block(REBUILD)], 2),
    "block with both": ("dqlite", "", [block(DELETE + REBUILD), REBUILD], 1),
    "block with delete": ("dqlite", "", [block(REBUILD + DELETE)], 1),
    "block with replace": ("dqlite", "", [block(REPLACE)], 2),
    "block with drop": ("dqlite", "", [block('op.drop_table("customer")')], 2),
    "on; block with replace": ("dqlite", "", [ON + block(REPLACE)], 2),
    "off; block": ("dqlite", "", [OFF + block(REFILL)], 2),
    "off earlier; block": ("dqlite", "", [OFF, block(REFILL)], 2),
    "true": ("dqlite", "?foreign_keys=true", [block(REPLACE)], 1),
    "false": ("dqlite", "?foreign_keys=false", [block(DELETE)], 2),
    "like a file": ("sqlite+dqlite", "", [block(DELETE)], 2),
}


@pytest.mark.slow
@pytest.mark.parametrize("style", ["usual", "transactional_ddl=False", "no transaction"])
@pytest.mark.parametrize("history", HISTORIES)
def test_both_leave_the_same_children(single, database, tmp_path, history, style):
    scheme, options, revisions, left = HISTORIES[history]
    address = single.addresses[0]
    migrations = Migrations(tmp_path, f"{scheme}://{address}/{database}{options}")
    for code in revisions:
        migrations.add(code)
    env = migrations.folder / "env.py"
    if style == "no transaction":
        env.write_text(env.read_text().replace("with context.begin_transaction():", "if True:", 1))
    elif style != "usual":
        env.write_text(env.read_text().replace("configure(", f"configure({style},"))

    migrations.output.truncate(0)
    migrations.output.seek(0)
    command.upgrade(migrations.config, "head", sql=True)
    script = migrations.output.getvalue()

    for name in database, f"{database}_script":
        with closing(dqlite_dbapi.connect(f"dqlite://{address}/{name}{options}")) as connection:
            connection.executescript(TABLES)
            with suppress(dqlite_dbapi.IntegrityError, sa.exc.IntegrityError):
                if name == database:
                    command.upgrade(migrations.config, "head")
                else:
                    connection.executescript(script)
            assert connection.execute("SELECT count(*) FROM invoice").fetchone() == (left,), name
