"""No migration gives a row to another parent, although cascades do not run in it."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from dqlite_dbapi.sql import split
from sqlalchemy_dqlite.migrations.keys.parent_row_log import ParentLog
from tests.support.migrations import run_revisions

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE roles (id INTEGER PRIMARY KEY, name TEXT, note TEXT);
CREATE TABLE grants (who, role INTEGER DEFAULT 1 REFERENCES roles ON DELETE {0} ON UPDATE {0});
INSERT INTO roles (name) VALUES ('staff'), ('guest');
INSERT INTO grants VALUES (10, 1), (11, 2), (12, 2);
"""
DELETE, ADMIN = "DELETE FROM roles WHERE id = 2;", "INSERT INTO roles (name) VALUES ('admin');"
GUEST = "INSERT INTO roles (name) VALUES ('guest');"
SWAP = "UPDATE roles SET id = -id; UPDATE roles SET id = 3 + id;"
TREE = """
CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree ON UPDATE CASCADE);
INSERT INTO tree VALUES (1, 3), (2, 1), (3, 2);
"""
PAIRS = """
CREATE TABLE p (a {0}, "b b" {0}, note, PRIMARY KEY (a, "b b")) WITHOUT ROWID;
CREATE TABLE c (n PRIMARY KEY, a, b, FOREIGN KEY (a, b) REFERENCES p ON DELETE CASCADE)
    WITHOUT ROWID;
INSERT INTO p VALUES (1, 2, 'old'), (1, 3, 'other'); INSERT INTO c VALUES (1, 1, 2);
"""
NEW = "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT, note TEXT);"
REPLACE_TABLE = "DROP TABLE roles; ALTER TABLE new RENAME TO roles;"
RENUMBER = "INSERT INTO new (name) SELECT name FROM roles ORDER BY 1"
STAFF = "INSERT INTO roles (name) VALUES ('staff');"
NAMED = """
CREATE TABLE kinds ({} PRIMARY KEY, {}, note);
CREATE TABLE c (k REFERENCES kinds ON DELETE CASCADE);
INSERT INTO kinds VALUES (1, 'guest', 'old'); INSERT INTO c VALUES (1); DELETE FROM kinds;
INSERT INTO kinds VALUES (1, '{}', 'new');
"""
RESEED = "DROP TABLE roles;" + NEW.replace("new", "roles") + STAFF + ADMIN
COPY_GRANTS = """
CREATE TABLE g (who, role REFERENCES roles); INSERT INTO g SELECT who, {} FROM grants;
DROP TABLE grants; ALTER TABLE g RENAME TO grants;
"""
BEFORE = [(10, "staff"), (11, "guest"), (12, "guest")]


@pytest.fixture
def scheme():
    return "dqlite"


@pytest.fixture
def db(make_engine, request):
    engine = make_engine("&foreign_keys=true")
    with engine.begin() as connection:
        for sql in split(SCHEMA.format(getattr(request, "param", "CASCADE"))):
            connection.exec_driver_sql(sql)
    return engine


def rebuild(op):
    for table, column in (("roles", "note"), ("grants", "role")):
        for old, new in ((column, "renamed"), ("renamed", column)):
            with op.batch_alter_table(table, recreate="always") as batch:
                batch.alter_column(old, new_column_name=new)


def migrate(db, *revisions):
    def script(text):
        return lambda op: [op.execute(sql) for sql in split(text)]

    with db.connect() as connection:
        run_revisions(connection, [each if callable(each) else script(each) for each in revisions])


def grants(db):
    with db.connect() as connection:
        ask = connection.exec_driver_sql
        assert ask("SELECT name FROM sqlite_temp_master").all() == []
        assert not connection.connection.executor.has_temp_schema
        return ask("SELECT who, name FROM grants JOIN roles ON id = role ORDER BY 1").all()


@pytest.mark.oldest
@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize("db", ["CASCADE", "SET NULL", "SET DEFAULT", "NO ACTION"], indirect=True)
def test_reusing_a_deleted_parent_key_fails_with_the_rows_and_a_hint(db):
    told = r"2 rows of grants with role IN \(2\) .* in roles.*delete or update these rows"
    with pytest.raises(sa.exc.IntegrityError, match=told):
        migrate(db, DELETE + ADMIN)
    assert grants(db) == BEFORE


@pytest.mark.parametrize(
    "revisions",
    [
        [DELETE, rebuild, ADMIN],
        [DELETE, ADMIN, "COMMIT"],
        ["DELETE FROM roles WHERE id = 9", "SELECT 1", DELETE, "SELECT 1", ADMIN],
        ["DELETE FROM roles WHERE id = 9", "SELECT 1", RESEED],
        [SWAP],
        ["CREATE TABLE copy AS SELECT * FROM roles", RESEED],
        ["UPDATE grants SET role = 3 - role", RESEED],
        [COPY_GRANTS.format("role"), RESEED],
        [RESEED, COPY_GRANTS.format("role")],
        ["PRAGMA foreign_keys = OFF", DELETE + ADMIN],
        [DELETE + ADMIN, "UPDATE roles SET note = 1"],
        [
            "CREATE TABLE p (n, k AS (n + 1) UNIQUE); CREATE TABLE c (k REFERENCES p (k))",
            "INSERT INTO p VALUES (1), (2); INSERT INTO c VALUES (2)",
            "UPDATE p SET n = n - 1",
        ],
        [rebuild, "DROP TABLE roles", NEW.replace("new", "roles"), STAFF, ADMIN],
        [NEW, RENUMBER, REPLACE_TABLE],
        [
            "ALTER TABLE roles ADD code; UPDATE roles SET code = id",
            "REPLACE INTO roles VALUES (2, 'admin', NULL, 2)",
        ],
        [NAMED.format("id TEXT", "kind_name", "admin")],
        ["UPDATE roles SET note = 1, rowid = rowid - 1", ADMIN],
        ["UPDATE roles SET (note, id) = (1, id - 1)", ADMIN],
        ["REPLACE INTO roles VALUES (2, 'admin', NULL)"],
        [ADMIN, "UPDATE OR REPLACE roles SET id = 2 WHERE id = 3"],
        *(
            [
                f"CREATE UNIQUE INDEX i ON roles ({term})",
                "REPLACE INTO roles VALUES (0, 'GUEST', 1)",
                ADMIN,
            ]
            for term in ("name COLLATE NOCASE", "lower(name) DESC")
        ),
        [
            f"CREATE TABLE t (n); CREATE TRIGGER x AFTER INSERT ON t BEGIN {DELETE} {ADMIN} END",
            "INSERT INTO t VALUES (1)",
        ],
        [DELETE, ADMIN, "ALTER TABLE roles RENAME TO r; ALTER TABLE grants RENAME role TO r"],
        [DELETE, "SAVEPOINT s; DELETE FROM grants; CREATE TABLE t (n); ROLLBACK TO s", ADMIN],
        [DELETE, ADMIN, "UPDATE grants SET role = 1 WHERE who = 11"],
        [TREE, "UPDATE tree SET id = id - 1; INSERT INTO tree VALUES (3, NULL)"],
        [PAIRS.format("INT"), "REPLACE INTO p VALUES (1, 2, 'new')"],
        [PAIRS.format("TEXT"), 'UPDATE p SET "b b" = "b b" - 1'],
    ],
)
def test_migration_fails_if_child_rows_would_get_a_different_parent(db, revisions):
    with pytest.raises(sa.exc.IntegrityError, match="another parent"):
        migrate(db, *revisions)
    assert grants(db) == BEFORE


@pytest.mark.parametrize(
    "revisions",
    [
        [DELETE, GUEST],
        [DELETE + "INSERT INTO roles VALUES (2, 'guest', 1); UPDATE roles SET note = 2"],
        [
            "CREATE TABLE p (k TEXT COLLATE NOCASE PRIMARY KEY, name)",
            "CREATE TABLE c (k REFERENCES p); INSERT INTO p VALUES ('a', 'x'), ('1', 'y')",
            (
                "DELETE FROM p; INSERT INTO p VALUES ('a', 'v'), ('1', 'w');"
                "INSERT INTO c VALUES ('A'), (1)"
            ),
        ],
        [NEW, RENUMBER, "UPDATE grants SET role = 3 - role;" + REPLACE_TABLE],
        [NEW, RENUMBER, COPY_GRANTS.format("3 - role") + REPLACE_TABLE],
        [NEW, "INSERT INTO new SELECT * FROM roles", REPLACE_TABLE],
        [NEW, REPLACE_TABLE, STAFF, GUEST],
        [
            NEW,
            "INSERT INTO new SELECT id, 0, name FROM roles;" + REPLACE_TABLE,
            "UPDATE roles SET name = note",
        ],
        [
            "DROP TABLE roles",
            NEW.replace("new", "roles"),
            GUEST,
            STAFF,
            "UPDATE grants SET role = 3 - role",
        ],
        ["ALTER TABLE roles ADD code", "REPLACE INTO roles VALUES (2, 'guest', NULL, 'g')"],
        [NAMED.format("id INTEGER", "label", "guest")],
        [NAMED.format("code TEXT", "name", "visitor")],
        [DELETE, rebuild, GUEST, rebuild],
        [DELETE, "ALTER TABLE roles DROP COLUMN note", GUEST],
        ["REPLACE INTO roles VALUES (2, 'guest', 'a new note')"],
        ["DELETE FROM roles WHERE 0; INSERT OR IGNORE INTO roles VALUES (2, 'admin', 1)", ADMIN],
        [SWAP, "UPDATE grants SET role = 3 - role"],
        ["UPDATE roles SET id = -id; UPDATE roles SET id = -id"],
        [f"SAVEPOINT s; {DELETE} {ADMIN} ROLLBACK TO s; RELEASE s"],
        [TREE, "UPDATE tree SET id = id - 1, up = up - 1"],
        [PAIRS.format("TEXT"), "REPLACE INTO p VALUES (1, 2, 'new')"],
    ],
)
def test_migration_may_replace_parent_rows_if_children_keep_the_same_parent(db, revisions):
    migrate(db, *revisions)
    assert grants(db) == BEFORE


@pytest.mark.parametrize("db", ["NO ACTION"], indirect=True)
def test_child_keys_may_be_updated_before_their_parent_keys(db):
    migrate(db, "UPDATE grants SET role = 3 - role", SWAP)
    assert grants(db) == BEFORE


def delete_in_block(op):
    with op.get_context().autocommit_block():
        op.execute(DELETE)


@pytest.mark.parametrize(
    ("first", "admins"),
    [
        (DELETE + "DELETE FROM grants WHERE role = 2", [13]),
        (delete_in_block, [13]),
        ("PRAGMA foreign_keys = OFF;" + DELETE, [11, 12, 13]),
    ],
)
def test_each_suggested_remedy_lets_a_parent_key_be_reused(db, first, admins):
    migrate(db, first, ADMIN, "INSERT INTO grants VALUES (13, 2)")
    assert [who for who, name in grants(db) if name == "admin"] == admins


def test_delete_cascades_and_warns_after_an_earlier_revision_disabled_keys(db, own_log):
    migrate(db, "PRAGMA foreign_keys = OFF", delete_in_block, ADMIN)
    assert grants(db) == BEFORE[:1]
    assert "an earlier revision has switched foreign keys off" in own_log.text


def in_block(text):
    def revision(op):
        with op.get_context().autocommit_block():
            for sql in split(text):
                op.execute(sql)

    return revision


@pytest.mark.parametrize(
    "text",
    [
        f"{NEW}; INSERT INTO new SELECT * FROM roles; {REPLACE_TABLE}",
        "REPLACE INTO roles VALUES (2, 'guest', 1)",
        f"DELETE FROM roles; {STAFF}; {GUEST}",
    ],
)
def test_replacing_a_parent_keeps_children_after_a_revision_disabled_keys(db, text):
    migrate(db, "PRAGMA foreign_keys = OFF", in_block(text))
    assert grants(db) == BEFORE


def test_replace_may_rename_a_parent_after_an_earlier_revision_disabled_keys(db):
    migrate(db, "PRAGMA foreign_keys = OFF", "REPLACE INTO roles VALUES (2, 'visitor', NULL)")
    assert grants(db)[1:] == [(11, "visitor"), (12, "visitor")]


def test_delete_cascades_after_an_earlier_revision_enabled_foreign_keys(db, make_engine):
    migrate(make_engine("&foreign_keys=false"), "PRAGMA foreign_keys = ON", delete_in_block, ADMIN)
    assert grants(db) == BEFORE[:1]


def test_the_orphans_of_a_temporary_trigger_fail_the_run(db):
    trigger = f"CREATE TEMP TRIGGER x AFTER UPDATE ON roles BEGIN {DELETE} END"
    with pytest.raises(sa.exc.IntegrityError, match="2 rows break"):
        migrate(db, trigger, "UPDATE roles SET note = 1")


def test_parent_tracking_does_not_affect_rowcount_or_lastrowid(db):
    def revision(op):
        run = op.get_bind().exec_driver_sql
        assert run("DELETE FROM roles WHERE id = ?", [(1,), (2,)]).rowcount == 2
        run("INSERT INTO roles VALUES (?, ?, NULL)", [(1, "staff"), (2, "guest")])
        assert run("INSERT INTO grants VALUES (13, NULL)").lastrowid == 4

    migrate(db, revision)
    assert grants(db) == BEFORE


@pytest.mark.parametrize(
    ("revision", "told"), [(DELETE, "2 rows break"), (DELETE + ADMIN, "another parent")]
)
def test_strict_migrations_false_turns_foreign_key_errors_into_warnings(
    db, make_engine, own_log, revision, told
):
    migrate(make_engine("&foreign_keys=true&strict_migrations=false"), revision)
    assert (11, "guest") not in grants(db)
    assert told in own_log.text


def test_parent_tracking_records_only_changed_keys_and_each_only_once(db):
    def revision(op):
        run = op.get_bind().exec_driver_sql
        for sql, rows in (
            ("DELETE FROM roles WHERE id = 3", 2),
            ("UPDATE roles SET note = 1", 2),
            ("INSERT INTO roles VALUES (4, 'new', NULL)", 1),
            ("INSERT INTO more VALUES (4), (NULL)", 2),
            ("UPDATE more SET role = 4 WHERE role ISNULL", 1),
        ):
            before = run("SELECT total_changes()").scalar()
            run(sql)
            assert run("SELECT total_changes()").scalar() - before == rows
        assert "Program" not in [row[1] for row in run("EXPLAIN UPDATE roles SET note = 1")]

    migrate(db, ADMIN + "CREATE TABLE more (role REFERENCES roles)", revision)


@pytest.mark.parametrize(
    ("parent", "key", "child", "value"),
    [("INT", 1, "TEXT", "'01'"), ("TEXT", 1, "", 1), ("TEXT COLLATE NOCASE", "'a'", "TEXT", "'A'")],
)
@pytest.mark.parametrize("columns", ["k", "k, n"])
def test_reused_parent_key_is_detected_with_any_affinity_or_collation(
    db, parent, key, child, value, columns
):
    tables = f"""
    CREATE TABLE p (k {parent}, n INT, name TEXT UNIQUE, PRIMARY KEY ({columns}));
    CREATE TABLE c (k {child}, n INT, FOREIGN KEY ({columns}) REFERENCES p);
    CREATE INDEX i ON c (k, n);
    INSERT INTO p VALUES ({key}, 1, 'old'); INSERT INTO c VALUES ({value}, 1)
    """
    with pytest.raises(sa.exc.IntegrityError, match="another parent"):
        migrate(db, tables, "DELETE FROM p", f"INSERT INTO p VALUES ({key}, 1, 'new')")


def test_orphans_are_found_by_the_index_of_the_child(db, monkeypatch):
    queries, original = [], ParentLog.orphan_query

    def record(log, key):
        queries.append(original(log, key))
        return queries[-1]

    def explain(op):
        plan = op.get_bind().exec_driver_sql(f"EXPLAIN QUERY PLAN {queries[0]}").all()
        assert plan[0][3].startswith("SEARCH c USING")

    monkeypatch.setattr(ParentLog, "orphan_query", record)
    migrate(db, "CREATE INDEX i ON grants (role);" + DELETE, explain, GUEST)


def test_replacing_many_parent_rows_finishes_and_keeps_their_children(db):
    """If each row caused a scan, this would take minutes."""
    numbers = "WITH n(i) AS (SELECT 3 UNION ALL SELECT i + 1 FROM n LIMIT 50000)"
    migrate(
        db,
        f"{numbers} INSERT INTO roles SELECT i, i, NULL FROM n",
        "CREATE UNIQUE INDEX one ON roles (name); REPLACE INTO roles SELECT * FROM roles",
    )
    assert grants(db) == BEFORE


def test_each_statement_of_a_batch_is_checked(db):
    statements = ["UPDATE grants SET who = who"] * 2 + [DELETE, ADMIN]
    with pytest.raises(sa.exc.IntegrityError, match="another parent"):
        migrate(db, lambda op: op.get_bind().connection.execute_batch((s, ()) for s in statements))
    assert grants(db) == BEFORE


def test_parents_of_a_dropped_table_are_recognized_in_a_later_revision(db):
    rows = "INSERT INTO roles VALUES (1, 'staff', 'a note'), (2, 'guest', 'a note')"
    migrate(db, "DROP TABLE roles", NEW.replace("new", "roles") + rows)
    assert grants(db) == BEFORE
