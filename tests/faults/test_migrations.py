"""Five instances run `alembic upgrade head` while leaders and instances are killed.

make faults ARGS="tests/faults/test_migrations.py"     # ROUNDS=5 a case, SEED=...

Each statement of a revision adds a row to a journal, with the number of its process. If two runs
ever migrated at once, their rows would alternate. An instance that fails is started again.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import random
import sys
import time
from collections import Counter
from contextlib import closing, redirect_stdout
from io import StringIO
from itertools import groupby
from multiprocessing.connection import wait

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.config import Config

import dqlite_dbapi
from dqlite_node import LocalCluster
from dqlite_node.pytest_plugin import url_of
from sqlalchemy_dqlite.migrations.run import lock
from tests.support.migrations import Migrations
from tests.support.plain import plain

pytestmark = pytest.mark.slow

ROUNDS = int(os.environ.get("ROUNDS", "5"))
SEED = int(os.environ.get("SEED", "0")) or random.randrange(10**9)
INSTANCES = 5
STEPS = 4  # statements of each call of `work`

HEAD = f"""
import os
from alembic import context

def work():
    for _ in range({STEPS}):
        op.execute(f"INSERT INTO journal VALUES (NULL, {{os.getpid()}}, {{revision}})")
        context.config.attributes["progress"].send(None)
"""
FIRST = """
op.execute("CREATE TABLE journal (id INTEGER PRIMARY KEY, process INTEGER, revision INTEGER)")
op.execute("CREATE TABLE price (amount INTEGER)")
op.execute("INSERT INTO price VALUES (7)")
work()
"""
ATOMIC = 'work()\nop.execute("UPDATE price SET amount = amount * 10")'
COMMITTING = [
    'work()\nop.execute("COMMIT")\nwork()',
    "work()\nwith op.get_context().autocommit_block():\n    work()\nwork()",
    "work()\nop.get_bind().commit()\nwork()",
]
HISTORY = [FIRST, ATOMIC, *(each for commits in COMMITTING for each in (commits, ATOMIC))]
WAYS = [
    ("generic", "dqlite", "transaction_per_migration=False"),
    ("generic", "dqlite", "transaction_per_migration=True"),
    ("generic", "sqlite+dqlite", "transactional_ddl=False"),
    ("async", "dqlite+aio", "transaction_per_migration=False"),
    ("async", "dqlite+aio", "transaction_per_migration=True"),
]


def upgrade(folder, url, progress):
    """An instance. Its exit status is 3 if the connection was lost, and 1 for any other error."""
    logging.disable()
    lock._LEASE_SECONDS = 3  # members without named locks make others wait for a killed run
    config = Config(attributes={"progress": progress})
    config.set_main_option("script_location", folder)
    config.set_main_option("sqlalchemy.url", url.replace("%", "%%"))
    try:
        command.upgrade(config, "head")
    except (sa.exc.DBAPIError, dqlite_dbapi.Error) as error:
        cause = getattr(error, "orig", error)
        if not (cause.is_disconnect or cause.is_ambiguous or "has taken over" in str(cause)):
            raise
        sys.exit(3)


@pytest.fixture(scope="module")
def processes():
    """Makes processes from one that has imported everything."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, "sqlalchemy_dqlite.dbapi", "sqlalchemy_dqlite.aio"])
    return context


@pytest.fixture
def projects(tmp_path):
    """The folder and the URL scheme for each way to write env.py."""
    found = []
    for number, (template, scheme, setting) in enumerate(WAYS):
        (tmp_path / str(number)).mkdir()
        with redirect_stdout(StringIO()):
            migrations = Migrations(tmp_path / str(number), "", template)
        migrations.configure(setting)
        for body in HISTORY:
            migrations.add(HEAD + body)
        found.append((str(migrations.folder), scheme))
    return found


class Round:
    """Instances on a new database, until five of them have succeeded."""

    def __init__(self, cluster, database, processes, projects, chance):
        self.cluster, self.database, self.chance = cluster, database, chance
        self.processes, self.projects = processes, projects
        self.running = {}  # processes, by the pipe through which they tell of each statement
        self.counts = Counter()

    def start(self):
        folder, scheme = self.chance.choice(self.projects)
        ours, theirs = self.processes.Pipe(duplex=False)
        url = url_of(self.cluster.addresses, self.database, scheme)
        process = self.processes.Process(target=upgrade, args=(folder, url, theirs), daemon=True)
        process.start()
        theirs.close()
        self.running[ours] = process

    def play(self):
        faults = ["leader", "instance", self.chance.choice(["instance", "any instance"])]
        self.chance.shuffle(faults)
        left, dead = self.chance.randint(1, 4 * STEPS), None
        for _ in range(INSTANCES):
            self.start()
        while self.running:
            for pipe in wait(list(self.running)):
                try:
                    pipe.recv()
                except EOFError:
                    self.ended(pipe)
                    continue
                left -= 1
                if faults and not left:
                    time.sleep(self.chance.random() / 200)  # to hit any part of a statement
                    dead = self.kill(faults.pop(), self.running[pipe], dead)
                    left = self.chance.randint(1, 4 * STEPS)
        if dead is not None:
            self.cluster.restart(dead)

    def kill(self, what, migrating, dead):
        self.counts[f"killed: {what}"] += 1
        if what == "leader":
            dead = self.cluster.leader_index()
            self.cluster.kill(dead)
        elif what == "instance":
            migrating.kill()
        else:
            self.chance.choice(list(self.running.values())).kill()
        return dead

    def ended(self, pipe):
        process = self.running.pop(pipe)
        pipe.close()
        process.join()
        assert process.exitcode in (0, 3, -9)
        self.counts[f"status {process.exitcode}"] += 1
        if process.exitcode:
            self.start()
        else:  # a run that ends with 0 has stored everything
            assert self.read("SELECT * FROM alembic_version") == [(str(len(HISTORY)),)]

    def read(self, sql):
        with closing(dqlite_dbapi.connect(self.cluster.addresses, self.database)) as connection:
            return connection.execute(sql).fetchall()

    def check(self):
        journal = self.read("SELECT process, revision FROM journal ORDER BY id")
        turns = [process for process, _ in groupby(process for process, _ in journal)]
        assert len(turns) == len(set(turns)), journal
        revisions = [revision for _, revision in journal]
        assert revisions == sorted(revisions), journal
        for number, body in enumerate(HISTORY, 1):
            rows, whole = revisions.count(number), body.count("work()") * STEPS
            assert rows >= whole if body in COMMITTING else rows == whole, journal
            self.counts["revisions with a commit that were repeated"] += rows > whole
        assert self.read("SELECT * FROM price") == [(7 * 10 ** HISTORY.count(ATOMIC),)]


@pytest.mark.timeout(60 + ROUNDS * 60)
@pytest.mark.parametrize("members", ["ours", "without named locks"])
def test_no_two_instances_migrate_at_once(members, database, processes, projects, capsys):
    chance, counts = random.Random(SEED), Counter()
    options = {} if members == "ours" else {"launcher": plain()}
    with capsys.disabled(), LocalCluster(3, restart=3, **options) as cluster:
        print(f"\nSEED={SEED}")
        for number in range(ROUNDS):
            one = Round(cluster, f"{database}-{number}", processes, projects, chance)
            one.play()
            one.check()
            counts += one.counts
            cluster.heal()
        print(f"{members}, {ROUNDS} rounds: {dict(sorted(counts.items()))}")
