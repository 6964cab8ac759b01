"""Copy a PostgreSQL database through its SQLAlchemy models, and compare every value afterwards.

Stop the programs that write to PostgreSQL first. Put in your two URLs and the import of your
models, and keep the option. The manual's "Coming from PostgreSQL" lists what is not copied.
"""

import sys
from collections import Counter

import sqlalchemy as sa
from models import Base

source = sa.create_engine("postgresql+psycopg://localhost/office", native_inet_types=False)
# Foreign keys are checked at the end, since a row may refer to a later one.
target = sa.create_engine("dqlite://127.0.0.1:9001/office?foreign_keys=false")


def order(connection, table):
    key = list(table.primary_key)
    if connection.engine is source:
        # Sort texts as SQLite does.
        key = [c.cast(sa.Text).collate("C") if isinstance(c.type, sa.String) else c for c in key]
        return key or [sa.text("tableoid, ctid")]
    # The order is the same: a rowid is the integer key, or else counts the inserted rows.
    without_rowid = sa.text("SELECT wr FROM pragma_table_list(:name)").bindparams(name=table.name)
    key = [sa.type_coerce(c, sa.Text) if isinstance(c.type, sa.Enum) else c for c in key]
    return key if connection.scalar(without_rowid) else [sa.text("_rowid_")]


def read(connection, table):
    values = [c.label(c.key) for c in table.c]
    # None does not always stand for NULL: it may be JSON's null.
    nulls = [c.is_(sa.null()).label(f"{c.key}__is_null") for c in table.c]
    query = sa.select(*values, *nulls).order_by(*order(connection, table))
    return connection.execute(query.execution_options(yield_per=1000)).mappings()


def count(connection, table):
    return connection.scalar(sa.select(sa.func.count()).select_from(table))


def copy(old, new, table):
    if count(new, table):
        sys.exit(f"nothing copied: the target already has rows in {table.name}; use a new database")
    computed = {c.key for c in table.c if c.computed is not None}
    insert = table.insert()
    for c in table.c:
        if c.key not in computed:
            keep_null = (sa.bindparam(f"{c.key}__is_null"), sa.null())
            insert = insert.values({c: sa.case(keep_null, else_=sa.bindparam(c.key, type_=c.type))})
    with read(old, table) as result:
        for rows in result.partitions():
            new.execute(insert, [{k: row[k] for k in row if k not in computed} for row in rows])


def compare(old, new, table, differences):
    for before, after in zip(read(old, table), read(new, table), strict=True):
        for key in before:
            if before[key] != after[key]:
                column = f"{table.name}.{key}"
                if column not in differences:
                    print(f"{column}: {before[key]!r} became {after[key]!r}")
                differences[column] += 1


differences = Counter()
with source.connect() as old, target.connect() as new:
    old.execution_options(isolation_level="REPEATABLE READ")
    old.exec_driver_sql("SET TIME ZONE 'UTC'")
    for name in sa.inspect(old).get_table_names():
        if name not in Base.metadata.tables:
            print(f"{name}: NOT COPIED, since it has no model")
    if not Base.metadata.tables:
        sys.exit("nothing copied: import the modules that define your models")

    Base.metadata.create_all(new)
    for table in Base.metadata.tables.values():
        copy(old, new, table)
    new.commit()

    for table in Base.metadata.tables.values():
        print(f"{table.name}: {count(new, table)} rows")
        compare(old, new, table, differences)
    for orphan in new.exec_driver_sql("PRAGMA foreign_key_check"):
        differences[f"{orphan.table} without {orphan.parent}"] += 1

if differences:
    sys.exit(f"copied, but rows differ: {dict(differences)}")
print("copied, and all rows are equal")
