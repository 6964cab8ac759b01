"""Remembers a directory's archive, for programs that open the directory without that option.

No URL can name an archive, so a shell or a migration would otherwise commit without it. A copy of
the directory must not write that archive, and a directory that was moved must go on writing it.
Nothing tells those two apart, so the operator decides whenever the directory is at a new place.
"""

from __future__ import annotations

import json
import os
import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi.util.data_directory import directory_of
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.membership.shared_settings import public_location
from dqlite_node.data.directory.file_names import LAST_ARCHIVE_FILE
from dqlite_node.errors import NodeStartError
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.settings import Settings

_MAX_RECORD = 16384  #: bytes
_OPTION = "the option archive (in connect: member_options={'archive': ...})"
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
#: By the scheme: the variables that select a bucket's store, or log in to it.
_STORE_VARIABLES = {
    "s3": r"AWS_(ENDPOINT(_URL(_S3)?)?|(SECRET_)?ACCESS_KEY(_ID)?)",
    "az": r"AZURE_(ENDPOINT|STORAGE_(ENDPOINT|ACCOUNT_NAME|\w+_KEY|SAS_TOKEN))",
    "gs": r"GOOGLE_(BASE_URL|SERVICE_ACCOUNT\w*|APPLICATION_CREDENTIALS)",
}

_log = get_logger("dqlite_node")


class _Record(NamedTuple):
    """The archive of the last run. The fields from `inode` on are stored as JSON, if at all."""

    home: str = ""  #: the host, and the directory's path
    location: str = ""  #: without credentials
    inode: int = 0  #: of the directory; it stays after a rename, and in another container
    options: dict[str, Any] | None = None  #: None if a program has to give them
    variables: dict[str, str] | None = None  #: see `_store_variables`
    disk: str = ""  #: see `_disk`


def kept_archive(settings: Settings, folder: Path) -> dict[str, Any]:
    """Return the options of the archive of the folder's last run, unless the settings name one.

    Raises NodeStartError if that archive cannot be continued for certain.
    """
    last = _read(folder)
    if settings.archive or not last.inode:  # without details, see `note_archive`
        return {}
    if not _is_at_home(folder, last):
        raise _copy_or_original(folder, last)

    present = _store_variables(last.location)
    missing = [name for name, value in (last.variables or {}).items() if present.get(name) != value]
    if last.options is None:
        reason = "it was not allowed to write that archive, or the location had credentials"
    elif missing:
        reason = f"these variables are missing or differ: {', '.join(sorted(missing))}"
    else:
        _log.info(
            "data directory %s keeps the archive %s of its last run; to stop archiving, delete %s",
            directory_of(folder), last.location, folder / LAST_ARCHIVE_FILE,
        )  # fmt: skip
        return last.options

    raise NodeStartError(
        f"data directory {directory_of(folder)} had the archive {last.location} at its last run,"
        f" and cannot continue it by itself: {reason}",
        hint=f"if this is a copy, or to stop archiving, delete {folder / LAST_ARCHIVE_FILE};"
        f" otherwise open it with {_OPTION}",
    )


def refuse_copy(settings: Settings, folder: Path) -> None:
    """Raise NodeStartError if a copy of a directory is given the archive of the original."""
    last = _read(folder)
    if _is_copy_with_archive(settings, folder, last):
        raise _copy_or_original(folder, last)


def note_archive(settings: Settings) -> None:
    """Record the archive of a member that has started, or warn if it does not fit the record."""
    folder = Path(settings.data_dir)
    with suppress(OSError):  # a member also starts on a full disk, and waits for space
        last = _read(folder)
        real = Path(with_real_path(str(folder)))
        if last.home and not settings.archive:  # a service, or an old or a restored directory
            _log.warning(
                "data directory %s had the archive %s, but is now open without it, so new commits"
                " are not archived; if this is a copy, or to stop archiving, delete %s; otherwise"
                " open it with %s",
                directory_of(real), last.location, real / LAST_ARCHIVE_FILE, _OPTION,
            )  # fmt: skip
        elif _is_copy_with_archive(settings, folder, last):  # the record stays, to refuse URLs
            _log.warning(
                "data directory %s was copied or moved from %s, and may take its archive %s over;"
                " if this is a copy, remove the option archive; in either case, delete %s",
                directory_of(real), last.home, last.location, real / LAST_ARCHIVE_FILE,
            )  # fmt: skip
        elif settings.archive and (record := _record_of(settings)) != last:
            _write(folder, record)


def note_refusal(settings: Settings) -> None:
    """Record that the member may not write its archive: a start without the option must not try."""
    folder = Path(settings.data_dir)
    with suppress(OSError):
        if (last := _read(folder)).options:
            _write(folder, last._replace(options=None))


def note_restore(folder: Path, archive: str) -> None:
    """Record that a restored member is to continue an archive, whose options are unknown."""
    location = public_location(archive) if "://" in archive else os.path.abspath(archive)
    _write(folder, _Record(_home(folder), location))


def _is_at_home(folder: Path, last: _Record) -> bool:
    """Whether the record was written in this very folder, perhaps in another container."""
    host, _, path = last.home.partition(":")
    is_same_machine = host == socket.gethostname() or "" != last.disk == _disk(folder)
    return is_same_machine and path == str(folder.resolve()) and not _is_copied(folder, last)


def _is_copy_with_archive(settings: Settings, folder: Path, last: _Record) -> bool:
    return _is_copied(folder, last) and _location(settings) == last.location


def _is_copied(folder: Path, last: _Record) -> bool:
    """Whether the record was written in another folder. A move to another disk copies, too."""
    return last.inode not in (0, folder.stat().st_ino)


def _copy_or_original(folder: Path, last: _Record) -> NodeStartError:
    is_copied = _is_copied(folder, last)
    change = "was copied or moved from" if is_copied else "was last opened as"
    step = "delete that file too, and " if is_copied else ""
    return NodeStartError(
        f"data directory {directory_of(folder)} {change} {last.home}, which had the archive"
        f" {last.location}",
        hint=f"if this is a copy, delete {folder / LAST_ARCHIVE_FILE}, and never give it that"
        f" archive; if it is the original or replaces it, {step}open it first with {_OPTION}",
    )


def _location(settings: Settings) -> str:
    return public_location(os.fspath(settings.archive or ""))


def _record_of(settings: Settings) -> _Record:
    folder = Path(settings.data_dir)
    archive = os.fspath(settings.archive or "")
    location = _location(settings)
    options = {
        "archive": archive,
        "archive_key": settings.archive_key and os.fspath(settings.archive_key),
        "archive_interval": settings.archive_interval,
        "archive_keep": settings.archive_keep,
    }
    is_public = location.rstrip("/") == archive.rstrip("/")
    inode = folder.stat().st_ino
    variables = _store_variables(location)
    kept = options if is_public else None
    return _Record(_home(folder), location, inode, kept, variables, _disk(folder))


def _store_variables(location: str) -> dict[str, str]:
    """Return the variables that lead to a bucket; only those that name the store have a value."""
    pattern = _STORE_VARIABLES.get(location.partition("://")[0])
    names = [each for each in os.environ if pattern and re.fullmatch(pattern, each)]
    public = {each for each in names if re.search("ENDPOINT|BASE_URL|ACCOUNT_NAME", each)}
    return {each: public_location(os.environ[each]) if each in public else "" for each in names}


def _home(folder: Path) -> str:
    return f"{socket.gethostname()}:{folder.resolve()}"


def _disk(folder: Path) -> str:
    """Identify a folder's file system, for all containers of a machine until it boots again."""
    try:
        return f"{_BOOT_ID.read_text().strip()}:{folder.stat().st_dev}"
    except OSError:
        return ""


def _write(folder: Path, record: _Record) -> None:
    text = "\0".join([*record[:2], json.dumps(record[2:])])
    write_file(folder / LAST_ARCHIVE_FILE, os.fsencode(text))


def _read(folder: Path) -> _Record:
    """Return the record; it is empty if there is none."""
    try:
        with (folder / LAST_ARCHIVE_FILE).open("rb") as file:
            text = os.fsdecode(file.read(_MAX_RECORD))
    except FileNotFoundError:
        return _Record()

    home, location, details, *_ = *text.split("\0"), "", ""
    with suppress(ValueError, TypeError):
        inode, options, variables, disk = json.loads(details)
        if options is None or all(name.startswith("archive") for name in options):
            return _Record(home, location, inode, options, variables, disk)
    return _Record(home, location)
