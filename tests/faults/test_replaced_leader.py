"""Work that has begun at a leader, and goes on there after a successor has acknowledged a write."""

from __future__ import annotations

import subprocess
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import ConnectionLost, run_transaction
from tests.faults.go import build_go
from tests.faults.replaced_leaders import freeze_and_separate, running_rig
from tests.support.leaders import STEADY
from tests.support.plain import go_environment

READ = "SELECT v FROM t"
ROWS = 20_000  #: of 1 kB each: more than the sockets hold
STREAM = f"""
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
SELECT (SELECT v FROM t WHERE i > 0), zeroblob(1000) FROM n
"""


@pytest.fixture
def rig(tmp_path):
    with running_rig(tmp_path, **STEADY) as running:
        yield running


def replace_unnoticed(rig):
    """Afterwards the old leader runs again, and has about an election timeout until it notices."""
    freeze_and_separate(rig)
    rig.write_elsewhere()
    rig.old.resume()


@pytest.mark.slow
@pytest.mark.parametrize("end", ["fetchall", "close"])
def test_streamed_result_keeps_its_snapshot_and_the_next_read_is_new(rig, end):
    with closing(rig.connect()) as db:
        stream = db.execute(STREAM)
        values = [stream.fetchone()[0]]
        replace_unnoticed(rig)
        if end == "close":
            stream.close()
        else:
            with suppress(ConnectionLost):
                values += [value for value, _ in stream.fetchall()]
                assert len(values) == ROWS
        assert set(values) == {0}
        assert db.execute(READ).fetchall() == [(rig.acknowledged,)]


@pytest.mark.slow
def test_concurrent_transactions_of_a_replaced_leader_commit_nothing(rig):
    """Each may still read its own snapshot, but a retry has to see the successor's write."""

    def read_and_commit(db):
        assert db.execute(READ).fetchall() == [(0,)]
        db.commit()

    with (
        closing(rig.connect(begin="concurrent")) as parked,
        closing(rig.connect(begin="concurrent")) as holder,
    ):
        for db in (parked, holder):
            db.autocommit = False
            db.execute("INSERT INTO surplus VALUES (1)")
        replace_unnoticed(rig)
        for db in (parked, holder):
            with pytest.raises(ConnectionLost):
                read_and_commit(db)
            db.rollback()
            run_transaction(db, lambda db: db.execute("INSERT INTO surplus SELECT v + 1 FROM t"))
        assert parked.execute("SELECT n FROM surplus").fetchall() == [(rig.acknowledged + 1,)] * 2


def test_prepared_statements_of_go_get_no_stale_answer(rig, tmp_path):
    command = [build_go("goclient", tmp_path), "stale", *rig.addresses]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, text=True, bufsize=1, env=go_environment()
    ) as go:

        def ask():
            print(rig.acknowledged, file=go.stdin)
            return go.stdout.readline().strip()

        for _ in range(3):
            assert ask() == f"{rig.acknowledged} 1"
            replace_unnoticed(rig)
            assert ask() == f"{rig.acknowledged} 1"
            rig.settle()
