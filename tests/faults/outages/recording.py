"""Records all changes to a folder, in order, and makes them again in another one."""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from tests.support.compiler import CC
from tests.support.waiting import wait_until

_HEAD = struct.Struct("=4Q")  #: kind, offset or size, bytes of the path, bytes of the data
_CLONE_NEWNS, _PR_SET_PDEATHSIG = 0x20000, 1


class Kind(IntEnum):
    """What an operation does."""

    CREATE, WRITE, RESIZE, RENAME, LINK, UNLINK, MKDIR, RMDIR, SYNC = range(9)


class Operation(NamedTuple):
    """One file operation. `position`: where it begins in the log, which serves as the time.

    `number`: the offset of a write, or a new size. `data`: what was written, or the new path.
    """

    position: int
    kind: Kind
    path: str
    number: int
    data: memoryview

    @property
    def disk(self) -> int:
        """The number with which the path begins."""
        return int(self.path.partition("/")[0])

    @property
    def target(self) -> str:
        """The new path of a file that is renamed or linked, else ""."""
        return bytes(self.data).decode() if self.kind in (Kind.RENAME, Kind.LINK) else ""

    def __str__(self) -> str:
        return f"{self.kind.name.lower()} {self.path} {self.target}".strip()

    def apply(self, folder: Path) -> None:
        """Make the same change in `folder`."""
        path = folder / self.path
        if self.kind is Kind.WRITE:
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), self.data, self.number)
        elif self.kind is Kind.RESIZE:
            os.truncate(path, self.number)
        elif self.target:
            (os.rename if self.kind is Kind.RENAME else os.link)(path, folder / self.target)
        elif self.kind is not Kind.SYNC:
            getattr(path, "touch" if self.kind is Kind.CREATE else self.kind.name.lower())()


def read_log(log: Path) -> list[Operation]:
    """Return the operations that the recorder has logged."""
    content, position, found = memoryview(log.read_bytes()), 0, []
    while position < len(content):
        kind, number, path_size, size = _HEAD.unpack_from(content, position)
        data = position + _HEAD.size + path_size
        path = bytes(content[data - path_size : data]).decode()
        found.append(Operation(position, Kind(kind), path, number, content[data : data + size]))
        position = data + size
    return found


def run(*words: object) -> None:
    """Run a command; RuntimeError with its output if it fails."""
    command = list(map(str, words))
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}".strip())


def copy_folder(source: Path, target: Path) -> None:
    """Replace `target` by a copy in which zeros take no room."""
    shutil.rmtree(target, ignore_errors=True)
    run("cp", "--archive", "--sparse=always", source, target)


def unmount(path: Path) -> None:
    """Unmount a file system as soon as it is no longer in use."""
    command = ["umount", str(path)]
    wait_until(lambda: not subprocess.run(command, capture_output=True, check=False).returncode)


def enter_workspace(mountpoint: Path) -> Path:
    """Enter a private mount namespace, and return a folder in memory with the recorder in it.

    The process ends with its parent. However it ends, the kernel then unmounts everything, and
    frees the memory and the loop devices.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL.value)
    if libc.unshare(_CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "a mount namespace needs root rights")
    run("mount", "--make-rprivate", "/")
    mountpoint.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", mountpoint)
    work = mountpoint.resolve() / str(os.getpid())  # all namespaces share the loop devices
    work.mkdir()
    flags = ("-O2", "-Wall", "-Wextra", "-Werror", "-Wno-unused-parameter")
    run(CC, *flags, "-o", work / "recorder", Path(__file__).with_name("recorder.c"), "-lfuse3")
    return work


@contextmanager
def recorded(work: Path, state: Path, mountpoint: Path, log: Path) -> Iterator[None]:
    """Show a copy of the folder `state` at `mountpoint`, and log the changes to it.

    `work`: the folder of `enter_workspace`.
    """
    copy_folder(state, work / "live")
    mountpoint.mkdir(exist_ok=True)
    with subprocess.Popen([work / "recorder", work / "live", log, mountpoint]) as recorder:
        try:
            wait_until(lambda: mountpoint.is_mount() or recorder.poll() is not None)
            assert mountpoint.is_mount(), "the recorder has ended; it needs /dev/fuse"
            try:
                yield
            finally:
                unmount(mountpoint)
        finally:
            recorder.kill()
