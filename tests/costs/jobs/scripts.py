"""Jobs of programs that use the driver: connections, cursors, batches and pools."""

from __future__ import annotations

from datetime import UTC, datetime

TABLE = "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT)"
INSERT = "INSERT INTO item (name) VALUES (?)"
REPLACE = "REPLACE INTO item VALUES (1, ?)"
COUNT = "SELECT count(*) FROM item"


def add_items(count):
    """Return a statement that adds so many rows."""
    return (
        f"WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
        " INSERT INTO item (name) SELECT 'tea' FROM n"
    )


def used_connection(site, **options):
    """Return a connection that has written before; the first write costs an enrolment."""
    site.prepare(TABLE)
    db = site.connect(**options)
    db.execute("DELETE FROM item")
    db.commit()
    return db


def connect_and_query(site, connections):
    site.prepare(TABLE)
    with site.measured():
        for _ in range(connections):
            assert site.connect().execute(COUNT).fetchall() == [(0,)]


def connect_and_write(site, connections):
    site.prepare(TABLE)
    with site.measured():
        for _ in range(connections):
            db = site.connect()
            db.execute(INSERT, ["tea"])
            db.commit()


def statements_with_aware_times(site, count):
    site.prepare("CREATE TABLE log (at /* UTC */ /* uniform */ DATETIME)")
    db = used_connection(site)
    with site.measured():
        for _ in range(count):
            assert not db.execute("SELECT * FROM log WHERE at < ?", [datetime.now(UTC)]).fetchall()


def queries(site, count):
    cursor = used_connection(site).cursor()
    with site.measured():
        for _ in range(count):
            assert cursor.execute(COUNT).fetchone() == (0,)


def fetch_row_by_row(site, rows):
    site.prepare(TABLE, add_items(rows))
    db = site.connect()
    db.execute(COUNT).fetchall()
    with site.measured():
        assert len(list(db.execute("SELECT * FROM item"))) == rows


def autocommit_writes(site, count):
    db = used_connection(site, autocommit=True)
    with site.measured():
        for _ in range(count):
            db.execute(INSERT, ["tea"])


def write_and_commit(site, count, **options):
    db = used_connection(site, **options)
    with site.measured():
        for _ in range(count):
            db.execute(INSERT, ["tea"])
            db.commit()


def concurrent_write_and_commit(site, count):
    write_and_commit(site, count, begin="concurrent")


def concurrent_write_with_unordered_keys(site, count):
    write_and_commit(site, count, begin="concurrent", ordered_keys=False)


def create_table_and_commit(site, count, **options):
    db = used_connection(site, **options)
    with site.measured():
        for number in range(count):
            db.execute(f"CREATE TABLE t{number} (a)")
            db.commit()


def concurrent_create_table_and_commit(site, count):
    create_table_and_commit(site, count, begin="concurrent")


def concurrent_create_table_with_unordered_keys(site, count):
    create_table_and_commit(site, count, begin="concurrent", ordered_keys=False)


def writes_in_a_transaction_block(site, count):
    db = used_connection(site)
    with site.measured(), db.transaction():
        for _ in range(count):
            db.execute(INSERT, ["tea"])


def executemany_and_commit(site, rows):
    db = used_connection(site)
    with site.measured():
        assert db.executemany(INSERT, [["tea"]] * rows).rowcount == rows
        db.commit()


def script_in_a_transaction(site, statements):
    db = used_connection(site)
    inserts = "INSERT INTO item (name) VALUES ('tea');" * statements
    with site.measured():
        db.executescript(f"BEGIN; {inserts} COMMIT")
    assert db.execute(COUNT).fetchall() == [(statements,)]


def replaces(site, count, *, has_children=False, commits_each=True, **options):
    db = used_connection(site, **options)
    if has_children:
        db.execute("CREATE TABLE note (item REFERENCES item ON DELETE CASCADE)")
        db.commit()
    db.execute(REPLACE, ["first"])
    db.commit()
    with site.measured():
        for number in range(count):
            db.execute(REPLACE, [number])
            if commits_each:
                db.commit()
        db.commit()


def first_replace(site, _size):
    db = used_connection(site, autocommit=True)
    with site.measured():
        db.execute(REPLACE, ["tea"])


def autocommit_replaces(site, count):
    replaces(site, count, autocommit=True)


def replace_and_commit(site, count):
    replaces(site, count)


def concurrent_replace_and_commit(site, count):
    replaces(site, count, begin="concurrent")


def autocommit_replaces_of_a_parent(site, count):
    replaces(site, count, has_children=True, autocommit=True)


def replaces_of_a_parent_in_a_transaction(site, count):
    replaces(site, count, has_children=True, commits_each=False)


def script_of_replaces(site, statements):
    db = used_connection(site)
    db.executescript("CREATE TABLE note (item REFERENCES item ON DELETE CASCADE)")
    with site.measured():
        db.executescript("REPLACE INTO item VALUES (1, 'tea');" * statements)


def batch_of_replaces(site, statements):
    db = used_connection(site)
    db.execute_batch([(REPLACE, ["first"])])
    with site.measured():
        db.execute_batch([(REPLACE, ["tea"])] * statements)


def drop_table_and_commit(site, count):
    db = used_connection(site)
    db.executescript("".join(f"CREATE TABLE t{number} (a);" for number in range(count)))
    with site.measured():
        for number in range(count):
            db.execute(f"DROP TABLE t{number}")
            db.commit()


def batch(site, statements):
    db = used_connection(site)
    with site.measured():
        assert len(db.execute_batch([(INSERT, ["tea"])] * statements)) == statements


def batch_in_an_open_transaction(site, statements):
    db = used_connection(site)
    db.execute(INSERT, ["tea"])
    with site.measured():
        assert len(db.execute_batch([(INSERT, ["tea"])] * statements)) == statements


def fill_a_pool(site, connections):
    site.prepare(TABLE)
    with site.measured():
        site.pool(min_size=connections).wait(60)


def _used_pool(site):
    site.prepare(TABLE)
    pool = site.pool(min_size=1, max_size=1)
    with pool.connection() as db:
        db.execute(INSERT, ["tea"])
    return pool


def pooled_queries(site, count):
    pool = _used_pool(site)
    with site.measured():
        for _ in range(count):
            with pool.connection() as db:
                assert db.execute(COUNT).fetchall() == [(1,)]


def pooled_writes(site, count):
    pool = _used_pool(site)
    with site.measured():
        for _ in range(count):
            with pool.connection() as db:
                db.execute(INSERT, ["tea"])
