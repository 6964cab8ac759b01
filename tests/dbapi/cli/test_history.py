"""`dqlite-py history` and `restore --at`: the commands of docs/topics/go-back.md."""

from __future__ import annotations

import _thread
import re
import sqlite3
import threading
import time
from contextlib import closing
from itertools import pairwise

import click
import pytest

import dqlite_dbapi
from dqlite_dbapi.cli import exit_status
from dqlite_node.cli import history
from dqlite_node.cli.time_format import format_time, parse_time

pytestmark = pytest.mark.slow


def execute(url, *statements):
    with closing(dqlite_dbapi.connect(url, autocommit=True)) as connection:
        for statement in statements:
            rows = connection.execute(statement)
        return rows.fetchall() if rows.description else []


def before(run, url, what):
    """The moment before the last large change of this kind in the URL's database."""
    shown = run("history", url, "--most", 1000)
    assert shown.exit_code == exit_status.DONE, shown.stderr
    database = url.rpartition("/")[2]
    cells = [line.split("|") for line in shown.stdout.splitlines() if f" {database} " in line]
    return [row[1].strip() for row in cells if what in row[4]][-1]


@pytest.fixture
def orders(url):
    """The URL of a database with 200 orders, an index and a trigger."""
    execute(
        url,
        "CREATE TABLE orders (id INTEGER PRIMARY KEY, text TEXT, paid REAL, bill BLOB)",
        "INSERT INTO orders SELECT value, 'it''s ' || value, value / 4.0, randomblob(9)"
        " FROM json_each((SELECT json_group_array(rowid) FROM (WITH n (rowid) AS (VALUES (1) UNION"
        " ALL SELECT rowid + 1 FROM n WHERE rowid < 200) SELECT rowid FROM n)))",
        "CREATE INDEX by_text ON orders (text)",
        "CREATE TRIGGER once AFTER INSERT ON orders WHEN new.id > 999 BEGIN"
        " UPDATE orders SET paid = 0 WHERE id = new.id; END",
    )
    return url


@pytest.mark.parametrize("mistake", ["DELETE FROM orders WHERE id <= 150", "DROP TABLE orders"])
def test_restore_at_a_time_brings_back_deleted_rows_and_dropped_tables(run, orders, mistake):
    """In the middle of work, with the commands of the page."""
    expected = execute(orders, "SELECT * FROM orders")
    execute(orders, "CREATE TABLE other (a)", mistake, "INSERT INTO other VALUES (1)")
    moment = before(run, orders, "dropped" if "DROP" in mistake else "deleted")
    count = run("restore", orders, "--at", moment, "--sql", "SELECT count(*) FROM orders")
    assert "| 200 " in count.stdout, count.stderr
    text = run("restore", orders, "--at", moment, "--table", "orders")
    done = run("sql", orders, "--transaction", text=text.stdout)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert execute(orders, "SELECT * FROM orders") == expected
    assert execute(orders, "SELECT count(*) FROM sqlite_schema") == [(4,)]
    assert execute(orders, "SELECT a FROM other") == [(1,)]


def test_rows_without_a_key_are_restored_only_once(run, url):
    """They come back once."""
    execute(url, "CREATE TABLE t (a, rowid)", "INSERT INTO t VALUES (1, 1), (1, 1), (2, 5)")
    moment = format_time(time.time())
    execute(url, "DELETE FROM t WHERE a = 1")
    text = run("restore", url, "--at", moment, "--table", "t").stdout
    for _ in range(2):
        assert run("sql", url, text=text).exit_code == exit_status.DONE
    assert execute(url, "SELECT * FROM t ORDER BY a") == [(1, 1), (1, 1), (2, 5)]


def restore_table(run, url, *changes):
    """Make some changes, and run the script for the table `t` as it was before them."""
    text = run("restore", url, "--at", "now", "--table", "t").stdout
    execute(url, *changes)
    return run("sql", url, "--transaction", "--format", "csv", text=text)


def test_table_restore_reports_skipped_rows_and_fires_no_trigger_for_them(run, url):
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, name COLLATE NOCASE UNIQUE ON CONFLICT REPLACE)",
        "INSERT INTO t VALUES (1, 'kept'), (2, 'lost'), (3, 'key'), (4, 'name'), (5, 'case')",
    )
    done = restore_table(
        run,
        url,
        "DELETE FROM t WHERE id > 1",
        "INSERT INTO t VALUES (3, 'new'), (5, 'CASE'), (6, 'NAME')",
        "CREATE TABLE fired (id)",
        "CREATE TRIGGER note BEFORE INSERT ON t BEGIN INSERT INTO fired VALUES (new.id); END",
    )
    assert done.stdout.splitlines()[1:] == ["1,3,3,5"], done.stderr
    rows = dict(execute(url, "SELECT * FROM t"))
    assert rows == {1: "kept", 2: "lost", 3: "new", 5: "CASE", 6: "NAME"}
    assert execute(url, "SELECT id FROM fired") == [(2,)]


def test_table_restore_ignores_a_unique_constraint_that_was_dropped_since(run, url):
    create = "CREATE TABLE t (id INTEGER PRIMARY KEY, name {})"
    execute(url, create.format("UNIQUE"), "INSERT INTO t VALUES (1, 'a')")
    restore_table(run, url, "DROP TABLE t", create.format(""), "INSERT INTO t VALUES (2, 'a')")
    assert execute(url, "SELECT * FROM t") == [(1, "a"), (2, "a")]


def test_table_restore_fires_no_trigger_for_a_conflict_in_several_columns(run, url):
    execute(
        url,
        """CREATE TABLE t (id INTEGER PRIMARY KEY, [a"'], b, UNIQUE (b COLLATE rtrim, [a"']))""",
        "INSERT INTO t VALUES (1, 'a', 'b')",
        "CREATE TRIGGER fail BEFORE INSERT ON t BEGIN SELECT raise(ABORT, 'fired'); END",
    )
    done = restore_table(run, url, "UPDATE t SET id = 2, b = 'b '")
    assert done.stdout.splitlines()[1:] == ["0,1,1,1"], done.stderr


def test_table_restore_does_not_count_a_row_as_skipped_that_its_trigger_changes(run, url):
    execute(
        url,
        "CREATE TABLE t (id PRIMARY KEY, version) WITHOUT ROWID",
        "INSERT INTO t VALUES ('a', 0)",
        "CREATE TRIGGER touch AFTER INSERT ON t BEGIN UPDATE t SET version = 1; END",
    )
    assert restore_table(run, url, "DELETE FROM t").stdout.splitlines()[1:] == ["1,0,,"]


def test_table_restore_reports_a_row_that_breaks_a_check(run, url):
    execute(url, "CREATE TABLE t (a)", "INSERT INTO t VALUES (1), (-1)")
    done = restore_table(run, url, "DROP TABLE t", "CREATE TABLE t (a CHECK (a > 0))")
    assert done.stdout.splitlines()[1:] == ["1,1,2,2"]
    assert execute(url, "SELECT * FROM t") == [(1,)]


@pytest.mark.parametrize("verb", ["INSERT", "REPLACE"])
def test_table_restore_keeps_the_rows_that_its_trigger_would_write_again(run, url, verb):
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY)",
        "CREATE TABLE wallet (id INTEGER PRIMARY KEY, cents)",
        f"CREATE TRIGGER opens AFTER INSERT ON t BEGIN {verb} INTO wallet VALUES (new.id, 0); END",
        "INSERT INTO t VALUES (1)",
    )
    restore_table(run, url, "UPDATE wallet SET cents = 900", "DELETE FROM t")
    assert execute(url, "SELECT id, cents FROM t JOIN wallet USING (id)") == [(1, 900)]


def test_table_restore_accepts_a_row_whose_parent_comes_much_later(run, url):
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t, pad)",
        "INSERT INTO t VALUES (1, 2, zeroblob(70000)), (2, NULL, NULL)",
    )
    done = restore_table(run, f"{url}?foreign_keys=true", "DELETE FROM t")
    assert execute(url, "SELECT id, parent FROM t") == [(1, 2), (2, None)], done.stderr


def test_table_restore_inserts_in_batches_and_adds_up_their_counts(run, url):
    """One statement for a large table would exceed `timeout` or `statement_timeout`."""
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, pad)",
        "INSERT INTO t SELECT value, zeroblob(70000) FROM json_each('[1, 2, 3, 4, 5]')",
    )
    text = run("restore", url, "--at", "now", "--table", "t").stdout
    execute(url, "DELETE FROM t", "INSERT INTO t VALUES (2, 'new'), (4, 'new')")
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        changes = []
        database.set_trace_callback(lambda _: changes.append(database.total_changes))
        database.executescript(text)
    assert max(after - earlier for earlier, after in pairwise(changes)) == 1

    done = run("sql", url, "--transaction", "--format", "csv", text=text)
    assert done.stdout.splitlines()[1:] == ["3,2,2,4"], done.stderr
    assert execute(url, "SELECT id FROM t WHERE typeof(pad) = 'blob'") == [(1,), (3,), (5,)]


def test_table_restore_keeps_the_order_of_the_rows(run, url):
    execute(url, "CREATE TABLE t (a, b, PRIMARY KEY (a, b))", "INSERT INTO t VALUES (2, 0), (1, 0)")
    restore_table(run, url, "DROP TABLE t")
    assert execute(url, "SELECT a FROM t ORDER BY rowid") == [(2,), (1,)]


def test_table_restore_counts_rows_that_a_trigger_adds_to_a_full_text_index(run, url):
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, body)",
        "INSERT INTO t SELECT value, 'word' FROM json_each('[1, 2, 3, 4, 5]')",
        "CREATE VIRTUAL TABLE search USING fts5(body)",
        "CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO search VALUES (new.body); END",
    )
    done = restore_table(run, url, "DELETE FROM t")
    assert done.stdout.splitlines()[1:] == ["5,0,,"], done.stderr


def test_table_restore_does_not_scan_for_children_while_a_parent_is_still_to_come(run, url):
    rows = 3000
    execute(
        url,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, parent INTEGER REFERENCES t)",
        "CREATE INDEX children ON t (parent)",
        f"INSERT INTO t (id) SELECT value FROM json_each('{list(range(1, rows + 1))}')",
        f"UPDATE t SET parent = {rows} WHERE id = 1",
    )
    text = run("restore", url, "--at", "now", "--table", "t").stdout
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        thousands_of_steps = []
        database.set_progress_handler(lambda: thousands_of_steps.append(1), 1000)
        database.executescript(f"PRAGMA foreign_keys = ON; BEGIN; {text} COMMIT")
        assert database.execute("SELECT count(*) FROM t").fetchone() == (rows,)
    assert len(thousands_of_steps) < rows


def test_table_restore_keeps_all_rows_with_null_in_their_key(run, url):
    execute(
        url,
        "CREATE TABLE t (id TEXT PRIMARY KEY, pad)",
        "INSERT INTO t SELECT value, zeroblob(70000) FROM json_each('[null, 1, null, null]')",
    )
    done = restore_table(run, url, "DROP TABLE t")
    assert done.stdout.splitlines()[1:] == ["4,0,,"], done.stderr
    assert execute(url, "SELECT count(*), count(id) FROM t") == [(4, 1)]


def test_table_restore_stores_nothing_if_a_parent_in_the_table_is_missing(run, url):
    execute(
        f"{url}?foreign_keys=false",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t)",
        "INSERT INTO t VALUES (1, NULL), (2, 9)",
    )
    done = restore_table(run, f"{url}?foreign_keys=true", "DELETE FROM t")
    assert done.exit_code == exit_status.FAILED
    assert "FOREIGN KEY" in done.stderr
    assert execute(url, "SELECT * FROM t") == []


FORUM = """
CREATE TABLE user (id INTEGER PRIMARY KEY);
CREATE TABLE t (id INTEGER PRIMARY KEY, author REFERENCES user {deferred}) {without_rowid};
INSERT INTO user VALUES (1), (2);
INSERT INTO t VALUES (1, 2), (2, 1), (3, 9);
"""


def forum(run, url, replies="reply", deferred="", without_rowid=""):
    """Return the script for `t`, after deleting two rows. One has a reply; row 3 is an orphan."""
    schema = FORUM.format(deferred=deferred, without_rowid=without_rowid)
    if replies == "t":
        schema += "ALTER TABLE t ADD parent REFERENCES t; UPDATE t SET parent = 2 WHERE id = 3"
    else:
        schema += (
            f"CREATE TABLE reply (parent REFERENCES t {deferred}); INSERT INTO reply VALUES (2)"
        )
    execute(f"{url}?foreign_keys=false", *schema.split(";"))
    text = run("restore", url, "--at", "now", "--table", "t").stdout
    execute(f"{url}?foreign_keys=false", "DELETE FROM t WHERE id < 3")
    return text


@pytest.mark.parametrize("flags", [[], ["--transaction"]])
@pytest.mark.parametrize(
    ("replies", "without_rowid"), [("t", ""), ("reply", ""), ("reply", "WITHOUT ROWID")]
)
def test_table_restore_refuses_a_new_orphan_although_it_adopts_an_old_one(
    run, url, flags, replies, without_rowid
):
    text = forum(run, url, replies, without_rowid=without_rowid)
    execute(f"{url}?foreign_keys=false", "DELETE FROM user WHERE id = 2")
    done = run("sql", f"{url}?foreign_keys=true", *flags, text=text)
    assert done.exit_code == exit_status.FAILED
    assert "restored rows would have no parent in" in done.stderr
    assert execute(url, "SELECT id FROM t") == [(3,)]

    execute(url, "INSERT INTO user VALUES (2)")
    done = run("sql", f"{url}?foreign_keys=true", *flags, text=text)
    assert execute(url, "SELECT id FROM t") == [(1,), (2,), (3,)], done.stderr


def test_table_restore_leaves_no_orphan_to_commit_after_its_error(run, url):
    text = forum(run, url)
    execute(f"{url}?foreign_keys=false", "DELETE FROM user WHERE id = 2")
    with closing(dqlite_dbapi.connect(url, foreign_keys=True)) as connection:
        with pytest.raises(dqlite_dbapi.IntegrityError, match="no parent in 'user'"):
            connection.executescript(text)
        connection.commit()
    assert execute(url, "SELECT id FROM t") == [(3,)]


def test_table_restore_allows_orphans_if_foreign_keys_are_off(run, url):
    text = forum(run, url)
    execute(f"{url}?foreign_keys=false", "DELETE FROM user")
    done = run("sql", f"{url}?foreign_keys=false", text=text)
    assert execute(url, "SELECT count(*) FROM t") == [(3,)], done.stderr


def test_table_restore_lets_a_deferred_key_get_its_parent_later(run, url):
    text = forum(run, url, deferred="DEFERRABLE INITIALLY DEFERRED")
    execute(f"{url}?foreign_keys=false", "DELETE FROM reply", "DELETE FROM user WHERE id = 2")
    text += "INSERT INTO user VALUES (2);"
    done = run("sql", f"{url}?foreign_keys=true", "--transaction", text=text)
    assert execute(url, "SELECT count(*) FROM t") == [(3,)], done.stderr


def listed(run, url):
    """The cells of each line of `history` for the URL's database."""
    lines = run("history", url, "--most", 1000).stdout.splitlines()
    cells = ([each.strip() for each in line.strip("|").split("|")] for line in lines)
    return [each for each in cells if dqlite_dbapi.parse_options(url).database in each]


def test_table_restore_refuses_a_new_orphan_with_a_deferred_key(run, url):
    text = forum(run, url, deferred="DEFERRABLE INITIALLY DEFERRED")
    execute(f"{url}?foreign_keys=false", "DELETE FROM user WHERE id = 2")
    done = run("sql", f"{url}?foreign_keys=true", "--transaction", text=text)
    assert "restored rows would have no parent in" in done.stderr
    assert execute(url, "SELECT id FROM t") == [(3,)]


@pytest.mark.parametrize(
    ("deferred", "prefix"),
    [("DEFERRABLE INITIALLY DEFERRED", ""), ("", "PRAGMA defer_foreign_keys = ON;")],
)
def test_joined_table_restores_may_put_children_first(run, url, deferred, prefix):
    url += "?foreign_keys=true"
    tables = ["reply", "post", "user"]
    execute(
        url,
        "CREATE TABLE user (id INTEGER PRIMARY KEY)",
        f"CREATE TABLE post (id INTEGER PRIMARY KEY REFERENCES user {deferred})",
        f"CREATE TABLE reply (id INTEGER PRIMARY KEY REFERENCES post {deferred})",
        *(f"INSERT INTO {table} VALUES (1)" for table in reversed(tables)),
    )
    scripts = [run("restore", url, "--at", "now", "--table", table).stdout for table in tables]
    execute(url, *(f"DELETE FROM {table}" for table in tables))

    incomplete = run("sql", url, "--transaction", text=prefix + "".join(scripts[:2]))
    assert "FOREIGN KEY" in incomplete.stderr
    done = run("sql", url, "--transaction", text=prefix + "".join(scripts))
    assert execute(url, "SELECT * FROM reply, post, user") == [(1, 1, 1)], done.stderr


def test_table_restore_works_beside_a_child_with_a_malformed_key(run, url):
    execute(
        url, "CREATE TABLE tag (name)", "CREATE TABLE mark (t REFERENCES t, tag REFERENCES tag)"
    )
    text = forum(run, url)
    done = run("sql", f"{url}?foreign_keys=true", text=text)
    assert execute(url, "SELECT count(*) FROM t") == [(3,)], done.stderr


def test_table_restore_accepts_a_malformed_key_if_foreign_keys_are_off(run, url):
    url += "?foreign_keys=false"
    tables = ["CREATE TABLE tag (name)", "CREATE TABLE t (tag REFERENCES tag (name))"]
    execute(url, *tables, "INSERT INTO t VALUES ('red')")
    text = run("restore", url, "--at", "now", "--table", "t").stdout
    execute(url, "DELETE FROM t", "CREATE TABLE later (t REFERENCES t (tag))")
    done = run("sql", url, text=text)
    assert execute(url, "SELECT * FROM t") == [("red",)], done.stderr


TASKS = [
    "CREATE TABLE task (id INTEGER PRIMARY KEY, title)",
    "CREATE TABLE counter AS SELECT 0 AS n",
    "CREATE VIRTUAL TABLE search USING fts5(title)",
    """CREATE TRIGGER added AFTER INSERT ON task BEGIN
        DELETE FROM search WHERE rowid = new.id;
        UPDATE counter SET n = n + 1;
        INSERT INTO search (rowid, title) VALUES (new.id, new.title);
    END""",
    "CREATE TRIGGER edited AFTER UPDATE ON task BEGIN UPDATE counter SET n = n + 1; END",
    f"INSERT INTO task SELECT value, 'old' FROM json_each('{list(range(200))}')",
]


@pytest.mark.parametrize("flags", [[], ["--transaction"]])
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
def test_history_lists_a_replace_only_for_the_children_that_it_changes(run, url, action, flags):
    url += "?foreign_keys=true"
    execute(
        url,
        *TASKS,
        f"CREATE TABLE note (task REFERENCES task ON DELETE {action})",
        "INSERT INTO note SELECT id % 2 FROM task LIMIT 150",
    )
    for statement in (
        "REPLACE INTO task SELECT id + 200, 'new' FROM task",
        "REPLACE INTO task SELECT id, 'without children' FROM task WHERE id > 1",
        "INSERT INTO task SELECT * FROM task WHERE 1 ON CONFLICT DO UPDATE SET title = 'upsert'",
        "REPLACE INTO task SELECT id, 'with children' FROM task",
    ):
        assert run("sql", url, statement, *flags).exit_code == exit_status.DONE

    assert [line[2] for line in listed(run, url)] == ["150"]


def test_history_does_not_call_a_delete_an_update_for_setting_null(run, url):
    """`undo` tells a refilled table from an updated one by that."""
    execute(url, *TASKS, "CREATE TABLE note (task REFERENCES task ON DELETE SET NULL)")
    execute(f"{url}?foreign_keys=true", "DELETE FROM task")
    assert [line[2:] for line in listed(run, url)] == [["200", "deleted"]]


@pytest.mark.parametrize("tasks", [TASKS, [TASKS[0], TASKS[-1]]], ids=["triggers", "plain"])
def test_history_lists_a_replace_with_many_parameter_sets(run, url, tasks):
    execute(url, *tasks, "CREATE TABLE note (task REFERENCES task ON DELETE CASCADE)")
    execute(url, "INSERT INTO note SELECT id FROM task")
    with closing(dqlite_dbapi.connect(url, autocommit=True, foreign_keys=True)) as connection:
        connection.executemany("REPLACE INTO task VALUES (?, 'new')", [[n] for n in range(120)])
    assert [line[2] for line in listed(run, url)] == ["120"]


def test_history_lists_such_a_replace_if_it_was_compiled_before_the_foreign_key(run, url):
    replace = "REPLACE INTO task VALUES (?, 'new')"
    execute(url, TASKS[0], TASKS[-1])
    with closing(dqlite_dbapi.connect(url, autocommit=True, foreign_keys=True)) as connection:
        connection.executemany(replace, [[n] for n in range(3)])
        execute(url, "CREATE TABLE note (task REFERENCES task ON DELETE CASCADE)")
        execute(url, "INSERT INTO note SELECT id FROM task")
        connection.executemany(replace, [[n] for n in range(120)])
    assert [line[2] for line in listed(run, url)] == ["120"]


def test_restore_refuses_a_second_table(run, orders):
    done = run("restore", orders, "--at", "now", "--table", "users", "--table", "orders")
    assert (done.exit_code, done.stdout) == (exit_status.USAGE, "")
    assert "once for each table" in done.stderr


@pytest.mark.linux
def test_only_the_owner_can_read_a_restored_file(run, orders, tmp_path):
    assert run("restore", orders, tmp_path / "then.db", "--at", "now").exit_code == exit_status.DONE
    assert (tmp_path / "then.db").stat().st_mode & 0o777 == 0o600


def test_table_restore_preserves_unusual_values_and_the_sequence(run, url):
    """Also those that SQL text, a pipe or a terminal would change; and keys stay used."""
    execute(
        url,
        """CREATE TABLE "a ""b"" é's" (id INTEGER PRIMARY KEY AUTOINCREMENT, v, w AS (id * 2))""",
        """INSERT INTO "a ""b"" é's" (v) VALUES ('a' || char(0) || 'b'), (char(13, 10, 27)),"""
        " (CAST(x'ff41' AS TEXT)), ('it''s;' || char(10) || '--'), (9e999), (-9e999), (0.1 + 0.2),"
        " (-9223372036854775808), (x'00ff'), (NULL), (printf('%.*c', 100000, 'x')), ('last')",
        """DELETE FROM "a ""b"" é's" WHERE v = 'last'""",
    )
    look = """SELECT id, typeof(v), hex(CAST(v AS BLOB)), w FROM "a ""b"" é's" """
    expected, moment = execute(url, look), format_time(time.time())
    execute(url, """DROP TABLE "a ""b"" é's" """)
    text = run("restore", url, "--at", moment, "--table", 'a "b" é\'s').stdout
    done = run("sql", url, "--transaction", text=text)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert execute(url, look) == expected
    assert execute(url, "SELECT seq FROM sqlite_sequence") == [(12,)]


def test_restore_at_a_time_writes_the_past_database_to_a_file(run, orders, tmp_path):
    expected, moment = execute(orders, "SELECT * FROM orders"), format_time(time.time())
    execute(orders, "UPDATE orders SET text = ''")
    done = run("restore", orders, tmp_path / "then.db", "--at", moment, "--check")
    assert done.exit_code == exit_status.DONE, done.stderr
    with closing(sqlite3.connect(tmp_path / "then.db")) as database:
        assert database.execute("SELECT * FROM orders").fetchall() == expected
    assert execute(orders, "SELECT DISTINCT text FROM orders") == [("",)]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--at", "1999-01-01"], r"no database at that time|does not reach back"),
        (["--at", "soon"], "is not a time"),
        (["--at", "now", "--table", "nothing"], "no table 'nothing'"),
        (["--at", "now", "--table", "pages"], "'pages' is a view, a virtual table"),
        (["--at", "now", "--sql", "SELECT 1; SELECT 2"], "one statement at a time"),
    ],
)
def test_impossible_restore_fails_with_one_line(run, orders, tmp_path, words, text):
    # Most members learn of a commit with the next one.
    execute(orders, "CREATE VIRTUAL TABLE pages USING fts5 (text)", "CREATE TABLE other (a)")
    done = run("restore", orders, tmp_path / "then.db", *words)
    assert done.exit_code != exit_status.DONE
    assert re.search(text, done.stderr)
    assert len(done.stderr.splitlines()) == 1


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["backup.db", "--at", "now"], "backup.db exists already"),
        (["-", "--at", "now"], "Missing argument 'FILE'"),
        (["backup.db", "--table", "orders"], "--table needs --at TIME"),
        (["new", "--at", "now", "--address", "a:1", "--table", "orders"], "all databases"),
        (["new", "--at", "now", "--private", "--address", "a:1"], "cannot be combined"),
        (["new", "--at", "now", "--address", ""], "is not an address"),
        (["backup.db", "--at", "now", "--private"], "cannot be used"),
        (["new", "--at", "now", "--continue-archive"], "needs --address or --private"),
        (["backup.db", "--private"], "--private needs --at TIME"),
        ([".", "--at", "now"], "add --private or --address"),
    ],
)
def test_wrong_restore_arguments_leave_an_existing_file_unchanged(
    run, orders, tmp_path, monkeypatch, words, text
):
    """A file is neither replaced nor copied into the cluster by a wrong combination."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backup.db").write_text("precious")
    done = run("restore", orders, *words)
    assert done.exit_code != exit_status.DONE
    assert text in done.stderr
    assert [(each.name, each.read_text()) for each in tmp_path.iterdir()] == [
        ("backup.db", "precious")
    ]


def test_query_of_a_past_state_escapes_invalid_utf8(run, orders):
    sql = "SELECT CAST(x'ff41' AS TEXT) AS t"
    assert "\\udcffA" in run("restore", orders, "--at", "now", "--sql", sql).stdout


def test_an_endless_query_can_be_interrupted(run, orders, monkeypatch):
    endless = "WITH n (i) AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n"
    timer, opened = threading.Timer(0.2, _thread.interrupt_main), history._open

    def open_and_count_down(path):
        database = opened(path)
        timer.start()
        return database

    monkeypatch.setattr(history, "_open", open_and_count_down)
    done = run("restore", orders, "--at", "now", "--sql", endless)
    timer.join()
    assert done.exit_code == exit_status.INTERRUPTED


def test_restore_warns_of_a_time_in_the_future(run, orders):
    done = run("restore", orders, "--at", "2999-01-01", "--sql", "SELECT 1")
    assert "is in the future" in done.stderr


def test_restore_at_now_has_all_commits_if_the_local_clock_is_behind(run, orders, monkeypatch):
    """Else the last minutes would be missing in a cluster that is restored."""
    monkeypatch.setattr(time, "time", lambda now=time.time: now() - 600)
    shown = run("restore", orders, "--at", "now", "--sql", "SELECT count(*) FROM orders")
    assert "| 200 " in shown.stdout, shown.stderr


def test_history_reports_a_folder_without_an_archive(run, tmp_path):
    done = run("history", tmp_path, "--check")
    assert done.exit_code == exit_status.FAILED
    assert f"{tmp_path} contains no archive" in done.stderr
    assert f"{tmp_path} has no history" in run("history", tmp_path).stderr


def test_absolute_relative_and_clock_times_are_parsed():
    now = time.time()
    assert parse_time(format_time(now)) == pytest.approx(now, abs=1e-5)
    assert parse_time("2h") == pytest.approx(now - 7200, abs=5)
    assert parse_time("1970-01-02T00:00:00Z") == 86400
    for clock in ("00:00", "9:30", "9:30:15", "23:59:59"):
        assert now - 86400 <= parse_time(clock) <= time.time()
    for wrong in ("0001-01-01", f"{'9' * 400}d", "25:00"):
        with pytest.raises(click.BadParameter, match="is not a time"):
            parse_time(wrong)


def test_times_round_trip_at_the_end_of_daylight_saving_time(monkeypatch):
    """Times are shown with their zone, so they can be copied in both."""
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        for moment, zone in ((1792888200, "+02:00"), (1792891800, "+01:00")):
            assert format_time(moment).endswith(zone)
            assert parse_time(format_time(moment)) == moment
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.parametrize(
    ("words", "warnings"),
    [
        (["--format", "csv"], ["--format has no effect without --sql"]),
        (["--batch", "5"], ["--batch has no effect with --at"]),
        (["--format", "csv", "--sql", "SELECT 1"], []),
        ([], []),
    ],
)
def test_restore_warns_of_flags_without_effect(run, orders, tmp_path, words, warnings):
    done = run("restore", orders, tmp_path / "then.db", "--at", "now", *words)
    assert done.exit_code == exit_status.DONE
    assert re.findall(r"--\w+ has no effect.*", done.stderr) == warnings
