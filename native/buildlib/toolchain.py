"""Runs the compiler and other programs for the build, and reports progress and errors.

Only native_build.py imports setuptools, so `make` can compile before it has an environment.
"""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

HELP = "see docs/reference/engine.md"
_INSTALL = """\
    apt-get install gcc libc6-dev python3-dev
    dnf install gcc python3-devel
    pacman -S gcc python
    apk add gcc musl-dev linux-headers python3-dev"""


class BuildError(Exception):
    """The build cannot go on. The message is for the user."""


@contextmanager
def exit_on_error() -> Iterator[None]:
    """End the program with the message of a BuildError, without a traceback."""
    try:
        yield
    except BuildError as error:
        sys.exit(f"error: {error}")


def log(text: str) -> None:
    """Print progress or a warning."""
    sys.stderr.write(f"build: {text}\n")


def run(*command: str | Path, **options: Any) -> str:
    """Return a program's output. Raises BuildError, with its messages, if it fails."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    except OSError as error:
        raise BuildError(f"cannot run {command[0]}: {error.strerror}") from None
    if result.returncode:
        raise BuildError(result.stderr.strip() or f"{command[0]}: exit status {result.returncode}")
    return result.stdout


def compiler() -> list[str]:
    """Return `CC`, else the compiler that built this Python, else any that is installed."""
    if value := os.environ.get("CC"):
        return shlex.split(value)
    candidates = map(shlex.split, (sysconfig.get_config_var("CC") or "cc", "cc", "gcc", "clang"))
    return next((each for each in candidates if shutil.which(each[0])), ["cc"])


def preprocess(headers: list[str], *flags: str) -> str:
    """Return the preprocessor's output for these headers. Raises BuildError if one is missing."""
    program = "".join(f"#include <{header}>\n" for header in headers)
    return run(*compiler(), *flags, "-E", "-x", "c", "-", input=program)


def check_tools() -> None:
    """Raise BuildError, with install commands, if the compiler or headers are missing."""
    headers = ["stdio.h"]
    if sys.platform == "linux":
        headers.append("linux/aio_abi.h")

    try:
        preprocess(headers)
        # Some systems' Pythons have their headers in only one of these folders.
        folders = (sysconfig.get_path("include"), sysconfig.get_config_var("INCLUDEPY") or "")
        if not any(Path(each, "Python.h").exists() for each in folders):
            raise BuildError(f"{folders[0]} has no Python.h")
    except BuildError as error:
        reason = str(error).partition("\n")[0]
        raise BuildError(
            f"the C parts need a compiler and headers ({reason}). Install them with one of:\n"
            + _INSTALL
        ) from None


def cpu_count() -> int:
    """Return how many compilers should run at a time."""
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else 1


@cache
def compiler_pool() -> ThreadPoolExecutor:
    """Return the thread pool that all compile jobs share, with one thread per CPU."""
    return ThreadPoolExecutor(cpu_count())


def target_machine() -> str:
    """Return the target architecture, which `_PYTHON_HOST_PLATFORM` can override."""
    return sysconfig.get_platform().rpartition("-")[2]


def is_cross_build() -> bool:
    """Whether the build is for another processor, so that its result cannot run here."""
    return "_PYTHON_HOST_PLATFORM" in os.environ and target_machine() != platform.machine()


def is_sanitized() -> bool:
    """Whether `CFLAGS` asks for a sanitizer."""
    return "-fsanitize=" in os.environ.get("CFLAGS", "")
