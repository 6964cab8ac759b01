"""People see how far a large COMMIT is. Here it lasts until they have, since a disk hangs."""

from __future__ import annotations

import logging
import os
import re
import subprocess
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pexpect
import pytest
import sqlalchemy as sa

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from tests.support.leaders import wait_for_tokens
from tests.support.migrations import run_revisions

pytestmark = pytest.mark.release

FILL = "CREATE TABLE t AS SELECT zeroblob(1000000)"
SHELL = [sys.executable, "-m", "dqlite_dbapi", "shell"]


@pytest.fixture(scope="module")
def pair(interposer):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DQLITE_PART_PAGES", "4")
        with LocalCluster(2, launcher=interposer.launcher, network_latency_ms=4000) as cluster:
            wait_for_tokens(cluster.addresses)
            yield cluster


@pytest.fixture
def disk(pair, interposer):
    """The follower's, which hangs from `pause` to `resume`. The leader waits for it for 60 s."""
    member = pair.members[1 - pair.leader_index()]
    with ExitStack() as stack:
        yield SimpleNamespace(
            pause=lambda: stack.enter_context(interposer("hanging log", member.pid)),
            resume=stack.close,
        )


@pytest.fixture
def url(pair, database):
    return f"dqlite://{pair.wait_leader()}/{database}"


def test_alembic_logs_the_progress_of_a_slow_commit(url, disk, caplog):
    def thaw(record):
        if record.msg.startswith("committing"):
            disk.resume()
        return True

    caplog.set_level(logging.INFO, "alembic")
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    caplog.handler.addFilter(thaw)
    try:
        with engine.connect() as connection:
            sa.event.listen(connection, "commit", lambda _: disk.pause())
            run_revisions(connection, [lambda op: op.execute(FILL)])
    finally:
        caplog.handler.removeFilter(thaw)
    assert re.search(r"committing: 0\.\d of 1\.0 MB \(\d+ %\)", caplog.text)


def test_shell_shows_the_progress_of_a_slow_commit(url, database, disk, tmp_path):
    env = {**os.environ, "HOME": str(tmp_path), "XDG_CONFIG_HOME": "", "TERM": "xterm"}
    script = tmp_path / "fill.sql"
    script.write_text(f"{FILL};")
    disk.pause()
    command = ["-c", 'exec "$@" <"$0"', str(script), *SHELL, url]
    with pexpect.spawn("sh", command, env=env, encoding="utf-8", timeout=60) as shell:
        shell.expect(r"commit .*/1\.0 MB")
        listed = subprocess.run(
            [*SHELL, url], input=".statements", env=env, text=True, capture_output=True, check=True
        )
        disk.resume()
        shell.expect(pexpect.EOF)
    assert re.search(rf"{database}\W+0\.\d of 1\.0 MB", listed.stdout)
    with closing(connect(url)) as connection:
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(1,)]
