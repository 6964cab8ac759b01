"""The file `restoring`, which keeps a member out of a directory until a restore has filled it.

Without it, a member would start an empty cluster in what a killed restore has left.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from dqlite_dbapi.util.data_directory import SUBFOLDER
from dqlite_dbapi.util.durable import clear_flag, set_flag
from dqlite_node.data.directory.contents import prepare_directory
from dqlite_node.data.directory.file_names import RESTORING_FILE
from dqlite_node.data.directory.foreign_files import check_not_foreign, own_files
from dqlite_node.data.directory.subfolder import find_folder, has_member, nest
from dqlite_node.errors import ArchiveError, NodeStartError

_IGNORED = re.compile(r"backup-|lost\+found$")  #: what `recover` and ext4 put there
_HINT = "wait for `dqlite-py restore`; if it was interrupted, empty {} and run it again"


@contextmanager
def restoring(directory: Path, *, wants_subfolder: bool) -> Iterator[Path]:
    """Yield the folder for a new member, marked as incomplete; empty it again if the block fails.

    As at a first start, that is the subfolder if the directory has other files, or with
    `wants_subfolder`. Raises ArchiveError if the directory has a member's files.
    """
    folder = find_folder(directory)
    has_files = any(not _IGNORED.match(path.name) for path in folder.glob("*"))
    if has_files and (folder.name == SUBFOLDER or has_member(folder)):
        usual_hint = "name a new directory, or stop that member and move this folder away"
        hint = _HINT.format(folder) if (folder / RESTORING_FILE).exists() else usual_hint
        raise ArchiveError(f"{folder} is not empty: it has a member's files", hint=hint)

    prepare_directory(folder)
    nests = folder.name != SUBFOLDER and (has_files or wants_subfolder)
    created = list(nest(directory)) if nests else []
    folder = find_folder(directory)

    flag = folder / RESTORING_FILE
    try:
        set_flag(flag)
        yield folder
    except BaseException:
        for path in set(own_files(folder)) - {flag}:
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        clear_flag(flag)

        with suppress(OSError):
            for path in created:
                if path.is_dir():
                    path.rmdir()
                else:
                    path.unlink()
        raise
    clear_flag(flag)


def check_restore_finished(directory: Path) -> None:
    """Raise NodeStartError if a restore is filling the directory, or was interrupted there."""
    check_not_foreign(directory / RESTORING_FILE)
    if (directory / RESTORING_FILE).exists():
        hint = _HINT.format(directory)
        raise NodeStartError(f"the restore into {directory} has not finished", hint=hint)
