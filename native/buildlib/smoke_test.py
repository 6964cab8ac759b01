"""Checks a build: modules must load and guard child rows, and unpinned sources pass a trial."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from buildlib.toolchain import HELP, BuildError, compiler, is_cross_build, is_sanitized, log, run

TRIAL = Path("native/trial")
PACKAGES = ("dqlite_dbapi", "native/dqlite_node")  #: what the smoke test imports


def check_loads(module: Path) -> None:
    """Raise BuildError if a C extension does not load. Linkers accept undefined symbols."""
    if is_cross_build() or is_sanitized():  # a sanitizer's library would have to be loaded first
        return
    program = "import ctypes, os, sys; ctypes.CDLL(sys.argv[1], os.RTLD_NOW)"
    try:
        run(sys.executable, "-c", program, module.absolute())
    except BuildError as error:
        reason = str(error).rpartition("\n")[2].rpartition(f"{module.name}: ")[2]
        raise BuildError(
            f"{module.name} was built, but cannot be loaded ({reason}): check CC, CFLAGS and"
            " LDFLAGS; libdqlite needs optimisation, at least -Og"
        ) from None


def check_child_rows(arguments: list[str]) -> None:
    """Raise BuildError unless our guard for child rows works in the SQLite of these arguments."""
    if is_cross_build() or is_sanitized():
        return
    flags = shlex.split(" ".join(os.environ.get(name, "") for name in ("CFLAGS", "LDFLAGS")))
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "child_rows")
        try:
            run(*compiler(), *flags, TRIAL / "child_rows.c", *arguments, "-o", program)
            run(program)
        except BuildError as error:
            raise BuildError(
                "this SQLite's private functions do not fit native/libdqlite/child_rows.c, so"
                f" members could lose child rows: build with the pinned SQLite ({HELP})\n{error}"
            ) from None


def run_smoke_test(module: Path, untested: str) -> None:
    """Run a cluster with the C extension `module` through failovers.

    Raises BuildError if the cluster fails, or cannot run on this machine's processor.
    """
    if is_cross_build():
        raise untested_error(untested, "this machine cannot run the trial for another processor")

    log(f"trial of {untested}")
    with tempfile.TemporaryDirectory() as folder:
        for package in PACKAGES:
            target = Path(folder, Path(package).name)
            shutil.copytree(package, target, ignore=shutil.ignore_patterns("*.so", "__pycache__"))
        shutil.copy(module, Path(folder, "dqlite_node"))

        python_path = os.pathsep.join([folder, *sys.path])  # pip adds cffi to sys.path
        process = subprocess.run(
            [sys.executable, TRIAL / "members.py"],
            env={**os.environ, "PYTHONPATH": python_path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )

    print(process.stdout, end="", file=sys.stderr)
    if process.returncode:
        reason = process.stdout.strip().rpartition("\n")[2] or f"exit status {process.returncode}"
        raise untested_error(untested, f"members failed the trial ({reason})")
    log(
        f"WARNING: members are built with {untested}. They have passed a short trial, but not the"
        f" tests. Use one build for all members of a cluster ({HELP})"
    )


def untested_error(untested: str, reason: str) -> BuildError:
    """Return the error for untested sources that cannot be used."""
    return BuildError(
        f"cannot build with {untested}: {reason}. Put the pinned sources into a folder, and name it"
        f" with DQLITE_SOURCES ({HELP})"
    )
