"""Checks what the build has made: each module must load, and untested sources must pass a trial."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from buildlib.toolchain import HELP, BuildError, is_cross_build, is_sanitized, run, say

TRIAL = Path("native/trial")
PACKAGES = ("dqlite_dbapi", "native/dqlite_node")  #: what the trial's members need


def check_loads(module: Path) -> None:
    """Raise BuildError if the system cannot load a C extension: linkers let missing names pass."""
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


def try_members(module: Path, untested: str) -> None:
    """Run members with the C extension `module`, and let leaders fail; BuildError for a fault."""
    if is_cross_build():
        raise refusal(untested, "this machine cannot run the trial for another processor")
    say(f"trial of {untested}")
    with tempfile.TemporaryDirectory() as folder:
        for package in PACKAGES:
            target = Path(folder, Path(package).name)
            shutil.copytree(package, target, ignore=shutil.ignore_patterns("*.so", "__pycache__"))
        shutil.copy(module, Path(folder, "dqlite_node"))
        places = os.pathsep.join([folder, *sys.path])  # pip has its own way to offer cffi
        done = subprocess.run(
            [sys.executable, TRIAL / "members.py"],
            env={**os.environ, "PYTHONPATH": places},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    print(done.stdout, end="", file=sys.stderr)
    if done.returncode:
        reason = done.stdout.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
        raise refusal(untested, f"members failed the trial ({reason})")
    say(
        f"WARNING: members are built with {untested}. They have passed a short trial, but not the"
        f" tests. Use one build for all members of a cluster ({HELP})"
    )


def refusal(untested: str, reason: str) -> BuildError:
    """Return the error for untested sources that cannot be used."""
    return BuildError(
        f"cannot build with {untested}: {reason}. Put the pinned sources into a folder, and name it"
        f" with DQLITE_SOURCES ({HELP})"
    )
