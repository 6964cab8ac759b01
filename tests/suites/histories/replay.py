"""Repeats a recorded history on a member, and reports how the member differs from SQLite."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import dqlite_dbapi
from dqlite_node import LocalCluster
from tests.suites.histories.applications import APPLICATIONS, Application
from tests.suites.histories.migrator import CommandFailed, Migrator, folder_of, migrator
from tests.suites.histories.recording import Recording, Step, Write, recording_of
from tests.suites.histories.state import State, differences, read_state, restore
from tests.suites.listed import matcher, rows

PAGE = Path(__file__).with_name("README.md")
FUNCTIONS = ["tests.suites.histories.functions:register"]


def run_history(name: str) -> int:
    """Run an application's history and print the result; returns the number of failures."""
    application = APPLICATIONS[name]
    recording = recording_of(application)
    found = replay(application, recording)
    lines = "".join(f"{subject}: {how}\n" for subject, how in found.items())
    (folder_of(application) / "differences.txt").write_text(lines, encoding="utf-8")
    print(f"{application.requirements[0]}: {summary(recording)}")
    listed = [
        (pattern, reason) for pattern, reason in rows(PAGE) if pattern.startswith(f"{name}::")
    ]
    return report(found, listed)


def replay(application: Application, recording: Recording) -> dict[str, str]:
    """Return each difference as `application::table::subject`, with its first occurrence."""
    scheme = "sqlite+aiodqlite" if application.is_async else "sqlite+dqlite"
    found: dict[str, str] = {}
    with LocalCluster(1, functions=FUNCTIONS) as member:
        place = f"{member.addresses[0]}/{application.name}"
        with (
            closing(dqlite_dbapi.connect(f"dqlite://{place}", isolation_level=None)) as connection,
            migrator(application, f"{scheme}://{place}") as call,
        ):
            connection.execute("PRAGMA foreign_keys = OFF")
            call("models")  # As on SQLite: env.py may draw random values when it first runs.
            state: State = {}
            for step in recording.steps:
                if step.reset is not None:
                    restore(connection, step.reset)
                seen = [*_write(connection, step.writes), *_command(connection, call, step)]
                state = read_state(connection, state)
                for subject, how in (*seen, *differences(step.state, state, recording.day)):
                    found.setdefault(f"{application.name}::{subject}", f"{how} ({step.label})")
    return found


def _write(connection: Any, writes: list[Write]) -> Iterator[tuple[str, str]]:
    """The member must accept the rows that SQLite accepted, and reject the others."""
    connection.execute("BEGIN")
    for write in writes:
        connection.execute("SAVEPOINT write")
        try:
            connection.execute(write.sql, write.parameters)
        except dqlite_dbapi.DatabaseError as error:
            if not write.is_rejected:
                yield f"{write.table}::row rejected only here", str(error)
        else:
            if write.is_rejected:
                connection.execute("ROLLBACK TO write")
                yield f"{write.table}::row rejected only on SQLite", f"{write.parameters!r:.200}"
        connection.execute("RELEASE write")
    connection.execute("COMMIT")


def _command(connection: Any, call: Migrator, step: Step) -> Iterator[tuple[str, str]]:
    """Run the step's command. If it fails, the history continues from SQLite's result."""
    try:
        result = call(*step.command)
    except CommandFailed as failure:
        restore(connection, step.state)
        yield f"{step.label}::fails", " ".join(str(failure).split())[:400]
        return
    for change in sorted(set(result or ()) ^ set(step.result or ())):
        yield f"{change} only {'here' if change in result else 'on SQLite'}", "autogenerate"


def summary(recording: Recording) -> str:
    """Say what was run."""
    steps = recording.steps
    down = sum(step.label.startswith("downgrade ") for step in steps)
    inserts = sum(bool(w.parameters) and not w.is_rejected for step in steps for w in step.writes)
    changes = next(len(step.result) for step in steps if step.label == "check")
    lines = [
        f"{recording.revisions} revisions up, {down} down, {inserts} rows added;"
        f" autogenerate finds {changes} changes on SQLite"
    ]
    for label, tables in recording.emptied.items():
        lines.append(f"    on SQLite, {label} needs empty tables: {', '.join(sorted(tables)):.100}")
    for label, error in recording.failed.items():
        lines.append(f"    on SQLite, {label} fails: {error:.100}")
    return "\n".join(lines)


def report(found: dict[str, str], listed: list[tuple[str, str]]) -> int:
    """Print the differences by reason; returns how many lack one, plus the unused patterns."""
    by_reason, unused = defaultdict(list), dict(listed)
    for subject, how in found.items():
        matches = [each for each in listed if matcher(each[0]).fullmatch(subject)]
        for pattern, _ in matches:
            unused.pop(pattern, None)
        by_reason[matches[0][1] if matches else None].append(f"{subject}: {how}")
    for reason, lines in by_reason.items():
        print(f"    {reason or 'NOT LISTED'}", *lines, sep="\n        ")
    for pattern in unused:
        print(f"    LISTED, BUT NO LONGER FOUND: {pattern}")
    print(f"    {len(found)} differences, {len(by_reason[None])} not listed", flush=True)
    return len(by_reason[None]) + len(unused)
