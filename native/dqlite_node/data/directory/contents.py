"""A member's data directory: identity, known members, lock, signs of damage, free disk space.

`info.yaml`, `cluster.yaml` and `join` have the format of go-dqlite's `app` package, so a program in
Go can use the same directory. Members are mappings with the keys ID, Address and Role (0 voter, 1
standby, 2 spare).
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import yaml

from dqlite_dbapi import Error, NodeInfo
from dqlite_dbapi.nodestore import read_members, write_yaml, yaml_problem
from dqlite_dbapi.util.data_directory import LOCK_FILE, directory_of
from dqlite_dbapi.util.durable import clear_flag, make_folder, set_flag, sync, sync_tree
from dqlite_dbapi.util.escaping import shell_words
from dqlite_dbapi.wire.log import Segments, is_open_segment
from dqlite_node.channel import in_use
from dqlite_node.data.directory.file_names import (
    BASE,
    CORRUPT,
    HISTORY,
    INFO_FILE,
    JOIN_FILE,
    LIBDQLITE_LOCK,
    MEMBERS_FILE,
    METADATA_FILES,
    NEXT,
    QUARANTINE,
)
from dqlite_node.data.directory.foreign_files import (
    move_files,
    own_paths,
    snapshot_files,
    temporary_file,
)
from dqlite_node.data.directory.secured_flag import is_secured, mark_secured
from dqlite_node.errors import NodeStartError
from dqlite_node.pinned_directory import with_real_path

#: libdqlite bootstraps a cluster when a member with one of these ids starts in an empty directory.
BOOTSTRAP_ID = 0x2DC171858C3155BE
BOOTSTRAP_IDS = frozenset({1, BOOTSTRAP_ID})

MIB = 2**20
#: Bounds of the default limit for free disk space. libdqlite allocates the segments of its log in
#: advance, 8 MiB each, so the lower bound has space for four of them.
MAX_RESERVED = 256 * MIB
MIN_RESERVED = 32 * MIB
START_SPACE = 32 * MIB  # libdqlite preallocates three files of 8 MiB
METADATA_SIZE = 32
_LOCK_POLL = 0.05  #: seconds
_UNFINISHED = "unfinished"  #: exists in the quarantine folder until all files are moved
STAGING_HINT = (
    "To use a copy beside its running cluster, run `dqlite-py restore DIRECTORY NEW --at now"
    " --address HOST:PORT`"
)
_OWNER_HINT = (
    "a member's files belong to one user: run this program as that user, or give the member an"
    " address and connect to it. Use chown -R only to hand the member over to this user for good"
)


# --- identity -------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Identity:
    """What a member must keep between starts: its id, advertised address and last known role."""

    id: int
    address: str
    role: int


def generate_id() -> int:
    """Return a random member id of 63 bits, never 0 nor a bootstrap id."""
    while True:
        number = int.from_bytes(os.urandom(8), "big") >> 1  # a project may have a secrets.py
        if number and number not in BOOTSTRAP_IDS:
            return number


def read_identity(directory: Path) -> Identity | None:
    """Return the stored identity, or None if there is none.

    Raises NodeStartError if it is unreadable.
    """
    path = directory / INFO_FILE
    try:
        data = yaml.safe_load(path.read_text(encoding="utf-8"))
        return Identity(int(data["ID"]), str(data["Address"]), int(data["Role"]))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError, yaml.YAMLError) as error:
        raise NodeStartError(
            f"{path} cannot be read as a member's identity: {yaml_problem(error)}",
            hint="restore it (keys ID, Address, Role) from the cluster's list of members",
        ) from error


def check_has_identity(directory: Path) -> None:
    """Raise NodeStartError if the directory has data, but no identity file."""
    if has_data(directory) and read_identity(directory) is None:
        raise NodeStartError(
            f"data directory {directory} has a member's data but no {INFO_FILE}",
            hint="set node_id (--node-id) to the id that the cluster lists for this address",
        )


def write_identity(directory: Path, identity: Identity) -> None:
    """Store the identity; it is on disk when this returns."""
    data = {"ID": identity.id, "Address": identity.address, "Role": int(identity.role)}
    write_yaml(directory / INFO_FILE, data)


# --- the cluster's members ------------------------------------------------------------------------


def read_cluster(directory: Path) -> list[NodeInfo]:
    """Return the members as last known, with id 0 where only the address is known.

    Raises NodeStartError if the file is damaged.
    """
    try:
        rows = read_members(directory / MEMBERS_FILE)
    except Error as error:
        raise NodeStartError(error.message, hint=error.hint) from error
    return [NodeInfo(row.id, row.address, int(row.role), False) for row in rows]


def write_cluster(directory: Path, members: Sequence[NodeInfo]) -> None:
    """Store the cluster's members; they are on disk when this returns."""
    rows = [{"ID": each.id, "Address": each.address, "Role": int(each.role)} for each in members]
    write_yaml(directory / MEMBERS_FILE, rows)


# --- the state of the directory -------------------------------------------------------------------


def prepare_directory(directory: Path) -> None:
    """Create the directory (mode 0700) if it is missing.

    Raises NodeStartError if this user cannot write there, or cannot use the member's files.
    """
    try:
        make_folder(directory, 0o700)
        with temporary_file(directory):
            pass
    except OSError as error:
        raise unusable(directory, error) from error

    names = (INFO_FILE, MEMBERS_FILE, LOCK_FILE, LIBDQLITE_LOCK)
    for path in (*map(directory.joinpath, names), *data_files(directory)):
        if path.exists() and not os.access(path, os.R_OK | os.W_OK):
            raise NodeStartError(
                f"{path} cannot be used: this user may not read and write it", hint=_OWNER_HINT
            )


def unusable(directory: Path, error: OSError) -> NodeStartError:
    """Return the error for a directory in which a member cannot write."""
    hint = "use a directory that this user can write to"
    if error.errno == errno.EROFS:
        words = shell_words(directory_of(directory), "FILE", "--at", "now", "--database", "NAME")
        hint += f"; `dqlite-py restore {words}` copies a database out of this one"
    elif error.errno == errno.EACCES and _belongs_to_another_user(directory):
        hint += f". If it has data already: {_OWNER_HINT}"
    return NodeStartError(f"data directory {directory} cannot be used: {error.strerror}", hint=hint)


def _belongs_to_another_user(directory: Path) -> bool:
    return os.path.isdir(directory) and directory.stat().st_uid != os.geteuid()


def has_data(directory: Path) -> bool:
    """Whether a member has run in the directory: its term and vote are there."""
    files = map(directory.joinpath, METADATA_FILES)
    return any(path.exists() and path.stat().st_size >= METADATA_SIZE for path in files)


def has_log(directory: Path) -> bool:
    """Whether the directory has entries of a log; libdqlite writes its metadata before them."""
    has_base = (directory / BASE / "mark").exists()
    return has_base or any(not is_open_segment(each.name) for each in log_files(directory))


def log_files(directory: Path) -> list[Path]:
    """Return the segments and snapshots of a log."""
    names = [path.name for path in directory.glob("*-*")]  # people keep backups beside them
    closed, opened = Segments.of(names)
    snapshots = (path.name for path in snapshot_files(directory))
    return [directory / name for name in (*(each.name for each in closed), *opened, *snapshots)]


def is_joining(directory: Path) -> bool:
    """Whether the directory's member has not joined its cluster yet."""
    return (directory / JOIN_FILE).exists()


def begin_join(directory: Path) -> None:
    """Record that the member has not joined its cluster yet."""
    set_flag(directory / JOIN_FILE)


def end_join(directory: Path) -> None:
    """Record that the member is in its cluster; may be called again."""
    clear_flag(directory / JOIN_FILE)


def remove_data(directory: Path) -> None:
    """Remove libdqlite's files, so that a member can start over in the directory."""
    for path in data_files(directory):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def quarantine(directory: Path) -> Path:
    """Move the member's data to a new quarantine folder, and return that."""
    folder = directory / QUARANTINE
    if not is_quarantining(directory):
        _new_quarantine(directory)
        set_flag(folder / _UNFINISHED)
    move_files(data_files(directory), directory, folder)
    sync(directory)
    clear_flag(folder / _UNFINISHED)
    return folder


def link_to_quarantine(directory: Path) -> Path:
    """Hard-link the member's data into the quarantine folder, and return that folder.

    The folder is new, and becomes a valid data directory. libdqlite must not run again until the
    member's data is replaced: it would change the linked files.
    """
    folder = directory / QUARANTINE
    _new_quarantine(directory)
    try:
        _link_data(directory, folder)
    except OSError:  # the data is still in place, and each retry would leave another folder
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return folder


def _link_data(directory: Path, folder: Path) -> None:
    segments = set(log_files(directory))
    for path in (*data_files(directory), directory / INFO_FILE, directory / MEMBERS_FILE):
        new = folder / path.relative_to(directory)
        new.parent.mkdir(mode=0o700, exist_ok=True)
        if path.is_dir():
            shutil.copytree(path, new, copy_function=_link_or_copy)
        elif path in segments:
            _link_or_copy(path, new)
        else:  # it stays in use
            shutil.copy2(path, new)

    sync_tree(folder)


def _new_quarantine(directory: Path) -> None:
    """Make an empty quarantine folder. An earlier one gets a number: it may have unique rows."""
    if any(directory.glob(f"{QUARANTINE}/*")):
        endings = (path.suffix[1:] for path in directory.glob(f"{QUARANTINE}.*"))
        number = max((int(each) for each in endings if each.isdecimal()), default=0) + 1
        (directory / QUARANTINE).rename(directory / f"{QUARANTINE}.{number}")
        sync(directory)
    make_folder(directory / QUARANTINE, 0o700)
    if is_secured(directory):
        mark_secured(directory / QUARANTINE)


def _link_or_copy(source: Path | str, target: Path | str) -> None:
    try:
        os.link(source, target)
    except OSError:  # the file system has no hard links
        shutil.copy2(source, target)


def is_quarantining(directory: Path) -> bool:
    """Whether `quarantine` has begun, and not finished."""
    return (directory / QUARANTINE / _UNFINISHED).exists()


def finish_quarantine(directory: Path) -> None:
    """Complete an interrupted `quarantine`, since a partial log is useless."""
    if is_quarantining(directory):
        quarantine(directory)


def data_files(directory: Path) -> list[Path]:
    """Return the files and folders with the member's term, log and databases."""
    paths = [path for pattern in (*METADATA_FILES, BASE) for path in directory.glob(pattern)]
    paths += [path for name in (HISTORY, NEXT) for path in own_paths(directory / name)]
    return [*paths, *log_files(directory)]


def check_damage(directory: Path) -> None:
    """Raise NodeStartError if rows are missing, or would be lost by a start.

    libdqlite has renamed a damaged segment, or a member's metadata is gone: without it the member
    would begin with an empty log.
    """
    if has_log(directory) and not has_data(directory) and not is_joining(directory):
        raise NodeStartError(
            f"data directory {directory} is damaged: the file metadata1 is missing or cut short",
            hint=damage_hint(directory),
        )

    damaged = [path.name for path in corrupt_segments(directory)]
    if damaged:
        raise NodeStartError(
            f"data directory {directory} is damaged: libdqlite put aside {', '.join(damaged)}",
            hint=damage_hint(directory),
        )


def corrupt_segments(directory: Path) -> list[Path]:
    """Return the damaged segments that libdqlite has renamed."""
    return sorted(path for path in directory.glob("corrupt-*") if CORRUPT.fullmatch(path.name))


def damage_hint(directory: Path | str) -> str:
    """Say what to do with a damaged directory."""
    path = directory_of(Path(with_real_path(str(directory))))
    command = f"python -m dqlite_node recover --drop-damaged {shell_words(path)}"
    return (
        "if other members have the data, move the directory away and start again: the member joins"
        f" as a new one. If not, `{command}` keeps the intact part"
    )


class DirectoryLock:
    """An exclusive `flock` on the directory's lock file, held until `release`.

    The kernel releases it when the process ends, however that happens.
    """

    def __init__(self, directory: Path, timeout: float = 0.0) -> None:
        """Take the lock, waiting up to `timeout` seconds for it.

        Raises NodeStartError if another member still holds it then, in any process.
        """
        path = directory / LOCK_FILE
        deadline = time.monotonic() + timeout
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        while not self._try_lock():
            if time.monotonic() >= deadline:
                os.close(self._descriptor)
                raise in_use(directory)
            time.sleep(_LOCK_POLL)

    def fileno(self) -> int:
        """Return the descriptor of the lock file."""
        return self._descriptor

    def _try_lock(self) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def release(self) -> None:
        """Release the lock; once only."""
        os.close(self._descriptor)


# --- free disk space ------------------------------------------------------------------------------


#: Free bytes of a file system that reports no size, such as ramfs and some that use FUSE.
UNLIMITED = 2**60


class DiskSpace(NamedTuple):
    """Bytes that are free for this user, and the limit below which a member shuts down cleanly.

    It stops early because libdqlite hangs when the disk is full.
    """

    free: int
    limit: int

    @property
    def is_low(self) -> bool:
        """Whether the member should stop."""
        return self.free < self.limit

    @property
    def is_enough(self) -> bool:
        """Whether a member that stopped would have enough after it has started again."""
        return self.free >= self.limit + START_SPACE

    def shortage(self, directory: Path) -> str:
        """Say that the disk of `directory` is full, and how much a stopped member waits for."""
        return (
            f"too little free disk space in {directory}: {self}; the member starts again with"
            f" {(self.limit + START_SPACE) / MIB:.0f} MiB"
        )

    def __str__(self) -> str:
        return f"{self.free / MIB:.0f} MiB free, limit {self.limit / MIB:.0f} MiB"


def default_min_free(size: int) -> int:
    """Return the limit for a disk of `size` bytes: a tenth of it, from 32 to 256 MiB."""
    return max(min(MAX_RESERVED, size // 10), MIN_RESERVED)


def disk_space(directory: Path, min_free: int | None) -> DiskSpace:
    """Measure the directory's disk; `min_free` None means `default_min_free`, 0 no limit."""
    disk = os.statvfs(directory)
    limit = default_min_free(disk.f_frsize * disk.f_blocks) if min_free is None else min_free
    return DiskSpace(disk.f_frsize * disk.f_bavail if disk.f_blocks else UNLIMITED, limit)


def folder_size(folder: Path) -> int:
    """Return the bytes of the files in a folder, which may change meanwhile, or 0 without it."""
    size = 0
    with suppress(OSError):
        for path in folder.iterdir():
            with suppress(OSError):  # it was just removed
                size += path.stat().st_size
    return size
