"""The changelog's steps for going back to 0.7.0, with an archive and an index of this release."""

from __future__ import annotations

import sys

import pytest

from tests.releases.builds import release_of, run
from tests.releases.marks import BUILD_TIMEOUT

pytestmark = [pytest.mark.release, BUILD_TIMEOUT]

PREVIOUS = release_of("0.7.0")
PROGRAM = """
import sys
from datetime import datetime
import sqlalchemy as sa
from dqlite_node import Node
from sqlalchemy_dqlite import insert

address, number, *steps = sys.argv[1:]
t = sa.Table("t", sa.MetaData(), sa.Column("number", sa.Integer), sa.Column("at", sa.DateTime))
key = sa.cast(t.c.at, sa.Date)
index = sa.Index("one_a_day", key, unique=True)
with Node(address, "data", archive="archive"):
    with sa.create_engine(f"dqlite://{address}/shop", poolclass=sa.NullPool).begin() as connection:
        t.create(connection, checkfirst=True)
        if steps:
            connection.exec_driver_sql("DROP INDEX one_a_day")
            index.create(connection)
        row = insert(t).values(number=int(number), at=datetime(2020 + int(number), 1, 1))
        connection.execute(row.on_conflict_do_nothing([key]))
"""


def test_the_old_release_continues_the_archive_and_upserts_with_its_own_index(
    python_of, tmp_path, address
):
    def archived(python):
        restore = ("-m", "dqlite_dbapi", "restore", "archive", "--database", "shop", "--at", "now")
        run(python, "-m", "dqlite_dbapi", "history", "archive", "--check")
        return run(python, *restore, "--format", "csv", "--sql", "SELECT number FROM t").split()[1:]

    old = python_of(PREVIOUS)
    (tmp_path / "archive").mkdir()
    run(sys.executable, "-c", PROGRAM, address, "1")
    assert archived(old) == ["1"]

    with pytest.raises(RuntimeError, match="does not match any PRIMARY KEY or UNIQUE"):
        run(old, "-c", PROGRAM, address, "2")
    run(old, "-c", PROGRAM, address, "2", "create the index again")
    run(sys.executable, "-c", PROGRAM, address, "3")
    assert archived(old) == archived(sys.executable) == ["1", "2", "3"]
