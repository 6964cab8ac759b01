"""Runs other programs, so that none outlives the benchmark, and reads their processor time."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

#: In /proc/PID/stat, behind the name: the user and system time of children that have ended.
_CHILDREN_TICKS = slice(13, 15)


def run(*command: object, **options: Any) -> str:
    """Run a command, and return its output. Raises OSError if it fails."""
    words = list(map(str, command))
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise OSError(f"{words[0]}: {done.stderr.strip()}")
    return done.stdout.strip()


def companion(*command: object) -> subprocess.Popen[str]:
    """Start a program that Ctrl-C does not reach. A `with` block closes its input, and waits."""
    return subprocess.Popen(
        list(map(str, command)),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def cleanup(script: str, *arguments: object) -> subprocess.Popen[str]:
    """Run a shell script at the end of a `with` block, or when this process is killed."""
    return companion("sh", "-c", f"read -r line; {script}", "cleanup", *arguments)


def with_descendants(pids: Iterable[int]) -> Iterator[int]:
    """Yield each process, and then its descendants."""
    for pid in pids:
        yield pid
        with suppress(FileNotFoundError, ProcessLookupError):
            children = Path(f"/proc/{pid}/task/{pid}/children").read_bytes()
            yield from with_descendants(map(int, children.split()))


def processor_clock(pid: int) -> int:
    """Return the clock of a process's processor time, as clock_getcpuclockid(3) does."""
    return ~pid << 3 | 2


def processor_time(pids: Iterable[int]) -> float:
    """Return the seconds that these processes and their descendants have used."""
    seconds = 0.0
    for pid in with_descendants(pids):
        with suppress(OSError):  # it has just ended
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            seconds += sum(map(int, fields[_CHILDREN_TICKS])) / os.sysconf("SC_CLK_TCK")
            seconds += time.clock_gettime(processor_clock(pid))
    return seconds
