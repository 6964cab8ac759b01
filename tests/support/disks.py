"""Disks of members that fill up or fail. This mounts file systems, so root is required."""

from __future__ import annotations

import os
import resource
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from dqlite_node.data.directory.contents import MIB, disk_space

SIZE = 512 * MIB  #: it is taken from memory when a disk is filled

#: Ways in which the disk under a directory can fail: up to where the running process can still
#: write its files, and commands that mount something over the directory.
FAILURES: dict[str, tuple[int, list[str]]] = {
    "a write": (MIB, []),  # libdqlite goes on with its next file
    "all writes": (MIB // 16, []),
    "read-only": (
        MIB // 16,
        [  # elsewhere at first, since no file may be open for writing when that becomes read-only
            "mkdir -p {0}-read-only",
            "mount --bind {0} {0}-read-only",
            "mount -o remount,bind,ro {0}-read-only",
            "mount --bind {0}-read-only {0}",
            "umount {0}-read-only",
        ],
    ),
    "gone": (MIB // 16, ["mount -t tmpfs tmpfs {0}"]),
}


def fail(folder: Path, pid: int, failure: str) -> None:
    """Let the disk of a running process fail in one of the ways of FAILURES, until `repair`.

    Its limit for the size of files lets writes fail (EFBIG) to files that it has open. The limit is
    not 0, because the WAL index is a file, too, in memory. The mount is for files that are opened
    later, also by a process that is started later.
    """
    limit, commands = FAILURES[failure]
    for command in commands:
        subprocess.run(command.format(folder).split(), check=True)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))


def repair(folder: Path, pid: int, failure: str) -> None:
    """Undo `fail`; the process may have ended."""
    if FAILURES[failure][1]:
        subprocess.run(["umount", "--lazy", folder], check=True)
    with suppress(ProcessLookupError):
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)


def is_written(path: Path) -> bool:
    """Whether all blocks of a file were written. Those that are only reserved count as holes."""
    with path.open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # cached ones would not
        return file.seek(0, os.SEEK_HOLE) == path.stat().st_size


@contextmanager
def tmpfs(path: Path, size: int) -> Iterator[None]:
    """Make a directory and mount a file system of `size` bytes there."""
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", path], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", path], check=True)


class Disks:
    """A file system of `size` bytes for each of `folders`; `stack` unmounts them."""

    def __init__(self, folders: list[Path], stack: ExitStack, size: int = SIZE) -> None:
        self.folders = folders
        for each in folders:
            stack.enter_context(tmpfs(each, size))

    def fill(self, number: int, left: int) -> None:
        """Fill the file system with the given number until only `left` bytes are free."""
        # Repeated, because an allocation fails if the member has taken some space meanwhile.
        with self._ballast(number).open("wb") as ballast:
            while (room := disk_space(self.folders[number], 0).free) > left:
                with suppress(OSError):
                    start = ballast.seek(0, os.SEEK_END)
                    os.posix_fallocate(ballast.fileno(), start, room - left)

    def free(self, number: int) -> None:
        """Undo `fill`."""
        self._ballast(number).unlink(missing_ok=True)

    def _ballast(self, number: int) -> Path:
        return self.folders[number] / "ballast"
