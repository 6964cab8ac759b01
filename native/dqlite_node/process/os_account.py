"""The account that a member runs under: root starts a shared one as the owner of its directory."""

from __future__ import annotations

import os
import pwd
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_node.data.directory.file_names import INFO_FILE
from dqlite_node.data.offline.recovery import keep_owner
from dqlite_node.settings import Settings


class Account(NamedTuple):
    """`owner`: the user id that may use the member, besides root."""

    owner: int
    directory: Path

    @property
    def keeps_root(self) -> bool:
        """Whether this process has more rights than the owner."""
        return self.owner != os.geteuid()

    def chown_files(self) -> None:
        """Make the directory's owner the owner of the files that root has written."""
        with suppress(OSError):  # a file was removed meanwhile, or the file system has no owners
            if self.keeps_root and self.owner == self.directory.stat().st_uid:
                keep_owner(self.directory)


@contextmanager
def run_as_owner(
    settings: Settings, directory: Path, archive: Mapping[str, Any], *, is_shared: bool
) -> Iterator[Account]:
    """Drop root's privileges, and run as the directory's owner, who can then use all new files.

    If the owner may not read what the member needs, such as root's own Python, the process keeps
    its privileges, and changes the files' owner at the end. `archive`: see `Place`.
    """
    status = _owner(directory) if is_shared and not os.geteuid() else None
    account = Account(status.st_uid if status else os.geteuid(), directory)
    if status:
        account.chown_files()
        with suppress(PermissionError):  # a container without that capability
            needed = _needed_paths(settings, directory, archive)
            _drop_privileges(status.st_uid, status.st_gid, needed)

    try:
        yield account
    finally:
        account.chown_files()


def _owner(directory: Path) -> os.stat_result | None:
    """Return the status of the member's file, or else of the directory, unless root owns it."""
    for path in (directory / INFO_FILE, directory):
        with suppress(OSError):
            if (status := path.stat()).st_uid:
                return status
    return None


def _needed_paths(
    settings: Settings, directory: Path, kept: Mapping[str, Any]
) -> list[tuple[str, int]]:
    """Return the files and folders that the member uses, with the modes of `os.access`."""
    tls = settings.tls
    archive = os.fspath(kept.get("archive", settings.archive) or "")
    key = kept.get("archive_key", settings.archive_key)
    read = [sys.executable, os.__file__, __file__, key, settings.secret_file]
    read += settings.extensions
    if tls:
        read += [tls.ca, tls.cert, tls.key]
    if settings.functions:
        read += sys.path

    written = [str(directory), archive if os.path.exists(archive) else os.path.dirname(archive)]
    wanted = [*((each, os.R_OK) for each in read), *((each, os.W_OK) for each in written)]
    return [(os.fspath(path), mode) for path, mode in wanted if path and os.path.exists(path)]


def _drop_privileges(uid: int, gid: int, needed: list[tuple[str, int]]) -> None:
    """Switch to this account permanently, if it has access to all `needed` paths."""
    own_groups = os.getgroups()
    own_gid = os.getgid()
    try:
        entry = pwd.getpwuid(uid)
        gid = entry.pw_gid
        groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
    except KeyError:  # a number without a name, as in containers
        groups = [gid]

    # Keep root as the saved id, so that the switch can be undone after the test.
    os.setgroups(groups)
    os.setresgid(gid, gid, own_gid)
    os.setresuid(uid, uid, 0)
    if all(os.access(path, mode) for path, mode in needed):
        os.setresgid(gid, gid, gid)
        os.setresuid(uid, uid, uid)
    else:
        os.setresuid(0, 0, 0)
        os.setresgid(own_gid, own_gid, own_gid)
        os.setgroups(own_groups)
