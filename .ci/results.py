"""Runs one step, and stores its result with a fingerprint of what it has checked."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import time
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, NamedTuple

from steps import Step

FOLDER = Path("build/release")
PASSED, FAILED, NOT_RUN, OUTDATED = "passed", "FAILED", "not run", "code changed"
#: Variables that change what a step checks, or for how long.
SETTINGS = re.compile(
    r"SQLALCHEMY|BASE|KEYS|QUICK|SMALL|SANITIZER|OWN_DOCKER|PYTEST_ADDOPTS|DQLITE_(?!PLACES)\w+"
    r"|COMMITS|EXAMPLES|FAULTS|KILLS|MINUTES|REPEATS|RESTARTS|ROUNDS|SCRIPTS|SECONDS|(TEST_)?SEED"
    r"|BETWEEN_KILLS|FIRST_EXAMPLE|LARGEST|SYSTEM_PAGE|WINDOWS_PYTHON|CC|CFLAGS|CPPFLAGS|LDFLAGS"
)


class Result(NamedTuple):
    """How a step has ended, and the `fingerprint` of what it has checked."""

    outcome: str
    seconds: int = 0
    fingerprint: str = ""


def project_files() -> list[str]:
    """Return the files that git does not ignore, committed or not; none outside of a clone."""
    command = ["git", "--git-dir=.git", "ls-files", "-z", "-c", "-o", "--exclude-standard"]
    try:
        listed = subprocess.check_output(command, stderr=subprocess.DEVNULL)
    except FileNotFoundError, subprocess.CalledProcessError:
        return []
    return sorted(name for name in os.fsdecode(listed).split("\0") if Path(name).is_file())


def fingerprint(step: Step) -> str:
    """Return a digest of a step's command, its files, the Python and the `SETTINGS`."""
    state = (
        step.command,
        [
            (name, os.access(name, os.X_OK), hashlib.sha256(Path(name).read_bytes()).digest())
            for name in project_files()
            if step.depends_on(name)
        ],
        (sys.prefix, sys.version),
        sorted(each for each in os.environ.items() if SETTINGS.fullmatch(each[0]) and each[1]),
        Path(".git/shallow").exists(),  # then CI skips the tests with earlier releases
    )
    return hashlib.sha256(repr(state).encode()).hexdigest()


def stored_result(step: Step) -> Result:
    """Return the last result of a step, if it still holds."""
    try:
        result = Result(**json.loads((FOLDER / f"{step.name}.json").read_bytes()))
    except FileNotFoundError, ValueError:
        return Result(NOT_RUN)
    return result if result.fingerprint == fingerprint(step) else Result(OUTDATED)


def log_path(step: Step) -> Path:
    """Return the file for the output of a step."""
    return FOLDER / f"{step.name}.log"


def _environment() -> dict[str, str]:
    # make would pass the runner's ARGS on to each step. No test may be skipped for lack of root.
    variables = os.environ | {"ARGS": "", "MAKEFLAGS": "", "REQUIRE_ROOT": "1"}
    with suppress(OSError):
        if platform.freedesktop_os_release()["ID"] == "debian":  # Ubuntu has other sources
            variables.setdefault("DQLITE_PLACES", "apt")
    return variables


def _call(step: Step, variables: dict[str, str], **options: Any) -> int:
    command = ["/bin/sh", "-c", step.command]
    return subprocess.call(command, env=_environment() | variables, **options)


def run_step(step: Step, release_lock: int | None = None, *, is_logged: bool = True) -> Result:
    """Run a step, and store its result. With `is_logged`, its output goes to `log_path`.

    In a release check, the step inherits the descriptor `release_lock`, and must not skip tests
    for lack of git's history.
    """
    FOLDER.mkdir(parents=True, exist_ok=True)
    record = FOLDER / f"{step.name}.json"
    log = log_path(step)
    record.unlink(missing_ok=True)
    log.unlink(missing_ok=True)

    before = fingerprint(step)
    started = time.monotonic()
    with log.open("wb") if is_logged else nullcontext() as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        if release_lock is None:
            status = _call(step, {}, **streams)
        else:
            status = _call(step, {"REQUIRE_HISTORY": "1"}, pass_fds=[release_lock], **streams)

    checked = before if fingerprint(step) == before else ""
    result = Result(FAILED if status else PASSED, round(time.monotonic() - started), checked)
    record.write_text(json.dumps(result._asdict()), "utf-8")
    return result
