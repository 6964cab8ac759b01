"""What running processes do, and their files."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from tests.support.waiting import wait_until

#: Under `make sanitize`, most of a member's memory is the sanitizer's.
IS_SANITIZED = "san.so" in os.environ.get("LD_PRELOAD", "")
HAS_THREAD_SANITIZER = "libtsan.so" in os.environ.get("LD_PRELOAD", "")


def _stat_fields(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def processor_time(pid: int) -> float:
    """Seconds that a process has worked so far, with all its threads."""
    fields = _stat_fields(pid)
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def page_faults(pid: int) -> int:
    """How often a process has touched a new page of memory so far."""
    return int(_stat_fields(pid)[7])


def wait_until_idle(pids: Iterable[int]) -> None:
    """Wait until the processes work for less than 0.1 s in half a second.

    A member may still write a base, but what has no end would go on for longer.
    """

    def rests() -> bool:
        before = sum(map(processor_time, pids))
        time.sleep(0.5)
        return sum(map(processor_time, pids)) - before < 0.1

    wait_until(rests)


def answers_during(work: Callable[[], object], ask: Callable[[], object]) -> int:
    """How often `ask` gets an answer while `work` runs; once or twice if the member only works.

    The count ends at 200, since asking takes a processor.
    """
    worker = threading.Thread(target=work)
    worker.start()
    answers = 0
    while worker.is_alive() and answers < 200:
        ask()
        answers += 1
    worker.join()
    return answers


def peak_memory(pid: int) -> int:
    """The most memory that a process has had so far, in MB."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) // 1024


def file_sizes(folder: Path) -> dict[Path, int]:
    """Bytes of each file in the folder of a running member, which may rename and delete some."""
    found = {}
    for path in folder.iterdir():
        with suppress(FileNotFoundError):
            found[path] = path.stat().st_size
    return found
