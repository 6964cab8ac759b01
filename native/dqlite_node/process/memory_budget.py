"""Measures a member's memory, and divides it between its page cache and its statements."""

from __future__ import annotations

import os
import resource
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from dqlite_node.errors import NodeError
from dqlite_node.settings import MIN_CACHE, Settings

KIB = 2**10
MIB = 2**20
#: Gives `cache_size` to each member that is started without that option.
CACHE_VARIABLE = "DQLITE_CACHE_SIZE"
MAX_OVERHEAD = 150 * 10**6  #: bytes that a member needs at most for all but its cache
MAX_DEFAULT_CACHE = 2**30
DISK_THREADS = 4  #: threads of the pool that never run a statement
STACK = 8 * MIB  #: of each thread of the pool; the limits of a process count it, used or not
PYTHON_STACK = 2 * MIB  #: of each thread of Python, under such a limit
#: Of the threads outside the pool: the event loop and two more in C, and about 16 in Python.
OTHER_STACKS = 3 * STACK + 16 * PYTHON_STACK
UNLIMITED = 2**62
CACHE_SHARE = 0.125  #: share of the memory for the cache, by default
STATEMENT_SHARE = 0.25  #: for one statement
DATA_SHARE = 0.8  #: for the cache with all statements
STACK_SHARE = 0.2  #: share of the process's limit, by default


class Budget(NamedTuple):
    """Bytes for the cache of pages, for one statement, and for all statements together."""

    cache: int
    statement: int
    statements: int


def budget_of(settings: Settings) -> Budget:
    """Divide the memory of this process. Raises NodeError if the cache cannot fit."""
    stacks = (statement_threads(settings) + DISK_THREADS) * STACK + OTHER_STACKS
    heap = process_limit() - stacks
    return divide(total_memory(), settings.cache_size, settings.statement_memory, heap)


def divide(
    total: int, cache_size: int | None, statement_memory: int | None, heap: int = UNLIMITED
) -> Budget:
    """Divide `total` bytes as the options say. Raises NodeError if the cache cannot fit.

    `heap`: the bytes that the process's limit leaves beside the stacks of its threads.
    """
    default = max(min(int(total * CACHE_SHARE), MAX_DEFAULT_CACHE) // MIB * MIB, MIN_CACHE)
    limit = max(total - MAX_OVERHEAD, default)
    size = cache_size or _cache_of_environment() or default
    if size > limit:
        raise NodeError(
            f"cache_size is {size:,} bytes, but the member has {total:,} bytes of memory, of which"
            f" the cache may take {limit:,}",
            hint=f"lower cache_size (--cache-size, {CACHE_VARIABLE}), or omit it for"
            f" {default // MIB:,} MiB; or raise the member's limit (MemoryMax,"
            " ulimit -d, ulimit -v)",
        )

    for_data = min(int(total * DATA_SHARE), min(total, heap) - MAX_OVERHEAD)
    statements = max(for_data - size, int(total * CACHE_SHARE))
    return Budget(size, statement_memory or int(total * STATEMENT_SHARE), statements)


def statement_threads(settings: Settings) -> int:
    """Return how many statements run at a time; by default fewer if the stacks would not fit."""
    fit = max(int(process_limit() * STACK_SHARE) // STACK - DISK_THREADS, DISK_THREADS)
    wanted = settings.statement_threads
    return wanted if settings.pool_threads else min(wanted, fit)


def limit_python_stacks() -> None:
    """Give new threads of Python small stacks, if a limit of the process counts them."""
    if process_limit() < UNLIMITED:
        threading.stack_size(PYTHON_STACK)


def _cache_of_environment() -> int | None:
    text = os.environ.get(CACHE_VARIABLE, "").strip()
    if text and not (text.isdecimal() and int(text) >= MIN_CACHE):
        raise NodeError(
            f"{CACHE_VARIABLE} must be a number of bytes, at least {MIN_CACHE}, not {text!r}",
            hint="write 268435456 for 256 MiB",
        )
    return int(text) if text else None


@cache
def total_memory() -> int:
    """Return the bytes of the machine, or the lowest limit of this process or its control group."""
    return min(*(total for total, _ in measure()), process_limit())


def process_limit() -> int:
    """Return the bytes that this process may map, whether it uses them or not."""
    limits = (resource.getrlimit(each)[0] for each in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    return min((each for each in limits if each > 0), default=UNLIMITED)


def measure() -> Iterator[tuple[int, int]]:
    """Yield total and free bytes of the machine, and of each control group that has a limit."""
    try:
        lines = [line.split() for line in Path("/proc/meminfo").read_text().splitlines()]
        sizes = {name: int(size) * KIB for name, size, *_ in lines}
        yield sizes["MemTotal:"], sizes["MemAvailable:"] + _zfs_cache()
    except FileNotFoundError:  # hidden, as by systemd's ProcSubset: what is free is not known
        total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        yield total, total

    with suppress(FileNotFoundError):  # a kernel without control groups
        yield from _group_memory(Path("/proc/self/cgroup").read_text(), Path("/sys/fs/cgroup"))


def _zfs_cache() -> int:
    """Return the bytes of ZFS's cache that are reclaimable; Linux counts them as used."""
    with suppress(*_HIDDEN):
        lines = Path("/proc/spl/kstat/zfs/arcstats").read_text().splitlines()
        sizes = {words[0]: words[-1] for words in map(str.split, lines) if words}
        return max(int(sizes["size"]) - int(sizes["c_min"]), 0)
    return 0


def _group_memory(groups: str, root: Path) -> Iterator[tuple[int, int]]:
    """Yield limit and free bytes of the control groups, of version 2 or 1, that have a limit.

    The system's caches of files and their names count as free: they grow to any limit, and are
    reclaimed when needed.
    """
    for line in groups.splitlines():
        _, controllers, own = line.split(":", 2)
        if not controllers:  # version 2
            path = Path(own.lstrip("/"))
            for group in (path, *path.parents):  # such as a service, and its slice
                yield from _cgroup_v2(root / group)
        elif "memory" in controllers.split(","):
            yield from _cgroup_v1(root / "memory" / _group_path(root / "memory", own))


def _group_path(mount: Path, group: str) -> Path:
    """Return the folder of a control group, relative to the mount point of the groups.

    A container has only its own part of the tree there: `/docker/ID/service` is then `service`.
    """
    names = group.strip("/").split("/")
    suffixes = (Path(*names[start:]) for start in range(len(names)))
    return next((each for each in suffixes if os.path.isdir(mount / each)), Path())


#: The root group has no limit, and a sandbox may show only some of the files and values.
_HIDDEN = (FileNotFoundError, PermissionError, KeyError)


def _cgroup_v2(group: Path) -> Iterator[tuple[int, int]]:
    for name in ("memory.max", "memory.high"):
        with suppress(*_HIDDEN):
            limit = (group / name).read_text().strip()
            if limit != "max":
                details = _statistics(group)
                used = int((group / "memory.current").read_text())
                cached = details["inactive_file"] + details["active_file"]
                cached += details.get("slab_reclaimable", 0)
                yield int(limit), int(limit) - used + cached


def _cgroup_v1(group: Path) -> Iterator[tuple[int, int]]:
    with suppress(*_HIDDEN):
        details = _statistics(group)
        limit = details["hierarchical_memory_limit"]  # huge if there is none
        used = int((group / "memory.usage_in_bytes").read_text())
        with suppress(*_HIDDEN):  # mostly caches; version 1 does not say how much of it
            used -= int((group / "memory.kmem.usage_in_bytes").read_text())
        yield limit, limit - used + details["total_inactive_file"] + details["total_active_file"]


def _statistics(group: Path) -> dict[str, int]:
    lines = (group / "memory.stat").read_text().splitlines()
    return {name: int(value) for name, value in map(str.split, lines)}
