"""Warns if a member starts without the archive that its directory had at the last run.

No URL can name an archive, so a shell or a migration opens a script's directory without it. The
record only serves this warning: a member never writes to a place that it was not given.

The record also names the host and the directory. A copy stays silent, since it would take the
original's archive over if it followed the warning.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi.util.data_directory import directory_of
from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.membership.shared_settings import public_location
from dqlite_node.data.directory.file_names import LAST_ARCHIVE_FILE
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.settings import Settings

_MAX_RECORD = 16384  #: bytes

_log = get_logger("dqlite_node")


def note_archive(settings: Settings) -> None:
    """Record the archive of a member that has started; without one, warn of the last one once."""
    path = Path(settings.data_dir, LAST_ARCHIVE_FILE)
    location = public_location(os.fspath(settings.archive or ""))
    with suppress(OSError):  # a member also starts on a full disk, and waits for space
        home = f"{socket.gethostname()}:{path.parent.resolve()}"
        record = f"{home}\0{location}" if location else ""
        last = _read(path)
        if record == last:
            return
        if record:
            write_file(path, os.fsencode(record))
            return

        last_home, _, last_location = last.partition("\0")
        if last_home == home:
            _log.warning(
                "data directory %s had the archive %s at its last run, but is now open without it."
                " The archive lacks this member's new commits until a program opens the directory"
                " with the option archive again (in connect: member_options={'archive': ...})",
                directory_of(Path(with_real_path(str(settings.data_dir)))),
                last_location,
            )
        clear_flag(path)


def _read(path: Path) -> str:
    """Return the record, or "" if there is none."""
    try:
        with path.open("rb") as file:
            return os.fsdecode(file.read(_MAX_RECORD))
    except FileNotFoundError:
        return ""
