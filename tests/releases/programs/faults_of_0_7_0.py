"""Usage: faults_of_0_7_0.py ADDRESS DIRECTORY. Runs the programs that 0.7.0 got wrong.

Each function fills two databases: NAME_wrong meets the fault, and NAME_right stores the same rows
in a way that avoids it.
"""

import io
import subprocess
import sys
import uuid
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import sqlalchemy as sa
from alembic.autogenerate import produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.orm import Session, registry

import dqlite_dbapi
from dqlite_node import Node

NOON = datetime(2027, 3, 1, 12)
TOKYO = [datetime(2027, 3, 1, 5, 0, 0, us, ZoneInfo("Asia/Tokyo")) for us in (0, 999_999)]


def create(connection, *columns, rows=()):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *columns)
    table.create(connection)
    for row in rows:
        connection.execute(table.insert(), row)
    connection.commit()
    return table


def operations(connection):
    return Operations(MigrationContext.configure(connection))


def cleanup(connection, is_wrong):
    now = datetime.now(UTC).replace(tzinfo=None)
    t = create(connection, sa.Column("created", sa.DateTime), rows=[{"created": now}] * 25)
    age = timedelta(days=30)
    is_old = t.c.created + age < sa.func.now() if is_wrong else t.c.created < now - age
    connection.execute(t.delete().where(is_old))


def values(connection, is_wrong):
    types = {"expires": sa.DateTime, "document": sa.JSON, "day": sa.Date, "cents": sa.Integer}
    row = {"expires": NOON, "document": {"a": 1}, "day": NOON.date(), "cents": 1001}
    t = create(connection, *(sa.Column(*each) for each in types.items()), rows=[row, row, {}])
    wrong = {
        "expires": t.c.expires + timedelta(days=30),
        "document": sa.cast({"a": 2}, sa.JSON),
        "day": t.c.expires,
        "cents": t.c.cents * Decimal("1.075"),
    }
    connection.execute(t.update().filter_by(id=2).values(wrong if is_wrong else row))


def rebuild(op):
    """A revision."""
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.String)
    with op.batch_alter_table("t", copy_from=sa.Table("t", sa.MetaData(), *columns)) as batch:
        batch.alter_column("name", nullable=False, existing_type=sa.String)
    notes = sa.table("notes", sa.column("at", sa.DateTime), sa.column("text", sa.String))
    op.bulk_insert(notes, [{"at": TOKYO[0], "text": "a\tb"}])


def offline(connection, is_wrong):
    with closing(
        dqlite_dbapi.connect(connection.engine.url.render_as_string().split("?")[0])
    ) as db:
        db.executescript("""
            CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, name VARCHAR COLLATE NOCASE);
            CREATE TABLE children (parent INTEGER REFERENCES t ON DELETE CASCADE);
            CREATE TABLE notes (at DATETIME, text VARCHAR);
            CREATE UNIQUE INDEX one_name ON t (name);
            CREATE TRIGGER audit AFTER UPDATE ON t BEGIN SELECT 1; END;
            INSERT INTO t VALUES (1, 'a');
            INSERT INTO children VALUES (1)
        """)
        print(connection.engine.url.database, datetime.now(UTC).isoformat())
        script = io.StringIO()
        options = {"as_sql": True, "literal_binds": True, "transactional_ddl": False}
        if is_wrong:
            options["output_buffer"] = script
            context = MigrationContext.configure(url=connection.engine.url, opts=options)
        else:
            context = MigrationContext.configure(connection)
        with context.begin_transaction():
            rebuild(Operations(context))
        db.executescript(script.getvalue())


def offsets(connection, is_wrong):
    t = create(connection, sa.Column("at", sa.DateTime(timezone=True)), rows=[{"at": NOON}, {}])
    insert = sa.text("INSERT INTO t (at) VALUES (:at)") if is_wrong else t.insert()
    connection.execute(insert, [{"at": each} for each in TOKYO])


def reconnect(connection, is_wrong):
    connection.exec_driver_sql("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
    connection.exec_driver_sql("CREATE TABLE items (order_id, count CHECK (count > 0))")
    connection.commit()
    engine = sa.create_engine(connection.engine.url, isolation_level="AUTOCOMMIT")
    with engine.execution_options(isolation_level="SERIALIZABLE").connect() as worker:
        for key, count in (1, 1), (2, 0), (3, 1):
            with suppress(sa.exc.IntegrityError), worker.begin():
                worker.exec_driver_sql("INSERT INTO orders VALUES (?)", (key,))
                worker.exec_driver_sql("INSERT INTO items VALUES (?, ?)", (key, count))
            if is_wrong:
                worker.invalidate()  # as a disconnect does
    engine.dispose()


def index(connection, is_wrong):
    t = create(connection, sa.Column("email", sa.String))
    unique = sa.Index("one_email", sa.func.lower(t.c.email), unique=True)
    if is_wrong:
        revision = produce_migrations(MigrationContext.configure(connection), t.metadata)
        assert "one_email" not in render_python_code(revision.upgrade_ops)
    else:
        unique.create(connection)
    for email in "ann@example.org", "Ann@example.org", "bob@example.org", None, None:
        with suppress(sa.exc.IntegrityError):
            connection.execute(t.insert(), {"email": email})


def numbers(connection, is_wrong):
    class Invoice:
        pass

    following = sa.text("(SELECT coalesce(max(number), 0) + 1 FROM t)")
    t = create(connection, sa.Column("number", sa.Integer, default=following))
    registry().map_imperatively(Invoice, t)
    with Session(connection) as session:
        for size in [3] if is_wrong else [1, 1, 1]:
            session.add_all([Invoice() for _ in range(size)])
            session.commit()


def hyphens(connection, is_wrong):
    create(connection, sa.Column("token", sa.Uuid), rows=[{"token": uuid.UUID(int=1)}])
    token = uuid.UUID(int=2)
    connection.exec_driver_sql(
        "INSERT INTO t VALUES (2, ?)", (str(token) if is_wrong else token.hex,)
    )


def defaults(connection, is_wrong):
    random, now = sa.text("gen_random_uuid()"), sa.func.now()
    create(
        connection,
        sa.Column("code", sa.String(36) if is_wrong else sa.Uuid, server_default=random),
        sa.Column("made", sa.Date if is_wrong else sa.DateTime, server_default=now),
        sa.Column("slot", sa.Interval, server_default="30 minutes"),
    )
    if is_wrong:
        op = operations(connection)
        op.alter_column("t", "code", type_=sa.Uuid, existing_type=sa.String(36))
        op.alter_column("t", "made", type_=sa.DateTime, existing_type=sa.Date)
    connection.exec_driver_sql("INSERT INTO t DEFAULT VALUES")


def amounts(connection, is_wrong):
    create(connection, sa.Column("amount", sa.Numeric(10, 2)))
    rows = f'id,amount\n1,9.50\n2,"{"1,234.50" if is_wrong else "1234.50"}"\n'
    Path("t.csv").write_text(rows)
    url = str(connection.engine.url).partition("?")[0]
    subprocess.run(
        [sys.executable, "-m", "dqlite_dbapi", "load", url, "t.csv"], check=True, stdout=sys.stderr
    )


FAULTS = cleanup, values, offline, offsets, reconnect, index, numbers, hyphens, defaults, amounts
address, directory = sys.argv[1:]
with Node(address, directory):
    for fill in FAULTS:
        for outcome in "wrong", "right":
            url = f"dqlite://{address}/{fill.__name__}_{outcome}?timezone=utc&foreign_keys=true"
            with sa.create_engine(url, poolclass=sa.NullPool).connect() as opened:
                fill(opened, outcome == "wrong")
                opened.commit()
