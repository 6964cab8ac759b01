"""Runs a history on a SQLite file with plain Alembic, and records each step for the member."""

from __future__ import annotations

import hashlib
import inspect
import pickle
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from tests.suites.histories.applications import Application
from tests.suites.histories.migrator import CommandFailed, Migrator, folder_of, migrator
from tests.suites.histories.samples import Samples
from tests.suites.histories.state import State, insert, is_view, query, read_state, restore

#: Each table gets this many rows, and one more whenever its definition changes.
MIN_ROWS = 3
#: For each attempt to make up a row, the chance that a nullable column is NULL.
NULLS = (0.2, 0.2, 0.5, 0.5, 0.5, 0.0, 0.8, 0.8, 0.8, 1.0)


class Write(NamedTuple):
    """A statement between two revisions."""

    table: str
    sql: str
    parameters: tuple[Any, ...] = ()
    is_rejected: bool = False


class Step(NamedTuple):
    """Writes, then a command of `worker.History`, and what SQLite had afterwards."""

    label: str
    #: What the database is reset to first; None if the step continues from the last.
    reset: State | None
    writes: list[Write]
    command: tuple[str, ...]
    result: Any
    state: State


@dataclass
class Recording:
    """The steps that succeeded on SQLite."""

    day: date
    revisions: int
    steps: list[Step] = field(default_factory=list)
    #: For each step that failed on SQLite with the made-up rows: the tables that were emptied.
    emptied: dict[str, set[str]] = field(default_factory=dict)
    #: The steps that fail on SQLite even without rows, with their errors.
    failed: dict[str, str] = field(default_factory=dict)


def recording_of(application: Application) -> Recording:
    """Return the recording, which is kept until the code that makes it changes."""
    digest = _digest(application)
    kept = folder_of(application) / "recording.pickle"
    if kept.exists() and (content := kept.read_bytes()).startswith(digest):
        return pickle.loads(content[len(digest) :])  # noqa: S301 - written below
    scheme = "sqlite+aiosqlite" if application.is_async else "sqlite"
    with (
        TemporaryDirectory() as folder,
        closing(sqlite3.connect(f"{folder}/app.db", isolation_level=None)) as connection,
        migrator(application, f"{scheme}:///{folder}/app.db") as call,
    ):
        connection.execute("PRAGMA synchronous = OFF")
        recording = Recorder(application, connection, call).record()
    kept.write_bytes(digest + pickle.dumps(recording))
    return recording


def _digest(application: Application) -> bytes:
    modules = ("../environments", "migrator", "recording", "samples", "state", "worker")
    sources = [(Path(__file__).parent / f"{name}.py").read_bytes() for name in modules]
    settings = {**vars(application), "prepare": inspect.getsource(application.prepare)}
    return hashlib.sha256(repr((sources, settings, sqlite3.sqlite_version)).encode()).digest()


class Recorder:
    """Takes a SQLite file through a history."""

    def __init__(self, application: Application, connection: sqlite3.Connection, call: Migrator):
        self.application, self.connection, self.call = application, connection, call
        self.revisions = call("revisions")
        self.samples = Samples(connection, call("models"), application)
        self.recording = Recording(date.today(), len(self.revisions))
        self.state: State = {}
        self.reset: State | None = None
        #: The definition that each table had when it last got rows.
        self.filled: dict[str, tuple[str, ...]] = {}

    def record(self) -> Recording:
        """Go up and down revision by revision, and then up with many revisions in one command."""
        self._start()
        before = {}
        for name, _, _ in self.revisions:
            before[name] = self.state
            self._step(f"upgrade {name}", "upgrade", name)
        self._step("check", "check")
        for name, undo, _ in reversed(self.revisions):
            if not self._step(f"downgrade {name}", "downgrade", undo, may_fail=True):
                self._reset(before[name])
        self._step("second upgrade", "upgrade", "heads", may_fail=True)

        self._start()
        if self._step("install", "upgrade", "heads", may_fail=True):
            self._step("check after install", "check")

        self._start()
        self._step("first third", "upgrade", self.revisions[len(self.revisions) // 3][0])
        self._step("other two thirds", "upgrade", "heads")
        return self.recording

    def _start(self) -> None:
        self._reset({})
        self._step("create", "create")

    def _reset(self, state: State) -> None:
        self.state, self.reset, self.filled = state, state, {}
        restore(self.connection, state)

    def _step(self, label: str, *command: str, may_fail: bool = False) -> bool:
        """Add rows and run a command; returns whether it succeeded.

        Made-up rows can break a revision. It then runs again, without those that it may have read.
        """
        writes = self._fill()
        while True:
            before = read_state(self.connection, self.state)
            try:
                result = self.call(*command)
                break
            except CommandFailed as failure:
                suspects = self._suspects(failure, before)
                if not suspects and not may_fail:
                    raise
                if not suspects:
                    self.recording.failed[label] = str(failure).partition("\n")[0]
                    self.recording.emptied.pop(label, None)
                    return False
                restore(self.connection, before)
                self.recording.emptied.setdefault(label, set()).update(suspects)
                writes += self._empty(suspects)
        self.state = read_state(self.connection, before)
        self.recording.steps.append(Step(label, self.reset, writes, command, result, self.state))
        self.reset = None
        return True

    def _fill(self) -> list[Write]:
        """Add rows to the tables that are new, changed or nearly empty."""
        missing = {
            name: max(MIN_ROWS - len(table.rows), self.filled.get(name) != table.statements)
            for name, table in sorted(self.state.items())
            if not is_view(table) and not name.startswith("alembic_version")
        }
        for name in missing.keys() & self.application.single_row:
            missing[name] = int(not self.state[name].rows)
        self.filled = {name: table.statements for name, table in self.state.items()}
        writes: list[Write] = []
        self.connection.execute("BEGIN")
        # A child gets its rows in the round after its parents.
        while added := [name for name in missing if missing[name] and self._add_row(name, writes)]:
            for name in added:
                missing[name] -= 1
        self.connection.execute("COMMIT")
        return writes

    def _add_row(self, name: str, writes: list[Write]) -> bool:
        """Try to add a row. The first row that a constraint rejects is recorded, too."""
        for nulls in NULLS:
            if (row := self.samples.row(name, self.state[name], nulls)) is None:
                continue
            write = Write(name, insert(name, tuple(row)), tuple(row.values()))
            try:
                self.connection.execute(write.sql, write.parameters)
            except sqlite3.IntegrityError:
                if not any(each.table == name and each.is_rejected for each in writes):
                    writes.append(write._replace(is_rejected=True))
            else:
                writes.append(write)
                return True
        return False

    def _suspects(self, failure: CommandFailed, state: State) -> list[str]:
        """Return the tables with rows that the error names; else its revision; else all."""
        files = [path for _, _, path in self.revisions if path in failure.files]
        source = " ".join(Path(path).read_text(encoding="utf-8") for path in files)
        tables = [
            name
            for name, table in sorted(state.items())
            if table.rows and not is_view(table) and not name.startswith("alembic_version")
        ]
        for text in (str(failure).partition("\n")[0], source):
            words = set(re.findall(r"\w+", text.replace("_alembic_tmp_", "")))
            if named := [name for name in tables if name in words]:
                return named
        return tables

    def _empty(self, tables: list[str]) -> list[Write]:
        """Delete the rows of these tables, and then the rows that have lost their parent."""
        writes: list[Write] = []
        while tables:
            for name in tables:
                writes.append(Write(name, f'DELETE FROM "{name}"'))
                self.connection.execute(writes[-1].sql)
            tables = [name for name in sorted(self.state) if self._has_orphans(name)]
        return writes

    def _has_orphans(self, name: str) -> bool:
        try:
            return bool(query(self.connection, f'PRAGMA foreign_key_check("{name}")'))
        except sqlite3.OperationalError:  # Some histories have keys that match no index.
            return False
