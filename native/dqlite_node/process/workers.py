"""Looks at the processes of a server that forks its workers, such as gunicorn."""

from __future__ import annotations

from pathlib import Path

_PF_FORKNOEXEC = 0x40  #: the kernel's flag for a process that still runs its parent's program


def has_sibling_workers(pid: int) -> bool:
    """Whether this process is a fork, and its parent has another living one."""
    if (parent := _forked_from(pid)) is None:
        return False
    try:
        children = Path(f"/proc/{parent}/task/{parent}/children").read_bytes().split()
    except OSError:
        return False
    return any(each != pid and _forked_from(each) for each in map(int, children))


def _forked_from(pid: int) -> int | None:
    """Return the parent's id; None if the process has ended, or has called `exec`."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
    except OSError:
        return None
    state, parent, flags = fields[0], int(fields[1]), int(fields[6])
    return parent if state not in b"ZX" and flags & _PF_FORKNOEXEC else None
