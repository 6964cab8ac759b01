"""Notices a copy that was put over a data directory, as by `tar x` or `cp -a`.

Such a copy replaces the files of the same names, and leaves the others: a log from two states.
So a directory has one empty file `member.state-ID-RANDOM`, which is renamed whenever the set of
files changes. A mixture has two of these. An orderly stop also lists all files in the manifest,
`member.files`, by which a start can tell which of them came with the copy.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from dqlite_dbapi.options import USERS_DATABASE
from dqlite_dbapi.util.durable import sync
from dqlite_dbapi.util.escaping import shell_words
from dqlite_dbapi.wire.log import Segments
from dqlite_node.data.base_reader import COMMITTED, read_committed, read_mark
from dqlite_node.data.directory import data_files
from dqlite_node.data.log_reader import HISTORY, LocalFiles
from dqlite_node.data.secured import mark_secured
from dqlite_node.errors import ArchiveError, NodeStartError

MANIFEST = "member.files"
STATE = "member.state-"


class _Manifest(NamedTuple):
    committed: int  #: the last committed entry
    sizes: dict[str, int]  #: in bytes, by relative path


def directory_id(directory: Path) -> str:
    """Return a text that stays over restarts, but differs for a new directory at the same path."""
    names = [path.name.rpartition("-")[0] for path in _states(directory)]
    return f"{directory.stat().st_ino} {names[0]}" if names else ""


def note_change(directory: Path) -> None:
    """Give the state a new name, since the files no longer fit those of earlier copies."""
    with suppress(OSError):  # the member goes on with a full disk, and reports other errors
        states, ending = _states(directory), os.urandom(6).hex()
        if not states:
            (directory / f"{STATE}{os.urandom(6).hex()}-{ending}").touch(0o600)
        elif len(states) == 1:
            states[0].rename(directory / f"{states[0].name.rpartition('-')[0]}-{ending}")


def open_for_changes(directory: Path) -> None:
    """Call this before a locked directory is changed. NodeStartError for a mixture.

    What a newer copy has left of an older one is removed.
    """
    outdated = check_not_mixed(directory)
    for name in sorted(outdated, key=lambda name: name.startswith(STATE)):
        if name.startswith(STATE):  # last, or a kill would hide the mixture
            sync(directory)
        (directory / name).unlink()
    if not _states(directory):  # if 0.2.0 has restored it, only its users show that it was secured
        with suppress(ArchiveError, OSError):  # the mark's next reader reports damage
            if USERS_DATABASE in read_mark(LocalFiles(directory)).databases:
                mark_secured(directory)
    note_change(directory)
    with suppress(OSError):  # not removed: a copy of this state has to replace other manifests
        _write(directory, "")


def write_manifest(directory: Path) -> None:
    """List the files of a member that has stopped. If that fails, it counts as killed."""
    note_change(directory)
    with suppress(OSError):
        if committed := read_committed(LocalFiles(directory)):
            sync(directory / COMMITTED)
        if len(_states(directory)) == 1:
            text = json.dumps(_Manifest(committed, _sizes(directory))._asdict())
            _write(directory, f"{text}\n{crc32(text.encode())}\n")


def check_not_mixed(directory: Path) -> list[str]:
    """Raise NodeStartError if the directory has files of two states; nothing is changed.

    A whole copy over an older state is no error. Returns the files that are left of that state.
    """
    manifest = _read(directory)
    if len(_states(directory)) <= 1:
        # The copies of earlier releases have no state file.
        if manifest and 0 < read_committed(LocalFiles(directory)) < manifest.committed:
            raise _mixed(directory, [])
        return []
    sizes = _sizes(directory)
    if manifest is None or not manifest.sizes.items() <= sizes.items():
        raise _mixed(directory, [])
    surplus = sorted(sizes.keys() - manifest.sizes.keys())
    older = {each.name for each in Segments.of(surplus).closed if each.last <= manifest.committed}
    if not all(name in older or name.startswith((STATE, f"{HISTORY}/")) for name in surplus):
        raise _mixed(directory, surplus)
    return surplus


def _mixed(directory: Path, surplus: list[str]) -> NodeStartError:
    other_way = f"; or move these files, which the copy lacks, out of it: {shell_words(*surplus)}"
    return NodeStartError(
        f"data directory {directory} has the files of two states: a copy was put over it",
        hint="move it away, and restore the copy again" + (other_way if surplus else ""),
    )


def _states(directory: Path) -> list[Path]:
    return [directory / name for name in os.listdir(directory) if name.startswith(STATE)]


def _sizes(directory: Path) -> dict[str, int]:
    found = [*_states(directory), *data_files(directory)]
    files = [each for path in found for each in (path.iterdir() if path.is_dir() else [path])]
    return {str(each).removeprefix(f"{directory}/"): each.stat().st_size for each in files}


def _read(directory: Path) -> _Manifest | None:
    """Return the manifest, if it is intact and describes a state that the directory has."""
    with suppress(OSError, ValueError, TypeError):
        text, checksum = (directory / MANIFEST).read_bytes().splitlines()
        manifest = _Manifest(**json.loads(text))
        is_intact = crc32(text) == int(checksum)
        if is_intact and any(each.name in manifest.sizes for each in _states(directory)):
            return manifest
    return None


def _write(directory: Path, text: str) -> None:
    (directory / MANIFEST).touch(0o600)
    (directory / MANIFEST).write_text(text, encoding="utf-8")
