"""Runs an application's job on a SQLite file and on a cluster, and compares the results."""

from __future__ import annotations

import json
import os
import re
import secrets
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import date
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import dqlite_dbapi
from dqlite_node import LocalCluster
from tests.suites.environments import backend_of, install, variables_for
from tests.suites.histories.state import UUID, State, comparable, differences, read_state
from tests.suites.offline.sitecustomize import REFUSAL
from tests.suites.sources import BUILD

SCRIPTS = Path(__file__).with_name("jobs")
#: Seconds for a job on one database.
TIMEOUT = 600
UNIX_TIME = re.compile(r"\d{10}\.\d+")


class Job(NamedTuple):
    """An application from PyPI; jobs/run_NAME.py uses it."""

    requirement: str
    #: Columns and JSON keys whose values differ between any two runs, such as salted hashes.
    volatile: tuple[str, ...]


JOBS = {
    "jupyterhub": Job("jupyterhub==6.1.1", ("hashed", "prefix")),
    "keystone": Job(
        "keystone==30.0.0",
        ("audit_chain_id", "audit_id", "audit_ids", "created_at_int", "password_hash"),
    ),
    "privacyidea": Job(
        "privacyidea==3.14",
        (
            "attempt_id",
            "duration",
            "key_enc",
            "key_iv",
            "password",
            "pin_hash",
            "thread_id",
            "threadid",
            "token",
        ),
    ),
}


class Result(NamedTuple):
    """Each request of a job with its answer, and what the database holds afterwards."""

    answers: list[list[Any]]
    state: State


class JobFailed(Exception):
    """A job did not finish, or tried to reach another host."""


def run_application(name: str) -> int:
    """Run an application's job and print the result; returns the number of failures."""
    job, day = JOBS[name], date.today()
    try:
        theirs, ours = on_sqlite(name), on_cluster(name)
    except JobFailed as failure:
        print(f"{job.requirement}: FAILED: {failure}", flush=True)
        return 1
    stored = sum(len(table.rows) for table in theirs.state.values())
    found = [f"{subject}: {how}" for subject, how in compare(theirs, ours, job.volatile, day)]
    summary = (
        f"{job.requirement}: {len(theirs.answers)} requests, {len(theirs.state)} tables,"
        f" {stored} rows, {len(found)} differences"
    )
    print(summary, *found, sep="\n    ", flush=True)
    return len(found)


def on_sqlite(name: str) -> Result:
    """Run a job on a new file."""
    with TemporaryDirectory() as folder:
        answers = _run_job(name, f"sqlite:///{folder}/app.db")
        with closing(sqlite3.connect(f"{folder}/app.db")) as connection:
            return Result(answers, read_state(connection, {}))


def on_cluster(name: str) -> Result:
    """Run a job on three new members, as a user who has access to one database."""
    with LocalCluster(3, secret=secrets.token_hex()) as cluster:
        with dqlite_dbapi.Client(cluster.addresses, **cluster.client_options) as client:
            password = client.add_user(name, role="client", databases=[name])
        first, second, third = cluster.addresses
        url = f"sqlite+dqlite://{name}:{password}@{third}/{name}?host={second}&host={first}"
        answers = _run_job(name, url)
        with closing(dqlite_dbapi.connect(url)) as connection:
            return Result(answers, read_state(connection, {}))


def _run_job(name: str, url: str) -> list[list[Any]]:
    folder = BUILD / "applications" / name
    python = install(folder, (JOBS[name].requirement,))
    log = folder / f"{backend_of(url)}.log"
    with TemporaryDirectory() as home, log.open("wb") as output:
        variables = variables_for(url, home)
        variables["PATH"] = f"{python.parent}{os.pathsep}{variables['PATH']}"
        variables["PYTHONPATH"] += f"{os.pathsep}{SCRIPTS}"
        with subprocess.Popen(
            [python, "-u", "-m", f"run_{name}", url],
            cwd=home, env=variables, stdout=output, stderr=output, start_new_session=True,
        ) as job:  # fmt: skip
            try:
                job.wait(TIMEOUT)
            except subprocess.TimeoutExpired:
                raise JobFailed(f"the job took more than {TIMEOUT} s: see {log}") from None
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(job.pid, signal.SIGKILL)
        if job.returncode:
            raise JobFailed(f"the job ended with status {job.returncode}: see {log}")
        if REFUSAL.encode() in log.read_bytes():
            raise JobFailed(f"the application tried to reach another host: see {log}")
        return [json.loads(line) for line in Path(home, "answers.jsonl").read_bytes().splitlines()]


def compare(
    theirs: Result, ours: Result, volatile: tuple[str, ...], since: date
) -> Iterator[tuple[str, str]]:
    """Yield what differs, and how. The first of the two runs began on the day `since`."""
    for number, pair in enumerate(zip(theirs.answers, ours.answers, strict=True), start=1):
        there, here = (
            {path: comparable(value, since) for path, value in _leaves(_masked(answer, volatile))}
            for _, answer in pair
        )
        for path in sorted({*there, *here}):
            expected, found = there.get(path, "missing"), here.get(path, "missing")
            if expected != found:
                how = f"{expected:.80} on SQLite, {found:.80} here"
                yield f"answer {number}::{path}", f"{how} ({pair[0][0]})"
    yield from differences(*(_masked_rows(each.state, volatile) for each in (theirs, ours)), since)


def _masked(value: Any, volatile: tuple[str, ...], name: str = "") -> Any:
    """Replace volatile values and Unix times by their types, and UUIDs by one word."""
    if isinstance(value, dict):
        return {key: _masked(each, volatile, key) for key, each in value.items()}
    if isinstance(value, list):
        items = [_masked(each, volatile, name) for each in value]
        # Random keys give a random order.
        return sorted(items, key=repr) if UUID.search(repr(value)) else items
    if name in volatile or UNIX_TIME.fullmatch(str(value)):
        return type(value).__name__
    return UUID.sub("UUID", value) if isinstance(value, str) else value


def _masked_rows(state: State, volatile: tuple[str, ...]) -> State:
    def mask(columns: tuple[str, ...], row: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(_masked(dict(zip(columns, row, strict=True)), volatile).values())

    return {
        name: table._replace(rows=[mask(table.columns, row) for row in table.rows])
        for name, table in state.items()
    }


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the innermost values of JSON, each with a path such as `/users/0/name`."""
    if value and isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _leaves(each, f"{path}/{key}")
    else:
        yield path, value
