"""`python benchmarks/migration_keys.py [PARENTS]`: what foreign keys cost a migration.

Eight tables refer to the parents, each with an eighth as many rows. A revision deletes one parent,
and then runs one step. The figures are seconds of the member's processor time: for the step, and
for the whole run, which includes the checks of keys and the commit.
"""

from __future__ import annotations

import sys
from pathlib import Path

import click
import sqlalchemy as sa
from alembic.operations import Operations

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from dqlite_node import LocalCluster
from dqlite_node.pytest_plugin import url_of
from tests.support.migrations import run_revisions
from tests.support.processes import processor_time, wait_until_idle

CHILDREN = 8
ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT :parents)"
TABLES = [
    "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT UNIQUE, locale TEXT)",
    f"{ROWS} INSERT INTO users (email) SELECT i || '@example.com' FROM n",
]
CHILD = [
    "CREATE TABLE child{0} (id INTEGER PRIMARY KEY, user_id INTEGER REFERENCES users)",
    "CREATE INDEX by_user{0} ON child{0} (user_id)",
    f"INSERT INTO child{{0}} (user_id) SELECT id FROM users WHERE id % {CHILDREN} = 1",
]
STEPS = {
    "backfill": "UPDATE users SET locale = 'en'",
    "import parents": f"{ROWS} INSERT INTO users (email) SELECT i || '@example.org' FROM n",
    "import children": f"{ROWS} INSERT INTO child0 (user_id) SELECT (i - 1) | 1 FROM n",
    "delete half": "DELETE FROM users WHERE id % 2 = 0",
}


def measure(step: str, parents: int, keys: str) -> tuple[float, float]:
    """Return the seconds for the step and for the run, on a new member."""
    with LocalCluster(1) as cluster:
        pid = cluster.members[0].pid
        times = []
        assert pid is not None

        def upgrade(op: Operations) -> None:
            for sql in ("DELETE FROM users WHERE id = 2", step):
                op.get_bind().execute(sa.text(sql), {"parents": parents})
                times.append(processor_time(pid))

        url = url_of(cluster.addresses, "app", foreign_keys=keys)
        with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
            for sql in TABLES + [each.format(n) for n in range(CHILDREN) for each in CHILD]:
                connection.execute(sa.text(sql), {"parents": parents})
                connection.commit()

            wait_until_idle([pid])
            start = processor_time(pid)
            run_revisions(connection, [upgrade])
        return times[1] - times[0], processor_time(pid) - start


@click.command(help=__doc__)
@click.argument("parents", default=1_000_000)
def main(parents: int) -> None:
    """Print a line for each step."""
    for name, step in STEPS.items():
        off, on = (measure(step, parents, keys) for keys in ("false", "true"))
        for part, a, b in zip(("step", "run"), off, on, strict=True):
            click.echo(f"{name:16}{part:5} off {a:5.2f}  on {b:5.2f}  ratio {b / max(a, 0.01):.1f}")


if __name__ == "__main__":
    main()
