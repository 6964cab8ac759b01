"""Programs below `dqlite-py run`, which only know `sqlite3`."""

from __future__ import annotations

import ast
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dqlite_dbapi

pytestmark = [pytest.mark.slow, pytest.mark.versions]

WRITE = """
import sqlite3
connection = sqlite3.connect("app.db")
connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
with connection:
    connection.execute("INSERT INTO t VALUES (5)")
print(connection.execute("SELECT count(*) FROM t").fetchone())
connection.close()
"""


def test_unchanged_program_reaches_the_cluster_under_run(linked, run_below):
    done = run_below(WRITE)
    assert (done.stdout, done.returncode) == ("(1,)\n", 0), done.stderr
    assert run_below(WRITE).stdout == "(2,)\n"


@pytest.mark.parametrize("method", ["spawn", "fork", "forkserver"])
def test_child_processes_reach_the_cluster_under_run(linked, run_below, tmp_path, method):
    (tmp_path / "work.py").write_text(f"def write(_):\n    exec({WRITE!r})\n")
    code = (
        "import multiprocessing, work\n"
        f"with multiprocessing.get_context({method!r}).Pool(1) as pool: pool.map(work.write, [0])"
    )
    done = run_below(code)
    assert done.stdout == "(1,)\n", done.stderr


def test_threads_can_import_sqlite3_at_the_same_time(linked, run_below):
    code = f"""
import sys, threading
sys.setswitchinterval(1e-6)
start = threading.Barrier(8)
def work():
    start.wait()
    import sqlite3
    from sqlite3 import Row, connect
    connection = sqlite3.connect("app.db")
    connection.row_factory = Row
    found.append(dict(connection.execute("SELECT count(*) AS n FROM t").fetchone()))
    assert issubclass(sqlite3.OperationalError, sqlite3.Error) and connect is sqlite3.connect
    connection.close()
{WRITE}
for name in [name for name in sys.modules if name.startswith(("sqlite3", "dqlite_dbapi"))]:
    del sys.modules[name]
found = []
threads = [threading.Thread(target=work) for _ in range(8)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(found == [{{"n": 1}}] * 8)
"""
    done = run_below(code)
    assert done.stdout == "(1,)\nTrue\n", done.stderr


def test_link_flag_works_after_the_program_deletes_the_file(url, run_below, tmp_path):
    code = f"import os; assert os.path.exists('app.db'); os.remove('app.db')\n{WRITE}"
    assert run_below(code, "--link", f"app.db={url}").stdout == "(1,)\n"
    assert run_below(WRITE, "--link", f"app.db={url}").stdout == "(2,)\n"


def test_a_program_that_deletes_its_link_is_warned(linked, run_below):
    run_below(WRITE)
    done = run_below(f"import os; os.remove('app.db')\n{WRITE}")
    assert done.stdout == "(2,)\n"
    assert "app.db was missing or empty" in done.stderr


def test_unsupported_python_gets_the_standard_sqlite3(run_below):
    file = Path(dqlite_dbapi.__file__).with_name("startup") / "sqlite3" / "__init__.py"
    tree = ast.parse(file.read_text(encoding="utf-8"), feature_version=(3, 4))
    assert "__future__" not in ast.dump(tree)
    assert not any(getattr(node, "annotation", None) for node in ast.walk(tree))
    code = (
        "import sys; sys.version_info = (3, 6); import sqlite3; print(sqlite3.connect.__module__)"
    )
    assert run_below(code).stdout == "_sqlite3\n"


def test_link_is_written_into_a_folder_that_the_program_creates(url, run_below):
    code = f"import os; os.mkdir('data'); os.chdir('data')\n{WRITE}\nprint(os.listdir())"
    done = run_below(code, "--link", f"data/app.db={url}")
    assert done.stdout == "(1,)\n['app.db']\n", done.stderr
    assert "the link app.db will be written when the program opens it" in done.stderr


def test_sqlalchemy_sqlite_url_reaches_the_cluster_through_a_link(linked, run_below):
    code = """
import datetime
import sqlalchemy as sa
columns = [sa.Column("at", sa.DateTime), sa.Column("is_new", sa.Boolean), sa.Column("x", sa.JSON)]
items = sa.Table("item", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *columns)
engine = sa.create_engine("sqlite:///app.db")
items.metadata.create_all(engine)
with engine.begin() as connection:
    at = datetime.datetime(2026, 1, 31, 12)
    connection.execute(items.insert(), [{"at": at, "is_new": True, "x": {"a": [1]}}])
    print(connection.execute(sa.select(items)).all())
engine.dispose()
"""
    done = run_below(code)
    found = "[(1, datetime.datetime(2026, 1, 31, 12, 0), True, {'a': [1]})]\n"
    assert done.stdout == found, done.stderr


def test_explicit_import_of_the_drop_in_gives_the_same_module(linked, run_below):
    done = run_below("import dqlite_dbapi.sqlite3 as ours, sqlite3; print(ours is sqlite3)")
    assert done.stdout == "True\n", done.stderr


def test_sqlite3_module_shell_works_on_a_link(linked, run_below):
    command = [sys.executable, "-m", "sqlite3", str(linked), "SELECT 5"]
    done = run_below(f"import subprocess; exit(subprocess.run({command}).returncode)")
    command[3] = ":memory:"
    without = subprocess.run(command, capture_output=True, text=True, check=False)
    expected = without.returncode, without.stdout, without.stderr
    assert (done.returncode, done.stdout, done.stderr) == expected


def test_standard_sqlite3_refuses_a_link_file(linked):
    with (
        closing(sqlite3.connect(linked)) as connection,
        pytest.raises(sqlite3.DatabaseError, match="not a database"),
    ):
        connection.execute("SELECT * FROM sqlite_master")


def test_isolated_interpreter_fails_to_open_a_link(linked, run_below):
    done = run_below(WRITE, python=(sys.executable, "-I"))
    assert "file is not a database" in done.stderr
