"""The scripts of the page on backfills change each row once, whatever interrupts them."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path

import pytest

import dqlite_dbapi
from tests.support.reader import blocks
from tests.support.swallow import SwallowingProxy

pytestmark = pytest.mark.slow

PAGE = Path(__file__).resolve().parents[2] / "docs" / "topics" / "change-tables.md"
ROWS = 2500
#: For each script, the condition of a row that it has changed once.
SCRIPTS = {"backfill.py": "domain = 'example.com'", "to_cents.py": "credit = 500"}


def create_users(url):
    (sql,) = re.findall(r'"\n(.*)"', blocks(PAGE, "sh")[0].code, re.S)
    with closing(dqlite_dbapi.connect(url)) as db:
        db.executescript(sql)


def count_done(url, script):
    with closing(dqlite_dbapi.connect(url)) as db:
        return db.execute(f"SELECT count(*) FROM users WHERE {SCRIPTS[script]}").fetchone()[0]


def run(script, after_batch):
    """Run a script of the page, which calls `after_batch` with each line that it would print."""
    (code,) = [block.code for block in blocks(PAGE, "python") if f"`{script}`" in block.lead]
    program = {"print": after_batch}
    try:
        exec(code, program)  # noqa: S102
    finally:
        if "engine" in program:
            program["engine"].dispose()
        if "db" in program:
            program["db"].close()


def press_ctrl_c(_line):
    raise KeyboardInterrupt


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_script_resumes_and_outlasts_lost_commits(single, database, monkeypatch, script):
    url = f"dqlite://{single.addresses[0]}/{database}"
    create_users(url)
    with SwallowingProxy(single.addresses[0]) as proxy:
        monkeypatch.setenv("DQLITE_URL", f"dqlite://{proxy.address}/{database}")
        proxy.mishaps[:] = ["answer"]
        with pytest.raises(KeyboardInterrupt):
            run(script, press_ctrl_c)
        assert (count_done(url, script), proxy.mishaps) == (1000, [])
        proxy.mishaps[:] = ["request"]
        lines = []
        run(script, lines.append)
        assert (count_done(url, script), len(lines), proxy.mishaps) == (ROWS, 2, [])
        run(script, lines.append)
        assert (count_done(url, script), len(lines)) == (ROWS, 2)


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_script_survives_a_failover(victims, database, monkeypatch, script):
    url = f"dqlite://[{','.join(victims.addresses)}]/{database}"
    monkeypatch.setenv("DQLITE_URL", url)
    create_users(url)
    lines = []

    def kill_the_first_leader(line):
        if not lines:
            victims.kill(victims.leader_index())
        lines.append(line)

    run(script, kill_the_first_leader)
    assert (count_done(url, script), len(lines)) == (ROWS, 3)


def test_euros_with_a_fraction_become_whole_cents(single, database, monkeypatch):
    url = f"dqlite://{single.addresses[0]}/{database}"
    create_users(url)
    monkeypatch.setenv("DQLITE_URL", url)
    with closing(dqlite_dbapi.connect(url, autocommit=True)) as db:
        db.execute("UPDATE users SET credit = iif(id = 1, 19.99, NULL)")
        run("to_cents.py", print)
        assert db.execute("SELECT credit FROM users LIMIT 2").fetchall() == [(1999,), (None,)]
