"""The commands `sql`, `shell` and `undo`, in this process."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from unittest.mock import patch

from click.testing import CliRunner
from litecli.packages.special.main import COMMANDS

from dqlite_dbapi.cli.main import cli
from dqlite_node.undo import changes


def _dump(rows):
    inserts = (f"INSERT INTO \"book\" VALUES({n},'at 12:{n}?',NULL);\n" for n in range(rows))
    return f"BEGIN;\nCREATE TABLE book (id, title, price);\n{''.join(inserts)}COMMIT;\n"


def _run(site, command, *flags, text):
    words, env = [command, site.engine_url, *flags], {"XDG_CONFIG_HOME": str(site.folder)}
    with patch.dict(COMMANDS), site.measured():  # the shell replaces commands of litecli
        done = CliRunner().invoke(cli, words, input=text, env=env)
    assert done.exit_code == 0, done.stderr


def sql_with_a_dump(site, rows):
    _run(site, "sql", text=_dump(rows))


def verbose_sql_with_a_dump(site, rows):
    _run(site, "sql", "--verbose", text=_dump(rows))


def shell_with_a_dump(site, rows):
    _run(site, "shell", text=_dump(rows))


def shell_that_reads_a_dump(site, rows):
    (path := site.folder / "dump.sql").write_text(_dump(rows))
    _run(site, "shell", text=f".read '{path}'")


def undo_beside_an_untouched_table(site, rows):
    """The mistake has deleted ten rows."""
    before, after = site.folder / "before", site.folder / "after"
    with closing(sqlite3.connect(after)) as file:
        for table, count in (("sensor", 10), ("reading", rows)):
            file.execute(f"CREATE TABLE {table} (a)")
            file.executemany(f"INSERT INTO {table} VALUES (?)", zip(range(count)))
        file.commit()
        before.write_bytes(after.read_bytes())
        file.executescript("DELETE FROM sensor")

    with (
        patch.object(changes, "_stage", wraps=changes._stage) as stage,
        changes.compare(before, after, lambda *_: None) as found,
    ):
        queries = [f"SELECT count(*) FROM pre.{call.args[1].sql}" for call in stage.call_args_list]
        site.counts = {"compared_rows": sum(found.past.execute(q).fetchone()[0] for q in queries)}
