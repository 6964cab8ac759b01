"""Remembers a directory's archive, for programs that open the directory without that option.

No URL can name an archive, so a shell or a migration would otherwise commit without it. The record
also names the host and the directory: a copy forgets the archive, which it would take over.
"""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi.util.data_directory import directory_of
from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.membership.shared_settings import public_location
from dqlite_node.data.directory.file_names import LAST_ARCHIVE_FILE
from dqlite_node.errors import NodeStartError
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.settings import Settings

_MAX_RECORD = 16384  #: bytes
_STORE_PREFIXES = ("AWS_", "AZURE_", "GOOGLE_")

_log = get_logger("dqlite_node")


class _Record(NamedTuple):
    """The archive of the last run. The fields from `inode` on are stored as JSON, if at all."""

    home: str = ""  #: the host, and the directory's path
    location: str = ""  #: without credentials
    inode: int = 0  #: of the directory; it stays after a rename, and in another container
    options: dict[str, Any] | None = None  #: None if they have credentials
    variables: dict[str, str] | None = None  #: see `_store_variables`


def with_last_archive(settings: Settings) -> Settings:
    """Return the settings; if they name no archive, with that of the directory's last run.

    Raises NodeStartError if that archive cannot be continued for certain.
    """
    folder = Path(settings.data_dir)
    last = _read(folder)
    is_at_home = last.home == _home(folder)
    if settings.archive or not (is_at_home or last.inode == folder.stat().st_ino):
        return settings

    present = _store_variables(last.location)
    missing = [name for name, value in (last.variables or {}).items() if present.get(name) != value]
    if not is_at_home:
        reason = f"it was at {last.home} then"
    elif missing:
        reason = f"these variables are missing or differ: {', '.join(sorted(missing))}"
    elif last.options is None:
        reason = "it has not recorded all options of the archive"
    else:
        _log.info(
            "data directory %s keeps the archive %s of its last run; to stop archiving, delete %s",
            directory_of(folder), last.location, folder / LAST_ARCHIVE_FILE,
        )  # fmt: skip
        return replace(settings, **last.options)

    raise NodeStartError(
        f"data directory {directory_of(folder)} had the archive {last.location} at its last run,"
        f" and cannot continue it by itself: {reason}",
        hint="open it with the option archive (in connect: member_options={'archive': ...}); or,"
        f" to stop archiving, delete {folder / LAST_ARCHIVE_FILE}",
    )


def note_archive(settings: Settings) -> None:
    """Record the archive of a member that has started, or that it has none."""
    folder = Path(settings.data_dir)
    with suppress(OSError):  # a member also starts on a full disk, and waits for space
        last = _read(folder)
        if settings.archive:
            record = _record_of(settings)
            if record != last:
                text = "\0".join([*record[:2], json.dumps(record[2:])])
                write_file(folder / LAST_ARCHIVE_FILE, os.fsencode(text))
        elif last.home:
            if last.home == _home(folder):  # the option was removed from a service
                _log.warning(
                    "data directory %s had the archive %s at its last run, but is now open without"
                    " it: new commits are not archived",
                    directory_of(Path(with_real_path(str(folder)))),
                    last.location,
                )
            clear_flag(folder / LAST_ARCHIVE_FILE)


def _record_of(settings: Settings) -> _Record:
    folder = Path(settings.data_dir)
    archive = os.fspath(settings.archive or "")
    location = public_location(archive)
    options = {
        "archive": archive,
        "archive_key": settings.archive_key and os.fspath(settings.archive_key),
        "archive_interval": settings.archive_interval,
        "archive_keep": settings.archive_keep,
    }
    is_public = location.rstrip("/") == archive.rstrip("/")
    inode = folder.stat().st_ino
    variables = _store_variables(location)
    return _Record(_home(folder), location, inode, options if is_public else None, variables)


def _store_variables(location: str) -> dict[str, str]:
    """Return the variables that lead to a bucket; only those that name the store have a value."""
    names = [each for each in os.environ if "://" in location and each.startswith(_STORE_PREFIXES)]
    public = {each for each in names if "ENDPOINT" in each or each.endswith("ACCOUNT_NAME")}
    return {each: public_location(os.environ[each]) if each in public else "" for each in names}


def _home(folder: Path) -> str:
    return f"{socket.gethostname()}:{folder.resolve()}"


def _read(folder: Path) -> _Record:
    """Return the record; it is empty if there is none."""
    try:
        with (folder / LAST_ARCHIVE_FILE).open("rb") as file:
            text = os.fsdecode(file.read(_MAX_RECORD))
    except FileNotFoundError:
        return _Record()

    home, location, details, *_ = *text.split("\0"), "", ""
    with suppress(ValueError, TypeError):
        inode, options, variables = json.loads(details)
        if options is None or all(name.startswith("archive") for name in options):
            return _Record(home, location, inode, options, variables)
    return _Record(home, location)
