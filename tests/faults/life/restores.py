"""The ways back to a moment, as functions in this process or as the commands that people run."""

from __future__ import annotations

import logging
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from click.testing import CliRunner

from dqlite_dbapi import Error, Options
from dqlite_dbapi.cli.exit_status import explain
from dqlite_dbapi.cli.main import cli
from dqlite_node.cli.history import read_source
from dqlite_node.restore.restore import restore_file, restore_member, survey
from tests.faults.life.model import Content, Moment, read_file
from tests.faults.matrix.rig import PATIENCE, Rig

FORKED = "has forked"
_NO_DATABASE = "there was no database"


class Outcome(NamedTuple):
    """What a restore has given and warned of, or the message with which it has refused."""

    content: Content = None
    refusal: str = ""
    warning: str = ""


def command(module: str, *words: object) -> str:
    """Run `python -m MODULE`; return its error message, or "" if it succeeds."""
    return _run(module, *words).refusal


def _run(module: str, *words: object) -> Outcome:
    line = [sys.executable, "-m", module, *map(str, words)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=4 * PATIENCE, check=False)
    assert "Traceback" not in done.stderr, f"{line}: {done.stderr}"
    if done.returncode:
        return Outcome(refusal=f"exit status {done.returncode}: {done.stderr.strip()}")
    return Outcome(warning=done.stderr.strip())


@contextmanager
def _warnings() -> Iterator[list[logging.LogRecord]]:
    """Give a list that grows with each warning that this thread logs."""
    handler, thread = BufferingHandler(sys.maxsize), threading.get_ident()
    handler.addFilter(lambda record: record.thread == thread and record.levelno >= logging.WARNING)
    logging.root.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logging.root.removeHandler(handler)


@dataclass(frozen=True)
class Source:
    """An archive, a member's directory or a running cluster, as the commands name it."""

    url: str
    key: str | None = None

    @classmethod
    def cluster(cls, rig: Rig) -> Source:
        """Return the running members, for a client with the rights of a member."""
        first, *others = rig.addresses
        options = rig.rotation.members.files.client_options if rig.rotation else {}
        query = urlencode([*(("host", each) for each in others), *options.items()], safe=":/")
        return cls(f"dqlite://{first}/any?{query}")

    @property
    def words(self) -> list[str]:
        """What names it on a command line."""
        return [self.url, *(["--key", self.key] if self.key else [])]

    @property
    def _parsed(self) -> Options | str:
        return read_source(self.url)

    def restore(self, name: str, moment: Moment, *, by_command: bool = False) -> Outcome:
        """Restore one database to a file."""
        with tempfile.TemporaryDirectory(prefix="restored-") as folder:
            path = Path(folder, "then.db")
            if by_command:
                flags = ["--at", moment.time, "--database", name]
                outcome = _run("dqlite_dbapi", "restore", *self.words, path, *flags)
            else:
                with _warnings() as logged:
                    refusal = self._call(restore_file, name, path, moment.at)
                outcome = Outcome(None, refusal, "; ".join(each.getMessage() for each in logged))
            if not outcome.refusal:
                return outcome._replace(content=read_file(path))
            assert not path.exists(), f"a restore that failed has left a file: {outcome.refusal}"
            if _NO_DATABASE in outcome.refusal:
                return Outcome(warning=outcome.warning + outcome.refusal)
            return outcome

    def restore_all(self, name: str, moment: Moment) -> Outcome:
        """Make the directory of a new member, and read one database from that."""
        with tempfile.TemporaryDirectory(prefix="restored-") as folder:
            refusal = self._call(restore_member, Path(folder), "127.0.0.1:9001", moment.at)
            return (
                Outcome(refusal=refusal) if refusal else Source(folder).restore(name, moment.as_now)
            )

    def _call(self, restore: Callable[..., object], *arguments: object) -> str:
        """Return the message that the command would print for an error; "" without one."""
        try:
            restore(self._parsed, *arguments, key_file=self.key)
        except (Error, OSError) as error:
            text, status = explain(error)
            return f"exit status {status}: {text}"
        except Exception as error:
            return _unexpected(error)
        return ""

    def listed(self, moments: list[Moment]) -> list[Moment]:
        """Return those of the moments that `history` offers; none if it fails."""
        try:
            spans = survey(self._parsed, self.key, 0).spans
        except Error, OSError:
            return []
        return [e for e in moments if any(first <= e.at * 1e6 <= last for first, last in spans)]

    def check(self) -> str:
        """Run `history --check`; return its error message, or "". No other thread may print."""
        words = ["history", *self.words, "--check"]
        try:
            done = CliRunner().invoke(cli, words, catch_exceptions=False)
        except Exception as error:
            return _unexpected(error)
        return done.output if done.exit_code else ""


def _unexpected(error: Exception) -> str:
    """Describe an exception for which the commands have no message, so that nothing excuses it."""
    logging.error("a traceback in place of an error message", exc_info=error)
    return f"a traceback of {type(error).__name__}: see the log"
