"""Runs Alembic programs, each an env.py with a history, and prints what they have left as JSON.

Usage: migrations.py ADDRESS PREFIX GROUP STRIDE. It runs every STRIDE-th program of the GROUP
`commits` or `keys`, each in a new database whose name starts with PREFIX.
It needs 0.3.0 or later.
"""

from __future__ import annotations

import json
import logging
import sys
import tempfile
import textwrap
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from sqlalchemy.ext.asyncio import create_async_engine

SCHEMES = {"dqlite": "dqlite+aio", "sqlite+dqlite": "sqlite+aiodqlite"}  # with their asyncio forms


def indented(*lines):
    return textwrap.indent("\n".join(lines), "    ")


def block(head, *lines):
    return f"{head}:\n{indented(*lines)}"


def sql(*statements):
    return "\n".join(f"op.execute({each!r})" for each in statements)


# -- env.py. It has `engine`; `c` is the connection.

CONNECT, BEGIN = "with engine.connect() as c", "with engine.begin() as c"
CONFIGURE = "context.configure(connection=c)"
ATOMIC = "context.configure(connection=c, transactional_ddl=True)"
EACH = "context.configure(connection=c, transaction_per_migration=True)"
BARE = "context.run_migrations()"
RUN = block("with context.begin_transaction()", BARE)
TRIAL = block("with context.begin_transaction() as t", BARE, "t.rollback()")
TRIAL_INSIDE = block("with context.begin_transaction()", BARE, "c.rollback()")
KEYS_OFF = "c.exec_driver_sql('PRAGMA foreign_keys=OFF')"
KEYS_ON = "sa.event.listen(engine, 'connect', lambda d, _: d.execute('PRAGMA foreign_keys=ON'))\n"
OWN_BEGIN = (
    "sa.event.listen(engine, 'connect', lambda d, _: setattr(d, 'isolation_level', None))\n"
    "sa.event.listen(engine, 'begin', lambda c: c.exec_driver_sql('BEGIN'))\n"
)
PASSED = "c = context.config.attributes['connection']\n"


def with_asyncio(opening, *lines):
    main = block(f"async with engine.{opening}() as c", "await c.run_sync(migrate)")
    functions = block("def migrate(c)", *lines), block("async def main()", main)
    return "\n".join((*functions, "asyncio.run(main())"))


#: Names that start with `dry` roll back. With `api`, the caller passes its connection.
ENVS = {
    "template": block(CONNECT, CONFIGURE, RUN),
    "each": block(CONNECT, EACH, RUN),
    "atomic": block(CONNECT, ATOMIC, RUN),
    "atomic, bare": block(CONNECT, ATOMIC, BARE),
    "atomic, bare, commit": block(CONNECT, ATOMIC, BARE, "c.commit()"),
    "bare": block(CONNECT, CONFIGURE, BARE),
    "engine.begin": block(BEGIN, CONFIGURE, RUN),
    "pragma": block(CONNECT, KEYS_OFF, CONFIGURE, RUN),
    "pragma, commit": block(CONNECT, KEYS_OFF, CONFIGURE, RUN, "c.commit()"),
    "early begin": block(CONNECT, "t = c.begin()", CONFIGURE, RUN, "t.commit()"),
    "late begin": block(CONNECT, CONFIGURE, "t = c.begin()", BARE, "t.commit()"),
    "own begin": OWN_BEGIN + block(CONNECT, CONFIGURE, RUN),
    "asyncio": with_asyncio("connect", CONFIGURE, RUN),
    "asyncio, engine.begin": with_asyncio("begin", CONFIGURE, RUN),
    "api": f"{PASSED}{CONFIGURE}\n{RUN}",
    "api, engine.begin": f"{PASSED}{CONFIGURE}\n{RUN}",
    "api, inspected": f"{PASSED}{CONFIGURE}\n{RUN}",
    "api, atomic, bare": f"{PASSED}{ATOMIC}\n{BARE}",
    "dry, late begin": block(CONNECT, CONFIGURE, "t = c.begin()", BARE, "t.rollback()"),
    "dry, early begin": block(CONNECT, "t = c.begin()", CONFIGURE, RUN, "t.rollback()"),
    "dry, engine.begin": block(BEGIN, CONFIGURE, RUN, "c.rollback()"),
    "dry, template": block(CONNECT, CONFIGURE, TRIAL),
    "dry, inside": block(CONNECT, CONFIGURE, TRIAL_INSIDE),
    "dry, atomic": block(CONNECT, ATOMIC, TRIAL),
    "dry, atomic, bare": block(CONNECT, ATOMIC, BARE, "c.rollback()"),
    "dry, pragma": block(CONNECT, KEYS_OFF, CONFIGURE, RUN, "c.rollback()"),
    "dry, own begin": OWN_BEGIN + block(CONNECT, "t = c.begin()", CONFIGURE, RUN, "t.rollback()"),
    "dry, asyncio": with_asyncio("connect", CONFIGURE, TRIAL),
}

# -- revisions. They have `app`, the application's engine.

TABLES = (
    "CREATE TABLE item (id INTEGER PRIMARY KEY, price INTEGER)",
    "INSERT INTO item VALUES (1, 5)",
    "CREATE TABLE old (x)",
    "INSERT INTO old VALUES (1)",
    "CREATE TABLE note (x)",
)
ADD = "op.add_column('item', sa.Column('slug', sa.String))"
DROP = "op.drop_table('old')"
CREATE = "op.create_table('fresh', sa.Column('id', sa.Integer, primary_key=True))"
UPDATE = sql("UPDATE item SET price = price * 100")
BATCH = block(
    "with op.batch_alter_table('item') as batch",
    "batch.add_column(sa.Column('slug', sa.String))",
    "batch.create_unique_constraint('u', ['slug'])",
)
COMMIT = "op.get_bind().commit()"
IN_BLOCK = "with op.get_context().autocommit_block()"
RAW = "with closing(app.raw_connection()) as raw"
NOTE = "op.execute(f'INSERT INTO note VALUES ({price})')"
SEED = block("with app.begin() as s", "s.exec_driver_sql('INSERT INTO note VALUES (0)')")
RAW_SEED = block(RAW, "raw.cursor().execute('INSERT INTO note VALUES (0)')", "raw.commit()")
QUERY = "price = s.exec_driver_sql('SELECT price FROM item').scalar()"
READ = f"{block('with app.connect() as s', QUERY)}\n{NOTE}"


def raw_read(columns="price"):
    query = f"k.execute('SELECT {columns} FROM item')"
    return f"{block(RAW, 'k = raw.cursor()', query, 'price = k.fetchall()[0][0]')}\n{NOTE}"


#: In a name, `;` separates revisions.
HISTORIES = {
    "plain": [(ADD, DROP), (UPDATE,)],
    "ddl, seed": [(ADD, DROP, SEED)],
    "ddl; seed": [(ADD, DROP), (SEED,)],
    "update; seed": [(UPDATE,), (SEED,)],
    "update, seed": [(UPDATE, SEED)],
    "batch, seed": [(BATCH, SEED)],
    "ddl, raw seed": [(ADD, DROP, RAW_SEED)],
    "batch, raw seed": [(BATCH, RAW_SEED)],
    "ddl, read": [(ADD, DROP, READ)],
    "ddl, read, update": [(ADD, READ, UPDATE)],
    "ddl, read, update, read": [(ADD, READ, UPDATE, READ)],
    "batch; read": [(BATCH,), (READ,)],
    "update; read": [(UPDATE, DROP), (READ,)],
    "update, read": [(UPDATE, READ)],
    "ddl, update, read": [(ADD, UPDATE, READ)],
    "update; update, read": [(UPDATE,), (UPDATE, READ)],
    "ddl, raw read": [(ADD, DROP, raw_read())],
    "batch, raw read of its column": [(BATCH, raw_read("price, slug"))],
    "update; raw read": [(UPDATE,), (raw_read(),)],
    "update; delete, raw read": [(UPDATE,), (sql("DELETE FROM old"), raw_read())],
    "inspect": [(ADD, DROP, UPDATE), ("assert sa.inspect(app).has_table('item')", CREATE)],
    "commit": [(ADD, UPDATE, COMMIT), (CREATE,)],
    "last commit": [(UPDATE, COMMIT)],
    "commit statement": [(ADD, UPDATE, sql("COMMIT")), (CREATE,)],
    "update; rollback": [(UPDATE,), (sql("DELETE FROM old", "ROLLBACK"),)],
    "session": [
        (
            ADD,
            "session = Session(bind=op.get_bind())",
            "session.execute(sa.text('UPDATE item SET price = price * 100'))",
            "session.commit()",
        ),
        (CREATE,),
    ],
    "block": [(UPDATE,), (block(IN_BLOCK, "op.create_index('i', 'item', ['price'])"),)],
    "block with seed": [(UPDATE,), (block(IN_BLOCK, SEED),)],
    "script": [(DROP,), ("script('CREATE TABLE a (x); CREATE TABLE b (x);')",)],
    "create_all": [
        (DROP,),
        (
            "table = sa.Table('fresh', sa.MetaData(), sa.Column('id', sa.Integer))",
            "table.metadata.create_all(op.get_bind().engine)",
        ),
    ],
}

# -- the same for `PRAGMA foreign_keys`

KEY_ENVS = {
    "template": ENVS["template"],
    "keys on": KEYS_ON + ENVS["template"],
    "keys on, each": KEYS_ON + ENVS["each"],
    "keys on, autocommit": (
        f"engine = engine.execution_options(isolation_level='AUTOCOMMIT')\n{KEYS_ON}"
        + ENVS["template"]
    ),
}
KEY_TABLES = (
    "CREATE TABLE role (id INTEGER PRIMARY KEY, name TEXT)",
    "INSERT INTO role VALUES (1, 'admin'), (2, 'guest')",
    "CREATE TABLE child (role REFERENCES role ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO child VALUES (1), (2)",
)
OFF, ON = sql("PRAGMA foreign_keys=OFF"), sql("PRAGMA foreign_keys=ON")
REBUILD = (
    "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO new SELECT * FROM role",
    "DROP TABLE role",
    "ALTER TABLE new RENAME TO role",
)
REBUILD_SCRIPT = f"script({';'.join(REBUILD)!r})"
REBUILD_BATCH = block(
    "with op.batch_alter_table('role', recreate='always') as batch",
    "batch.alter_column('name', nullable=False)",
)
REPLACE = sql("INSERT OR REPLACE INTO role VALUES (2, 'visitor')")
REFILL = sql("DELETE FROM role", "INSERT INTO role VALUES (1, 'admin'), (2, 'guest')")
DELETE = sql("DELETE FROM role WHERE id = 2")
KEY_HISTORIES = {
    "off; rebuild": [(OFF,), (sql(*REBUILD),)],
    "off; replace": [(OFF,), (REPLACE,)],
    "off; block with replace": [(OFF,), (block(IN_BLOCK, REPLACE),)],
    "off; block with rebuild": [(OFF,), (block(IN_BLOCK, sql(*REBUILD)),)],
    "off; block with refill": [(OFF,), (block(IN_BLOCK, REFILL),)],
    "off; block with delete": [(OFF,), (block(IN_BLOCK, DELETE),)],
    "off; script": [(OFF,), (REBUILD_SCRIPT,)],
    "off, batch, on; script": [(OFF, REBUILD_BATCH, ON), (REBUILD_SCRIPT,)],
    "on; block with delete": [(ON,), (block(IN_BLOCK, DELETE),)],
    "on; script": [(ON,), (REBUILD_SCRIPT,)],
    "off, rebuild, on": [(OFF, sql(*REBUILD), ON)],
    "off, replace, on": [(OFF, REPLACE, ON)],
}
GROUPS = {"commits": (ENVS, HISTORIES, TABLES), "keys": (KEY_ENVS, KEY_HISTORIES, KEY_TABLES)}

ENV_HEAD = """\
import asyncio, sqlalchemy as sa
from alembic import context
engine = context.config.attributes.pop("engine")
"""
REVISION_HEAD = """\
from contextlib import closing
import sqlalchemy as sa
from alembic import op
from sqlalchemy.orm import Session
def script(text):
    result = op.get_bind().connection.executescript(text)
    if op.get_bind().dialect.is_async:
        sa.util.await_only(result)
def upgrade():
    app = sa.create_engine(op.get_bind().engine.url, poolclass=sa.NullPool)
"""


def write_project(folder, env, history):
    (folder / "env.py").write_text(ENV_HEAD + env)
    (folder / "versions").mkdir()
    for number, lines in enumerate([("pass",), *history]):
        before = f"r{number - 1}" if number else None
        names = f"revision, down_revision = 'r{number}', {before!r}"
        text = f"{REVISION_HEAD}{indented(*lines)}\n{names}\n"
        (folder / "versions" / f"r{number}.py").write_text(text)


@contextmanager
def passed_connection(engine, env_name):
    with engine.begin() if "engine.begin" in env_name else engine.connect() as connection:
        if "inspected" in env_name:
            sa.inspect(connection).has_table("alembic_version")
        yield connection


def upgrade(folder, url, env_name):
    """Upgrade as the command line does, or as a program with a connection of its own."""
    is_api = env_name.startswith("api")
    config = Config(cmd_opts=None if is_api else SimpleNamespace(cmd="upgrade", x=None))
    config.set_main_option("script_location", str(folder))
    if "asyncio" in env_name:
        url = url.set(drivername=SCHEMES[url.drivername])
        engine = create_async_engine(url, poolclass=sa.NullPool)
    else:
        engine = sa.create_engine(url, poolclass=sa.NullPool)

    config.attributes["engine"] = engine
    if is_api:
        with passed_connection(engine, env_name) as config.attributes["connection"]:
            command.upgrade(config, "head")
    else:
        command.upgrade(config, "head")


def contents(engine):
    with engine.connect() as connection:
        ask = connection.exec_driver_sql
        tables = "SELECT name FROM sqlite_master WHERE type = 'table' AND name <> 'sqlite_sequence'"
        names = ask(tables).scalars().all()
        return {name: [list(row) for row in ask(f"SELECT * FROM {name}")] for name in names}


def outcome(url, group, env_name, history_name):
    envs, histories, tables = GROUPS[group]
    engine = sa.create_engine(url, poolclass=sa.StaticPool)
    with engine.begin() as connection:
        version = "CREATE TABLE alembic_version (version_num VARCHAR(32) PRIMARY KEY)"
        for statement in (*tables, version, "INSERT INTO alembic_version VALUES ('r0')"):
            connection.exec_driver_sql(statement)
    before = contents(engine)

    error = None
    with tempfile.TemporaryDirectory() as folder:
        write_project(Path(folder), envs[env_name], histories[history_name])
        try:
            upgrade(Path(folder), url, env_name)
        except Exception as failure:
            error = f"{type(failure).__name__}: {failure}"
    after = contents(engine)
    engine.dispose()

    is_at_head = after["alembic_version"] == [[f"r{len(histories[history_name])}"]]
    is_right = after == before if env_name.startswith("dry") else is_at_head and error is None
    return {"is_right": is_right, "error": error, "tables": after}


def main(address, prefix, group, stride):
    logging.disable()
    envs, histories, _ = GROUPS[group]
    programs = list(product(SCHEMES, envs, histories))[:: int(stride)]
    for number, (scheme, env_name, history_name) in enumerate(programs):
        url = sa.make_url(f"{scheme}://{address}/{prefix}{number}?busy_timeout=0.02")
        result = outcome(url, group, env_name, history_name)
        print(json.dumps([[scheme, env_name, history_name], result]))


if __name__ == "__main__":
    main(*sys.argv[1:])
