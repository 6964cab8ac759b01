"""Runs every check that a release needs, and ends with a table (`make release-check`).

A failed step does not stop the others. A new run skips the steps that have passed with the same
code. Logs and results are in build/release; remove that folder to run everything again.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

FOLDER = Path("build/release")
PASSED = "passed"
#: Variables that change what a step checks, or for how long.
SETTINGS = re.compile(
    r"PYTHON|VENV|SQLALCHEMY|BASE|SMALL|SANITIZER|OWN_DOCKER|PYTEST_ADDOPTS|DQLITE_\w+"
    r"|COMMITS|EXAMPLES|FAULTS|KILLS|MINUTES|RESTARTS|ROUNDS|SCRIPTS|SECONDS|SEED|TEST_SEED"
    r"|BETWEEN_KILLS|FIRST_EXAMPLE|LARGEST|SYSTEM_PAGE|WINDOWS_PYTHON|CC|CFLAGS|CPPFLAGS|LDFLAGS"
)
#: make would hand this program's ARGS on to each step. No test may be skipped.
STEP_VARIABLES = {"ARGS": "", "MAKEFLAGS": "", "REQUIRE_ROOT": "1", "REQUIRE_HISTORY": "1"}
#: Targets of the Makefile with their arguments, roughly from the shortest to the longest.
TARGETS = (
    *("lint", "types", "docs", "api", "audit", "demo", "browser", "test", "newest", "oldest"),
    *("test-slow", "test-release", "compatibility-all", "windows", "installs", "wheel ARGS=all"),
    *("uncompared", "forgetful", "unwoken", "containers", "no-retries", "waiters"),
    *("damage", "beyond-memory", "serial-order", "shapes"),
    *("hosting", "soak", "sanitize", "suites", "life ARGS='--steps 3000'", "fuzz", "faults"),
    "matrix ARGS='--lanes 2'",
)


class Result(NamedTuple):
    """How a step has ended, and the `fingerprint` of what it has checked."""

    outcome: str
    seconds: int = 0
    fingerprint: str = ""


def release_steps() -> dict[str, str]:
    """Return the shell command of each step, by the step's name."""
    steps = {target.split()[0]: f"make {target}" for target in TARGETS}
    for security in ("open", "certificates"):
        steps[f"slice-{security}"] = f"make slice ARGS=--{security}"
    steps["sqlalchemy-2.0"] = "make test-all VENV=.venv20 SQLALCHEMY='<2.1' ARGS=tests/sqlalchemy"
    for minor in re.findall(r"Python :: 3\.(\d+)", Path("pyproject.toml").read_text("utf-8")):
        if int(minor) != sys.version_info.minor:
            steps[f"python-3.{minor}"] = (
                f"python=$(sh .ci/python.sh 3.{minor})"
                f' && make test-all PYTHON="$python" VENV=.venv3{minor}'
            )
    return steps


def _git(*words: str) -> bytes:
    done = subprocess.run(["git", *words], stdout=subprocess.PIPE, check=False)  # noqa: S607
    if done.returncode:
        sys.exit("git cannot tell which code this is: check a release in a clone of the repository")
    return done.stdout


def fingerprint() -> str:
    """Return a digest of the commit, of all uncommitted changes, and of the `SETTINGS`."""
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")
    state = (
        _git("rev-parse", "HEAD"),
        _git("diff-index", "--patch", "--binary", "HEAD"),
        [
            (path, path.read_bytes())
            for path in map(Path, map(os.fsdecode, untracked))
            if path.is_file()
        ],
        sorted(each for each in os.environ.items() if SETTINGS.fullmatch(each[0]) and each[1]),
    )
    return hashlib.sha256(repr(state).encode()).hexdigest()


def stored_result(name: str, current: str) -> Result:
    """Return the result of a step, as far as it holds for the fingerprint `current`."""
    try:
        result = Result(**json.loads((FOLDER / f"{name}.json").read_bytes()))
    except (FileNotFoundError, ValueError):
        return Result("not run")
    return result if result.fingerprint == current else Result("code changed")


@contextmanager
def locked() -> Iterator[int]:
    """Wait for other runs. A step inherits this descriptor, since it can outlive its run."""
    with (FOLDER / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for a step of another run: see fuser -v {lock.name}", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock.fileno()
        fcntl.flock(lock, fcntl.LOCK_UN)  # also for daemons that a finished step has left


def run_step(name: str, command: str, lock: int) -> None:
    """Run a step with its output in a log, and store its result."""
    record, log = FOLDER / f"{name}.json", FOLDER / f"{name}.log"
    record.unlink(missing_ok=True)
    print(f"{time.strftime('%H:%M')} {command} > {log}", flush=True)
    before, started = fingerprint(), time.monotonic()
    with log.open("wb") as output:
        status = subprocess.call(
            ["/bin/sh", "-c", command],
            env=os.environ | STEP_VARIABLES,
            pass_fds=[lock],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    checked = before if fingerprint() == before else ""
    result = Result("FAILED" if status else PASSED, round(time.monotonic() - started), checked)
    record.write_text(json.dumps(result._asdict()), "utf-8")
    print(f"      {result.outcome}", flush=True)


def print_table(results: Mapping[str, Result]) -> None:
    """Print a row for each step, and how many have passed."""
    print(f"\n{'step':<19}{'result':<14}{'time':>8}  log")
    for name, result in results.items():
        details = f"{timedelta(seconds=result.seconds)!s:>8}  {FOLDER / name}.log"
        print(f"{name:<19}{result.outcome:<14}{details if result.fingerprint else ''}".rstrip())
    passed = sum(result.outcome == PASSED for result in results.values())
    print(f"{passed} of {len(results)} steps have passed")


def main(steps: Mapping[str, str], arguments: Sequence[str]) -> int:
    """Run the named steps, or all that have not passed; return 0 if these have passed now."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="STEP", help="run it, even if it has passed")
    parser.add_argument("--list", action="store_true", help="only print the table")
    given = parser.parse_args(arguments)
    if unknown := [name for name in given.names if name not in steps]:
        parser.error(f"unknown step {unknown[0]!r}; choose from {', '.join(steps)}")
    chosen = [] if given.list else given.names or list(steps)
    FOLDER.mkdir(parents=True, exist_ok=True)
    with suppress(KeyboardInterrupt):
        for name in chosen:
            with locked() as lock:
                if given.names or stored_result(name, fingerprint()).outcome != PASSED:
                    run_step(name, steps[name], lock)
    current = fingerprint()
    results = {name: stored_result(name, current) for name in steps}
    print_table(results)
    return int(any(results[name].outcome != PASSED for name in chosen))


if __name__ == "__main__":
    sys.exit(main(release_steps(), sys.argv[1:]))
