"""The file `restoring`, which keeps a member out of a directory until a restore has filled it.

Without it, a member would start an empty cluster in what a killed restore has left.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, set_flag
from dqlite_node.data.directory import prepare_directory
from dqlite_node.data.ownership import check_not_foreign, own_files
from dqlite_node.errors import ArchiveError, NodeStartError

_FLAG = "restoring"
_OF_VOLUME = re.compile(r"backup-|lost\+found$")  #: what `recover` and ext4 put there
_HINT = "wait for `dqlite-py restore`; if it was interrupted, run it again with an empty directory"


@contextmanager
def restoring(directory: Path) -> Iterator[None]:
    """Mark a directory as incomplete during the block, and empty it again if the block fails.

    ArchiveError unless the directory is missing or empty.
    """
    flag = directory / _FLAG
    if any(not _OF_VOLUME.match(path.name) for path in directory.glob("*")):
        raise ArchiveError(f"{directory} is not empty", hint=_HINT if flag.exists() else None)
    prepare_directory(directory)
    try:
        set_flag(flag)
        yield
    except BaseException:
        for path in set(own_files(directory)) - {flag}:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        clear_flag(flag)
        raise
    clear_flag(flag)


def check_restore_finished(directory: Path) -> None:
    """Raise NodeStartError if a restore is filling the directory, or was interrupted there."""
    check_not_foreign(directory / _FLAG)
    if (directory / _FLAG).exists():
        raise NodeStartError(f"the restore into {directory} has not finished", hint=_HINT)
