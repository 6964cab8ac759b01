"""`dqlite-py undo` says what it may leave wrong, its remedies work, and harmless work is quiet."""

from __future__ import annotations

import re
import shlex
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi.cli.main import cli
from dqlite_node import LocalCluster
from dqlite_node.cli import undo
from dqlite_node.restore import commit_states
from tests.support.reader import blocks

pytestmark = pytest.mark.slow

CHANGELOG = Path(__file__).resolve().parents[3] / "CHANGELOG.md"
PRODUCTS = """
CREATE TABLE product (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price DEFAULT 5, sold DEFAULT 0);
INSERT INTO product (name) VALUES ('sofa'), ('bed'), ('desk');
"""
SALES = "CREATE TABLE sale (id INTEGER PRIMARY KEY, product REFERENCES product {});"
REIMPORT = "DELETE FROM product; INSERT INTO product (name) VALUES ('pen'), ('ink')"
SHIFT = "DELETE FROM product; INSERT INTO product (name) VALUES ('pen'), ('sofa'), ('bed')"
JOBS = "CREATE TABLE job (runs); INSERT INTO job VALUES (0);"
STAGED = (
    "CREATE TEMP TABLE file AS SELECT id, name FROM product WHERE {};"
    " INSERT INTO product SELECT id, name, 0, 0 FROM file WHERE 1"
    " ON CONFLICT DO UPDATE SET price = 0; DELETE FROM file"
)
RAISE = "UPDATE product SET price = price * 100"
USERS = """
CREATE TABLE user (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE role (user INTEGER REFERENCES user ON DELETE CASCADE, role TEXT);
INSERT INTO user VALUES (1, 'owner'), (2, 'guest');
INSERT INTO role VALUES (1, 'admin'), (2, NULL), (2, NULL);
"""
ROLES = "SELECT name, role FROM user JOIN role ON user = id ORDER BY 1, 2"
OLD_ROLES = [("guest", None), ("guest", None), ("owner", "admin")]


class Application:
    """A database, with the command."""

    def __init__(self, url, db):
        self.url = url
        self.db = db
        self.run = db.executescript

    def rows(self, sql):
        return self.db.execute(sql).fetchall()

    def commit(self, sql):
        """Run statements in one transaction, and return the time before it."""
        with self.db.transaction():
            for statement in sql.split(";"):
                self.db.execute(statement)
            entry = commit_states.last_entry(self.db)
        return commit_states.time_before_commit(dqlite_dbapi.parse_options(self.url), entry)

    def command(self, name, *words, status=0):
        done = CliRunner().invoke(cli, [name, self.url, *words], catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done

    def undo(self, at, *words):
        return self.command("undo", "--at", at, "--yes", *words)

    def preview(self, at, *words):
        """Return what the command says on stderr before it asks."""
        return self.command("undo", "--at", at, *words, status=64).stderr

    def copy_prices_back(self, file, *options):
        self.command("restore", str(file), *options)
        with closing(sqlite3.connect(file)) as old:
            rows = old.execute("SELECT price, id FROM product").fetchall()
        self.db.executemany("UPDATE product SET price = ? WHERE id = ?", rows)

    def take_back(self, done):
        return self.undo(shlex.split(done.stdout.splitlines()[-1])[-1])


@pytest.fixture(scope="module")
def member():
    """A member of its own, since the command reads the history of all databases."""
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
def app(member, database):
    url = f"dqlite://{member.addresses[0]}/{database}"
    with closing(dqlite_dbapi.connect(url, autocommit=True, foreign_keys=True)) as db:
        yield Application(url, db)


class TestLeftRows:
    def test_undo_that_left_all_rows_can_run_again(self, app):
        app.run(PRODUCTS)
        older, newer = app.commit(RAISE), app.commit(RAISE)
        assert "leaves 3 of the rows of 'product'" in app.preview(older)
        done = app.undo(older)
        assert "nothing was undone" in done.stdout
        assert "to take this back" not in done.stdout
        assert "repeated it, undo that commit, and run this command again" in done.stderr

        assert not app.undo(newer).stderr + app.undo(older).stderr
        assert app.rows("SELECT DISTINCT price FROM product") == [(5,)]

    def test_undo_that_left_some_rows_can_be_taken_back(self, app):
        app.run(PRODUCTS)
        older, newer = app.commit(RAISE), app.commit(f"{RAISE} WHERE id > 1")
        done = app.undo(older)
        assert "take this undo back, undo that commit" in done.stderr

        runs = [app.take_back(done), app.undo(newer), app.undo(older), app.undo(older)]
        assert not any(each.stderr for each in runs)
        assert app.rows("SELECT DISTINCT price FROM product") == [(5,)]

    def test_later_run_names_the_old_values(self, app, tmp_path):
        app.run(PRODUCTS)
        older, newer = app.commit(RAISE), app.commit(f"{RAISE} WHERE id > 1")
        app.undo(older)
        app.undo(newer)
        (options,) = re.findall("`dqlite-py restore URL FILE (.*)`", app.undo(older).stderr)

        app.copy_prices_back(tmp_path / "old.db", *shlex.split(options))
        assert app.rows("SELECT DISTINCT price FROM product") == [(5,)]

    def test_remedy_works_if_a_row_was_edited_before_the_undo_is_taken_back(self, app):
        app.run(PRODUCTS)
        older, newer = app.commit(RAISE), app.commit(f"{RAISE} WHERE id = 3")
        done = app.undo(older)
        app.run("UPDATE product SET price = 6 WHERE id = 1")

        app.take_back(done)
        app.undo(newer)
        assert "product: 2 set back, 1 left" in app.undo(older).stdout
        assert app.rows("SELECT price FROM product ORDER BY id") == [(6,), (5,), (5,)]

    def test_restored_row_that_outlives_the_take_back_is_not_restored_twice(self, app):
        app.run(PRODUCTS)
        at = app.commit("DELETE FROM product")
        done = app.undo(at)
        app.run("UPDATE product SET name = 'couch' WHERE id = 1")
        app.take_back(done)
        assert "may still contain the mistake" in app.undo(at, "--new-keys").stderr
        assert app.rows("SELECT name FROM product") == [("couch",)]

    def test_records_keep_the_form_that_0_6_0_reads(self, app):
        app.run(PRODUCTS)
        at = app.commit(f"DELETE FROM product WHERE id = 3; {RAISE}")
        app.run(f"{RAISE} WHERE id = 1; INSERT INTO product (name) VALUES ('lamp')")
        assert "would be refused: other rows have taken" in app.preview(at)
        app.undo(at, "--new-keys")
        rows = app.rows("SELECT * FROM dqlite_transactions")
        assert [(re.sub(rb"\d+", b"N", token), *rest) for token, *rest in rows] == [
            (b"undo-left:N:product", None, 2**63 - 1),
            (b"undo:N:product", b"new keys", 2**63 - 1),
        ]

        app.run("DELETE FROM dqlite_transactions WHERE fence IS NULL")  # as 0.6.0 records it
        assert "skipping product: already undone\n" in app.undo(at).stdout


def test_changelog_finds_the_state_before_an_undone_mistake(app):
    def run(*words):
        return CliRunner().invoke(cli, [*words], catch_exceptions=False).stdout.splitlines()

    app.run(PRODUCTS)
    at = app.commit(RAISE)
    app.run(f"{RAISE} WHERE id = 1")
    app.undo(at)

    (command,) = [each.code for each in blocks(CHANGELOG, "sh") if "'undo:*'" in each.code]
    _heads, row = run(*shlex.split(command.replace("$URL", app.url))[1:])
    before, table = row.split(",")
    query = f"SELECT group_concat(price, ' ') AS prices FROM {table}"
    old = run("restore", app.url, "--at", before, "--format", "csv", "--sql", query)
    assert old == ["prices", "5 5 5"]
    assert "skipping product: already undone in part" in app.undo(before).stdout


@pytest.mark.parametrize(
    ("table", "columns", "step"),
    [
        ("alembic_version", "version_num PRIMARY KEY", "UPDATE {} SET version_num = 'b'"),
        ("revisions", "version_num", "UPDATE {} SET version_num = 'b'"),
        ("django_migrations", "name", "INSERT INTO {} VALUES ('b')"),
    ],
)
def test_migration_can_stay_applied(app, table, columns, step):
    app.run(f"{PRODUCTS} CREATE TABLE {table} ({columns}); INSERT INTO {table} VALUES ('a')")
    at = app.commit(f"{RAISE}; {step.format(table)}")
    applied = app.rows(f"SELECT * FROM {table}")
    assert f"sets back '{table}'" in app.preview(at)

    done = app.undo(at)
    (options,) = re.findall("take back this undo, and pass (.*)", done.stderr)
    assert not app.take_back(done).stderr + app.undo(at, *shlex.split(options)).stderr
    assert app.rows(f"SELECT * FROM {table}") == applied
    assert app.rows("SELECT DISTINCT price FROM product") == [(5,)]


def test_migration_that_changed_the_schema_names_the_old_values(app, tmp_path):
    app.run(PRODUCTS)
    at = app.commit(f"{RAISE}; CREATE INDEX prices ON product (price)")
    refused = app.command("undo", "--at", at, "--table", "product", "--yes", status=1)
    assert "from the file that `dqlite-py restore URL FILE --at TIME` writes" in refused.stderr

    app.copy_prices_back(tmp_path / "old.db", "--at", at)
    assert app.rows("SELECT DISTINCT price FROM product") == [(5,)]


def test_warning_comes_before_the_question_and_only_once(app, monkeypatch):
    monkeypatch.setattr(undo, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    app.run(USERS)
    at = app.commit("DELETE FROM role")
    app.run("INSERT INTO role VALUES (1, 'admin')")
    done = CliRunner().invoke(cli, ["undo", app.url, "--at", at], input="y\n")
    assert re.findall("doubles|Undo these", done.stderr) == ["doubles", "Undo these"]
    assert "role: 3 restored" in done.stdout


class TestTableWithoutKey:
    @pytest.mark.parametrize("is_before", [True, False])
    @pytest.mark.parametrize("mistake", ["DELETE FROM role", "UPDATE role SET role = 'wrong'"])
    def test_printed_statement_removes_doubled_rows(self, app, mistake, is_before):
        app.run(USERS)
        at = app.commit(mistake)
        app.run("INSERT INTO role VALUES (2, NULL), (1, 'later'), (1, 'admin')")
        said = app.preview(at) if is_before else app.undo(at).stderr
        assert "doubles 2 of the rows of 'role'" in said

        if is_before:
            app.undo(at)
        app.run(*re.findall("run this once after the undo: (.*)", said))
        assert app.rows(ROLES) == [*OLD_ROLES, ("owner", "later")]

    def test_printed_statement_spares_a_new_row_with_the_same_rowid(self, app):
        app.run(USERS)
        at = app.commit("DELETE FROM role")
        app.run("INSERT INTO role (rowid, user, role) VALUES (9, 1, 'admin')")
        said = app.undo(at).stderr
        app.run("DELETE FROM role WHERE rowid = 9")
        app.run("INSERT INTO role (rowid, user, role) VALUES (9, 1, 'later')")

        app.run(*re.findall("run this once after the undo: (.*)", said))
        assert app.rows(ROLES) == [*OLD_ROLES, ("owner", "later")]

    def test_equal_row_that_was_there_before_is_harmless(self, app):
        app.run(USERS)
        assert not app.undo(app.commit("DELETE FROM role WHERE rowid = 2")).stderr
        assert app.rows(ROLES) == OLD_ROLES

    def test_equal_row_that_was_set_back_by_hand_is_not_doubled(self, app):
        app.run(USERS)
        at = app.commit("UPDATE role SET role = 'wrong'")
        app.run("UPDATE role SET role = NULL WHERE rowid = 2")
        assert "doubles" not in app.undo(at).stderr
        assert app.rows(ROLES) == OLD_ROLES

    def test_equal_row_of_a_new_parent_is_harmless(self, app):
        app.run(USERS)
        at = app.commit("DELETE FROM user")
        app.run("INSERT INTO user VALUES (1, 'third'); INSERT INTO role VALUES (1, 'admin')")
        assert "warning" not in app.preview(at, "--new-keys") + app.undo(at, "--new-keys").stderr
        assert app.rows(ROLES) == [*OLD_ROLES, ("third", "admin")]


class TestFullTextIndex:
    ADD = "INSERT INTO search (rowid, body) VALUES (new.rowid, new.body);"
    REMOVE = "DELETE FROM search WHERE rowid = old.rowid;"
    FORGET = "INSERT INTO search (search, rowid, body) VALUES ('delete', old.rowid, old.body);"
    HIDE = "UPDATE doc SET hidden = 1 WHERE name = 'a'"
    EDIT = "UPDATE doc SET body = 'pear'"
    REPLACE = "REPLACE INTO doc VALUES ('a', 'pear', 0)"

    def create(self, app, options, on_update, add=ADD):
        app.run(f"""
            CREATE TABLE doc (name TEXT PRIMARY KEY, body, hidden);
            CREATE VIRTUAL TABLE search USING fts5 (body {options});
            CREATE TRIGGER added AFTER INSERT ON doc BEGIN {add} END;
            CREATE TRIGGER changed AFTER UPDATE ON doc {on_update} END;
            INSERT INTO doc VALUES ('a', 'apple', 0), ('b', 'apple pie', 0)""")

    @pytest.mark.parametrize(
        ("options", "on_update", "mistake"),
        [
            ("", f"WHEN new.hidden BEGIN {REMOVE}", HIDE),
            ("", f"WHEN new.hidden BEGIN {REMOVE}", f"{HIDE}; INSERT INTO doc VALUES (1, 'x', 0)"),
            ("", f"WHEN new.body > old.body BEGIN {REMOVE} {ADD}", EDIT),
            (", content=''", f"WHEN new.hidden BEGIN {FORGET}", HIDE),
            (", content=doc", f"BEGIN {FORGET} {ADD}", REPLACE),
        ],
        ids=["soft delete", "same count", "text", "contentless", "replace"],
    )
    def test_remedy_repairs_what_triggers_leave_wrong(self, app, options, on_update, mistake):
        self.create(app, options, on_update)
        said = app.undo(app.commit(mistake)).stderr
        assert "full-text index 'search'" in said

        app.run(*re.findall("run (.*)", said))
        if "fill it again from 'doc'" in said:
            app.run("INSERT INTO search (rowid, body) SELECT rowid, body FROM doc")
        app.run("INSERT INTO search (search, rank) VALUES ('integrity-check', 1)")
        found = app.rows("SELECT rowid FROM search('apple OR x OR pear')")
        assert found == app.rows("SELECT rowid FROM doc ORDER BY 1")

    def test_remedy_repairs_a_contentless_fts4_index(self, app):
        create = "CREATE VIRTUAL TABLE search USING fts4 (body, content='');"
        add = self.ADD.replace("(rowid", "(docid")
        app.run(f"""
            CREATE TABLE doc (body); {create}
            CREATE TRIGGER added AFTER INSERT ON doc BEGIN {add} END;
            CREATE TRIGGER gone AFTER DELETE ON doc WHEN 0 BEGIN DELETE FROM search; END;
            INSERT INTO doc VALUES ('apple')""")
        said = app.undo(app.commit("INSERT INTO doc VALUES ('pear')")).stderr
        assert "fill it again from 'doc', after you have dropped and created it" in said

        app.run(f"DROP TABLE search; {create}")
        app.run("INSERT INTO search (docid, body) SELECT rowid, body FROM doc")
        assert app.rows("SELECT docid FROM search WHERE search MATCH 'apple OR pear'") == [(1,)]

    @pytest.mark.parametrize(("options", "remove"), [("", REMOVE), (", content=doc", FORGET)])
    def test_complete_triggers_get_no_warning(self, app, options, remove):
        self.create(app, options, f"BEGIN {remove} {self.ADD}")
        app.run(f"CREATE TRIGGER gone AFTER DELETE ON doc BEGIN {remove} END")
        app.run("PRAGMA recursive_triggers = ON")
        insert = "INSERT INTO doc VALUES ('c', 'x', 0)"
        for mistake in (self.EDIT, self.REPLACE, insert, "DELETE FROM doc"):
            assert not app.undo(app.commit(mistake)).stderr, mistake

        at = app.commit(insert)
        app.run("DELETE FROM doc WHERE name = 'c'")
        assert "full-text" not in app.undo(at).stderr

    def test_entries_may_come_back_with_other_rowids(self, app):
        add = "INSERT INTO search VALUES (new.body);"
        remove = "DELETE FROM search WHERE body = old.body;"
        self.create(app, "", f"BEGIN {remove} {add}", add)
        app.run(f"CREATE TRIGGER gone AFTER DELETE ON doc BEGIN {remove} END")
        assert not app.undo(app.commit("DELETE FROM doc WHERE name = 'a'")).stderr

    def test_index_may_be_dropped_since(self, app):
        self.create(app, "", f"BEGIN {self.REMOVE} {self.ADD}")
        at = app.commit(self.EDIT)
        app.run("DROP TRIGGER added; DROP TRIGGER changed; DROP TABLE search")
        assert not app.undo(at).stderr


class TestChildrenUndoneFirst:
    def test_remedy_returns_them_to_their_parent(self, app):
        app.run(f"{USERS} DELETE FROM role WHERE user = 2")
        roles, users = app.commit("DELETE FROM role"), app.commit("DELETE FROM user")
        app.run("INSERT INTO user (name) VALUES ('third')")
        app.undo(roles)
        assert "  role: rowid=1, user=1\n" in app.preview(users, "--new-keys")

        done = app.undo(users, "--new-keys")
        new_keys = dict(re.findall(r"new key: (\d+) -> (\d+)", done.stdout))
        for rowid, user in re.findall(r"role: rowid=(\d+), user=(\d+)", done.stderr):
            app.run(f"UPDATE role SET user = {new_keys[user]} WHERE rowid = {rowid}")
        assert app.rows(ROLES) == [("owner", "admin")]

    def test_undo_that_ran_before_the_commit_is_harmless(self, app):
        app.run(USERS)
        app.undo(app.commit("DELETE FROM role"))
        at = app.commit("DELETE FROM user")
        app.run("INSERT INTO user VALUES (1, 'third'); INSERT INTO role VALUES (1, 'own')")
        assert not app.undo(at, "--new-keys").stderr

    def test_children_of_other_parents_are_harmless(self, app):
        app.run(USERS)
        roles = app.commit("DELETE FROM role WHERE user = 1")
        users = app.commit("DELETE FROM user WHERE id = 2")
        app.run("INSERT INTO user (name) VALUES ('third')")
        assert not app.undo(roles).stderr + app.undo(users, "--new-keys").stderr
        assert app.rows(ROLES) == OLD_ROLES


class TestReimport:
    @pytest.mark.parametrize(("action", "unique"), [("CASCADE", ""), ("SET NULL", "UNIQUE")])
    def test_later_work_on_reused_keys_is_listed(self, app, action, unique):
        app.run(PRODUCTS.replace("UNIQUE", unique) + SALES.format(f"ON DELETE {action}"))
        app.run("INSERT INTO sale VALUES (1, 1), (2, 1), (3, 3)")
        old = app.rows("SELECT * FROM product"), app.rows("SELECT * FROM sale")
        at = app.commit(REIMPORT)
        app.run("INSERT INTO sale VALUES (7, 2); UPDATE product SET sold = 1 WHERE name = 'ink'")
        listed = "new ones:\n  product: id=2\n  sale: id=7, product=2\n"
        assert listed in app.preview(at)
        assert app.undo(at).stderr.endswith(listed)

        app.run("DELETE FROM sale WHERE id = 7; UPDATE product SET sold = 0 WHERE id = 2")
        assert (app.rows("SELECT * FROM product"), app.rows("SELECT * FROM sale")) == old

    @pytest.mark.parametrize(
        "mistake",
        [
            f"{REIMPORT}; UPDATE product SET price = 5",
            f"{REIMPORT}; UPDATE job SET runs = 1",
            f"{REIMPORT}, ('pad'); UPDATE job SET runs = 1",
            f"{SHIFT}; UPDATE product SET price = 5",
            SHIFT,
            f"{SHIFT}; INSERT INTO sale SELECT id, id FROM product",
            "DELETE FROM product WHERE id > 1; INSERT INTO product (name) VALUES ('pen'), ('ink')",
        ],
        ids=["update", "fewer", "as many", "shift, update", "shift", "children too", "some rows"],
    )
    def test_reload_is_noticed_beside_updates_and_cascades(self, app, mistake):
        app.run(PRODUCTS.replace("UNIQUE", "") + SALES.format("ON DELETE CASCADE") + JOBS)
        app.run("INSERT INTO sale SELECT id, id FROM product")
        at = app.commit(mistake)
        app.run("INSERT INTO sale VALUES (7, 2)")
        assert "  sale: id=7, product=2\n" in app.undo(at).stderr

    def test_undeclared_reference_is_not_listed(self, app):
        app.run(f"{PRODUCTS} CREATE TABLE sale (product)")
        at = app.commit(REIMPORT)
        app.run("INSERT INTO sale VALUES (2); UPDATE product SET sold = 1 WHERE id = 1")
        assert app.undo(at).stderr.endswith("new ones:\n  product: id=1\n")

    @pytest.mark.parametrize("children", [1, 200])
    def test_children_that_a_delete_set_to_null_are_the_same_rows(self, app, children):
        app.run(PRODUCTS + SALES.format("ON DELETE SET NULL, note"))
        app.db.executemany("INSERT INTO sale (product) VALUES (?)", [(1,)] * children)
        at = app.commit("DELETE FROM product WHERE id = 1")
        app.run("UPDATE sale SET note = 'paid'")
        assert not app.undo(at).stderr
        assert app.rows("SELECT product, note FROM sale") == [(1, "paid")] * children

    def test_children_of_a_replaced_parent_that_is_left_can_be_deleted(self, app):
        app.run(PRODUCTS + SALES.format("ON DELETE CASCADE") + "INSERT INTO sale VALUES (1, 3)")
        at = app.commit("REPLACE INTO product VALUES (3, 'desk', 0, 0)")
        app.run("DELETE FROM product WHERE id = 3; INSERT INTO product (name) VALUES ('lamp')")
        assert "get old rows of 'sale' back" in app.preview(at)

        (key,) = re.findall(r"those children:\n  product: id=(\d+)", app.undo(at).stderr)
        assert app.rows("SELECT * FROM sale") == [(1, 3)]
        app.run(f"DELETE FROM sale WHERE product = {key}")
        assert not app.rows("SELECT * FROM sale")

    def test_old_children_of_left_rows_are_listed(self, app):
        app.run(PRODUCTS + SALES.format("ON DELETE CASCADE") + "INSERT INTO sale VALUES (1, 2)")
        at = app.commit(REIMPORT)
        app.run("UPDATE product SET name = 'blue ink' WHERE id = 2")
        done = app.undo(at)
        assert "refer to them:\n  sale: id=1, product=2\n" in done.stderr

        app.run(*(f"UPDATE product SET name = {name} WHERE id = {key}" for key, name in
                  re.findall(r"left: updated id=(\d+), name=(\S+)", done.stdout)))  # fmt: skip
        assert app.rows("SELECT name FROM sale JOIN product p ON p.id = product") == [("bed",)]

    def test_children_from_before_the_commit_are_harmless(self, app):
        app.run(f"{PRODUCTS} {SALES.format('')} INSERT INTO sale VALUES (1, 1)")
        app.run("PRAGMA foreign_keys = OFF")
        assert not app.undo(app.commit(REIMPORT)).stderr

    @pytest.mark.parametrize(
        ("setup", "mistake"),
        [
            ("", "UPDATE product SET name = id"),
            ("", f"DELETE FROM product WHERE id = 3; {RAISE}"),
            ("", "DELETE FROM product WHERE id = 3;"
             " INSERT INTO product (id) VALUES (2) ON CONFLICT DO UPDATE SET price = 0"),
            ("CREATE TRIGGER gone AFTER DELETE ON sale BEGIN UPDATE product SET sold = -1; END",
             "DELETE FROM sale"),
            ("INSERT INTO sale SELECT NULL, 2 FROM sale;" * 7,
             "REPLACE INTO product (id, name) VALUES (2, 'bed 2')"),
            ("", STAGED.format("1")),
            ("", STAGED.format("id = 2")),
            (JOBS, "UPDATE product SET name = upper(name); DELETE FROM job"),
            ("", "UPDATE product SET name = upper(name); DELETE FROM sale"),
            ("", "DELETE FROM product WHERE id = 1; UPDATE product SET name = upper(name)"),
            ("UPDATE product SET price = id",
             "UPDATE product SET name = replace(name, 'bed', 'cot'); DELETE FROM sale"),
            ("", "DELETE FROM product; INSERT INTO product VALUES (1, 'sofa', 0, 0),"
             " (2, 'bed', 0, 0)"),
        ],
        ids=["update", "delete and update", "delete and upsert", "trigger", "replace",
             "staged upsert", "staged row", "rename, delete elsewhere", "rename, delete children",
             "rename, delete others", "rename some", "reload with the same keys"],
    )  # fmt: skip
    def test_later_children_of_updated_rows_are_harmless(self, app, setup, mistake):
        app.run(PRODUCTS + SALES.format("ON DELETE CASCADE") + "INSERT INTO sale VALUES (1, 1)")
        app.run(setup)
        at = app.commit(mistake)
        app.run("INSERT INTO sale VALUES (700, 2)")
        assert not app.undo(at).stderr

    @pytest.mark.parametrize("key", ["TEXT PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT"])
    def test_key_that_the_program_repeats_means_the_same_row(self, app, key):
        app.run(f"CREATE TABLE product (id {key}, price); {SALES.format('')}")
        app.run("INSERT INTO product VALUES (1, 5)")
        at = app.commit("DELETE FROM product; INSERT INTO product VALUES (1, 0)")
        app.run("INSERT INTO sale VALUES (7, '1')")
        assert not app.undo(at).stderr

    @pytest.mark.parametrize("key", ["TEXT PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT"])
    def test_left_parent_with_such_a_key_gets_its_own_children_back(self, app, key):
        app.run(f"CREATE TABLE product (id {key}, price); {SALES.format('ON DELETE CASCADE')}")
        app.run("INSERT INTO product VALUES (1, 5); INSERT INTO sale SELECT 7, id FROM product")
        at = app.commit("REPLACE INTO product VALUES (1, 0)")
        app.run("UPDATE product SET price = 6")
        assert "get old rows" not in app.undo(at).stderr
        assert app.rows("SELECT price FROM sale JOIN product p ON p.id = product") == [(6,)]
