"""Random batches, with three oracles.

After a random batch, a random table is as if it had been created with the changed definition.
After a random history, it is as Alembic leaves it on SQLite, apart from what the log calls kept.
And one run of a history ends as a run for each of its revisions does.

`EXAMPLES=5000` runs more than the usual few, and `FIRST_EXAMPLE=n` begins with another seed.
"""

from __future__ import annotations

import os
import random
from collections import Counter
from contextlib import closing, suppress

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

import dqlite_dbapi
from tests.support.migrations import run_revisions
from tests.support.random_families import PARENTS, Family
from tests.support.random_histories import History
from tests.support.random_tables import VALUES, Changes, Schema, quote
from tests.support.recipes import enforce_foreign_keys

pytestmark = pytest.mark.slow

FIRST = int(os.environ.get("FIRST_EXAMPLE", "0"))
EXAMPLES = int(os.environ.get("EXAMPLES", "30"))
KEYS = "WITH n(i) AS (VALUES (1) UNION SELECT i + 1 FROM n WHERE i < 30) SELECT i FROM n"
OBJECTS = (
    "SELECT type, name, sql FROM sqlite_master"
    " WHERE name NOT LIKE 'sqlite%' AND name <> 'alembic_version' ORDER BY name"
)
ABOUT = [
    """SELECT cid, name, type, "notnull", trim(dflt_value, '()'), pk, hidden
    FROM pragma_table_xinfo(?)""",
    'SELECT "table", "from", "to", on_update, on_delete FROM pragma_foreign_key_list(?)',
    """SELECT iif(origin = 'c', i.name, origin), "unique", partial, seqno, x.name, "desc", coll
    FROM pragma_index_list(?) AS i, pragma_index_xinfo(i.name) AS x""",
    "SELECT wr, strict FROM pragma_table_list(?)",
    f"SELECT type, name, name = ? FROM ({OBJECTS})",
]


def rows(connection, sql, parameters=()):
    """The rows of a statement, with their types and in any order; or the code of its error."""
    try:
        cursor = connection.execute(sql, parameters)
        return sorted(map(repr, cursor.fetchall())) if cursor.description else cursor.rowcount
    except dqlite_dbapi.DatabaseError as error:
        if error.is_disconnect:
            raise
        return type(error).__name__


def clear(connection):
    connection.execute("PRAGMA foreign_keys = OFF")
    connection.execute("BEGIN")
    for kind, name, _ in connection.execute(OBJECTS).fetchall():
        connection.execute(f"DROP {kind} IF EXISTS {quote(name)}")
    connection.execute("DROP TABLE IF EXISTS alembic_version")


def create(connection, schema):
    for sql in schema.tables():
        connection.execute(sql)
    for table in ("parent", "uncle", "child"):
        connection.execute(f"INSERT INTO {table} {KEYS}")


def insert(schema, chance):
    numbers = [n for n in schema.plain if chance.random() < 0.85] or schema.plain
    listed = ", ".join(quote(schema.columns[n].name) for n in numbers)
    sql = f"INSERT INTO {quote(schema.table)} ({listed}) VALUES ({', '.join('?' * len(numbers))})"
    return sql, [chance.choice(VALUES) for _ in numbers]


def fill(connection, schema):
    """Create the schema with some rows. The last one is deleted, which AUTOINCREMENT remembers."""
    clear(connection)
    create(connection, schema)
    for _ in range(6):
        rows(connection, *insert(schema, schema.random))
    if schema.has_rowid:
        table = quote(schema.table)
        ends = f"SELECT min(rowid) FROM {table} UNION SELECT max(rowid) FROM {table}"
        connection.execute(f"DELETE FROM {table} WHERE rowid IN ({ends})")
    for sql in schema.dependents():
        connection.execute(sql)
    connection.execute("COMMIT")


def create_changed(reference, source, schema):
    """Create the changed schema, with the rows of `source`; False if they do not fit."""
    copied = {quote(c.name): c.value for c in schema.columns.values() if c.value}
    if schema.has_rowid:
        copied = {"rowid": "rowid", **copied}
    table, marks = quote(schema.table), ", ".join("?" * len(copied))
    found = source.execute(f"SELECT {', '.join(copied.values())} FROM {table}").fetchall()
    clear(reference)
    create(reference, schema)
    sql = f"INSERT OR ABORT INTO {table} ({', '.join(copied)}) VALUES ({marks})"
    fits = all(rows(reference, sql, row) == 1 for row in found)
    if any("AUTOINCREMENT" in (part.inline or "") for part in schema.parts):
        reference.execute("DELETE FROM sqlite_sequence")
        for row in source.execute("SELECT * FROM sqlite_sequence").fetchall():
            reference.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", row)
    for sql in schema.dependents():
        reference.execute(sql)
    reference.execute("COMMIT")
    return fits


def behaviour(connection, schema, seed):
    """What the database says about itself, and what it does with some writes."""
    chance, table = random.Random(seed), quote(schema.table)
    contents = [
        f"SELECT {'rowid, ' * schema.has_rowid}* FROM {table}",
        "SELECT * FROM log",
        "SELECT count(*) FROM child",
        *(f"SELECT * FROM {part.name}" for part in schema.parts if part.kind == "VIEW"),
    ]
    seen = [connection.execute(sql, (schema.table,)).fetchall() for sql in ABOUT]
    seen = [sorted(found, key=repr) for found in seen]
    seen += [rows(connection, sql) for sql in ["PRAGMA integrity_check", *contents]]
    seen.append(rows(connection, 'SELECT "table", "to" FROM pragma_foreign_key_list(\'child\')'))
    connection.execute("PRAGMA foreign_keys = ON")
    connection.execute("BEGIN")
    seen += [rows(connection, *insert(schema, chance)) for _ in range(8)]
    for number in schema.plain:
        name = quote(schema.columns[number].name)
        for value in (chance.choice([5, 8, 13, 9, None, "X)", "long text"]), "ab"):
            where = f"{name} = (SELECT max({name}) FROM {table})"
            seen.append(rows(connection, f"UPDATE {table} SET {name} = ? WHERE {where}", (value,)))
        seen.append(rows(connection, f"SELECT count(*) FROM {table} WHERE {name} IN ('AB', 'ab ')"))
    for sql in ("parent WHERE id % 2", "uncle WHERE id % 3"):
        seen.append(rows(connection, f"DELETE FROM {sql}"))
    seen += [rows(connection, sql) for sql in [*contents, f"DELETE FROM {table}", *contents]]
    connection.execute("ROLLBACK")
    return seen


def try_example(seed, db, subject, reference):
    """Return what became of the table: "refused", "rebuilt" or "altered"."""
    schema = Schema(seed)
    table = quote(schema.table)
    fill(subject, schema)
    changes = Changes(schema)
    is_lossy = any(rows(subject, f"SELECT 1 FROM {table} WHERE {each}") for each in changes.losses)
    is_possible = not (changes.is_impossible or is_lossy) and create_changed(
        reference, subject, schema
    )
    state = [OBJECTS, f"SELECT * FROM {table}", "SELECT * FROM log"]
    before = [rows(subject, sql) for sql in state]

    def upgrade(op):
        with op.batch_alter_table(schema.table, recreate=changes.recreate) as batch:
            for call in changes.calls:
                call(batch)

    place = "SELECT rootpage, sql FROM sqlite_master WHERE name = ?"
    page, _ = subject.execute(place, (schema.table,)).fetchone()
    with db.connect() as connection:
        if not is_possible:
            with pytest.raises((CommandError, sa.exc.IntegrityError, sa.exc.OperationalError)):
                run_revisions(connection, [upgrade])
            assert [rows(subject, sql) for sql in state] == before
            return "refused"
        run_revisions(connection, [upgrade])
    assert behaviour(subject, schema, seed) == behaviour(reference, schema, seed)
    new_page, sql = subject.execute(place, (schema.table,)).fetchone()
    if new_page == page:
        return "altered"
    assert all(column.comment.strip() in sql for column in schema.columns.values())
    return "rebuilt"


@pytest.mark.timeout(max(120, EXAMPLES))
def test_a_batch_changes_what_it_names_and_nothing_else(make_engine, members, database):
    db = make_engine("&foreign_keys=false")  # a random key may have no parent
    outcomes = Counter()
    subject, reference = (
        dqlite_dbapi.connect(members.addresses, name, autocommit=True)
        for name in (database, f"{database}_reference")
    )
    with closing(subject), closing(reference):
        for seed in range(FIRST, FIRST + EXAMPLES):
            try:
                outcomes[try_example(seed, db, subject, reference)] += 1
            except BaseException:
                print(f"FIRST_EXAMPLE={seed} EXAMPLES=1")
                raise
    print(dict(outcomes))
    # An example is refused only if its changed definition is impossible; most must not be.
    assert min(outcomes["altered"], outcomes["rebuilt"]) >= EXAMPLES // 5
    assert EXAMPLES // 50 <= outcomes["refused"] <= (EXAMPLES + 2) // 3


# --- the second oracle: Alembic itself, on SQLite


def outline(engine):
    """The columns and rows of the table t, and its rules as plain SQLite reflects them."""
    with engine.connect() as connection:
        ask = connection.exec_driver_sql
        # By name: Alembic puts a new column anywhere if the batch then drops the last old one.
        columns = sorted(row[1:] for row in ask(ABOUT[0], ("t",)))
        listed = ", ".join(column[0] for column in columns)
        found = [repr(row) for row in ask(f"SELECT {listed} FROM t ORDER BY CAST(id AS integer)")]
        own = "tbl_name = 't' AND name NOT GLOB 'ix__alembic_tmp_*'"  # duplicates, by accident
        stored = ask(f"SELECT sql FROM sqlite_master WHERE {own} AND sql NOTNULL").all()
    with sa.create_engine("sqlite://", poolclass=sa.NullPool).connect() as connection:
        for (sql,) in sorted(stored, key=lambda row: "CREATE TABLE" not in row[0]):
            connection.exec_driver_sql(sql)
        seen = sa.inspect(connection)
        rules = {
            *((c["name"], c["sqltext"].replace('"', "")) for c in seen.get_check_constraints("t")),
            *((None, f"UNIQUE {c['column_names']}") for c in seen.get_unique_constraints("t")),
            *((c["name"], f"{c['unique']} {c['column_names']}") for c in seen.get_indexes("t")),
            *(
                (c["name"], f"{c['constrained_columns']} {c['options']}")
                for c in seen.get_foreign_keys("t")
            ),
        }
    return columns, found, rules


def try_history(seed, db, plain):
    """Run a history on both databases until it fails on one; return what became of each batch."""
    history, outcomes = History(seed), []
    upgrade = history.first()
    for engine in (db, plain):
        with engine.begin() as connection:
            for table in ("t", "p", "_alembic_tmp_t"):
                connection.exec_driver_sql(f"DROP TABLE IF EXISTS {table}")
        release(engine, upgrade)
    for _ in range(4):
        before = outline(db)
        upgrade = history.following(sa.Table("t", sa.MetaData(), autoload_with=plain))
        try:
            release(plain, upgrade)
        except sa.exc.SQLAlchemyError, KeyError, ValueError:
            return [*outcomes, "fails on SQLite"]
        try:
            release(db, upgrade)
        except CommandError as error:
            if "the value 'x'" not in str(error):  # which SQLite has turned into 0
                raise
            assert outline(db) == before
            return [*outcomes, "refused"]
        (*ours, our_rules), (*theirs, their_rules) = outline(db), outline(plain)
        assert ours == theirs
        assert their_rules <= our_rules
        outcomes.append("same" if our_rules == their_rules else "kept more")
    return outcomes


def release(engine, *upgrades):
    with engine.connect() as connection:
        connection.exec_driver_sql("DROP TABLE IF EXISTS alembic_version")
        connection.commit()
        run_revisions(connection, upgrades)
        connection.commit()


@pytest.mark.timeout(max(120, EXAMPLES))
@pytest.mark.filterwarnings("ignore::UserWarning", "ignore::sqlalchemy.exc.SAWarning")
def test_random_migration_history_gives_the_same_result_as_on_sqlite(make_engine):
    db = make_engine("&foreign_keys=false")  # as on the file
    plain = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
    outcomes = Counter()
    with closing(plain.raw_connection().driver_connection):
        for seed in range(FIRST, FIRST + (EXAMPLES + 1) // 2):
            try:
                outcomes.update(try_history(seed, db, plain))
            except BaseException:
                print(f"FIRST_EXAMPLE={seed} EXAMPLES=1")
                raise
    print(dict(outcomes))
    assert outcomes["same"] >= EXAMPLES // 4


def relatives(engine):
    """For the name of each row: the name of its parent, its key, and its note."""
    query = "SELECT x.name, p.name, x.id, x.note FROM {} AS x LEFT JOIN {} AS p ON p.id = x.up"
    with engine.connect() as connection:
        ask = connection.exec_driver_sql
        assert ask("PRAGMA foreign_key_check").all() == []
        return {row[0]: row[1:] for pair in PARENTS.items() for row in ask(query.format(*pair))}


def create_family(engine, schema):
    with engine.begin() as connection:
        for name in ("jobs", *reversed(PARENTS)):
            connection.exec_driver_sql(f"DROP TABLE IF EXISTS {name}")
        for sql in schema:
            connection.exec_driver_sql(sql)


def try_family(seed, db, plain):
    """Run two revisions with writes on both databases; return what became of the rows."""
    family = Family(seed)
    schema = list(family.schema())
    for engine in (db, plain):
        create_family(engine, schema)
    before, upgrades = relatives(db), [family.revision(), family.revision()]
    release(plain, *upgrades)
    try:
        release(db, *upgrades)
    except sa.exc.IntegrityError as error:
        refusal = "another parent" if "another parent" in str(error) else "no parent"
        assert relatives(db) == before
        return refusal
    ours, theirs = relatives(db), relatives(plain)
    for name, (parent, *_) in ours.items():
        assert parent is None or parent == before[name][0]
    for name, (parent, *values) in theirs.items():
        assert list(ours[name][1:]) == values
        assert parent in (None, ours[name][0])
    return "same" if ours == theirs else "kept more"


@pytest.mark.timeout(max(120, EXAMPLES))
def test_random_migrations_never_attach_a_child_row_to_the_wrong_parent(make_engine):
    db = make_engine("&foreign_keys=true")
    plain = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
    enforce_foreign_keys(plain)
    outcomes = Counter()
    with closing(plain.raw_connection().driver_connection):
        for seed in range(FIRST, FIRST + EXAMPLES):
            try:
                outcomes[try_family(seed, db, plain)] += 1
            except BaseException:
                print(f"FIRST_EXAMPLE={seed} EXAMPLES=1")
                raise
    print(dict(outcomes))
    assert min(outcomes["same"], outcomes["another parent"]) >= EXAMPLES // 6


# --- the third oracle: a run for each revision


def contents(engine):
    with engine.connect() as connection:
        queries = [OBJECTS, *(f"SELECT * FROM {table}" for table in PARENTS)]
        return [connection.exec_driver_sql(sql).all() for sql in queries]


def try_one_run(seed, db):
    """Write a history from the revisions that pass one by one, and return its length."""
    family, history = Family(seed), []
    schema = list(family.schema())
    create_family(db, schema)
    for _ in range(16):
        upgrade = family.any_revision()
        with suppress(sa.exc.IntegrityError, sa.exc.OperationalError, CommandError):
            release(db, upgrade)
            history.append(upgrade)
    wanted = contents(db)
    create_family(db, schema)
    release(db, *history)
    assert contents(db) == wanted
    return len(history)


@pytest.mark.timeout(max(120, EXAMPLES))
def test_running_all_revisions_at_once_equals_running_them_one_by_one(make_engine):
    db, lengths = make_engine("&foreign_keys=true"), []
    for seed in range(FIRST, FIRST + (EXAMPLES + 2) // 3):
        print(f"FIRST_EXAMPLE={seed} EXAMPLES=1")
        lengths.append(try_one_run(seed, db))
    assert sum(lengths) >= 6 * len(lengths)
