"""Detects a backup that was copied over an existing data directory, as by `tar x` or `cp -a`.

Such a copy replaces the files of the same names, and leaves the others: a log from two states.
So a directory has one empty file `member.state-ID-RANDOM`, which is renamed whenever the set of
files changes. A mixture has two of these. By the manifest, `member.files`, a start can tell which
files came with the copy.

A running member keeps the manifest current, because a copy may begin before it has noticed the end
of its last program. An orderly stop adds the sizes.
"""

from __future__ import annotations

import json
import os
import re
import threading
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from dqlite_dbapi.options import USERS_DATABASE
from dqlite_dbapi.util.durable import sync
from dqlite_dbapi.util.escaping import get_logger, shell_words
from dqlite_dbapi.wire.log import VERSION_SIZE, Segments, is_open_segment
from dqlite_node.data.base.reader import COMMITTED, read_checkpoint, read_committed
from dqlite_node.data.directory.contents import data_files
from dqlite_node.data.directory.file_names import (
    BASE,
    BASE_RECORDS,
    HISTORY,
    MANIFEST,
    METADATA_FILES,
    NEXT,
    STATE,
)
from dqlite_node.data.directory.secured_flag import mark_secured
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.stale_segments import (
    has_transactions,
    is_of_later_term,
    stale_closed_segments,
    stale_open_segments,
)
from dqlite_node.errors import ArchiveError, NodeStartError

_RUNNING = "running"
_FROZEN = "frozen"
_STOPPED = "stopped"
_FIRST_OPEN = "open-1"  #: libdqlite makes it for the first entry after a start
_BLOCK = 4096  #: bytes

_log = get_logger("dqlite_node")
_lock = threading.Lock()
_frozen = threading.Event()
_written: dict[Path, _Manifest] = {}  #: by this process, last


class _Manifest(NamedTuple):
    """The list of a member's files. Unless it has stopped, the sizes are 0."""

    committed: int  #: the last committed entry; unless stopped, the last one in closed segments
    sizes: dict[str, int]  #: in bytes, by relative path
    phase: str = _STOPPED


def directory_id(directory: Path) -> str:
    """Return an id that survives restarts, but differs for a new directory at the same path."""
    names = [path.name.rpartition("-")[0] for path in _states(directory)]
    return f"{directory.stat().st_ino} {names[0]}" if names else ""


def note_change(directory: Path) -> None:
    """Rename the state file, because the files no longer match those of earlier copies."""
    with suppress(OSError):  # the member continues with a full disk, and reports other errors
        states = _states(directory)
        ending = os.urandom(6).hex()
        if not states:
            # The first random part is the directory's id, which later renames keep.
            (directory / f"{STATE}{os.urandom(6).hex()}-{ending}").touch(0o600)
        elif len(states) == 1:
            states[0].rename(directory / f"{states[0].name.rpartition('-')[0]}-{ending}")


def open_for_changes(directory: Path) -> None:
    """Call this before a locked directory is changed.

    What a newer copy has left of an older one is removed.
    Raises NodeStartError if the directory mixes the files of two states.
    """
    outdated = check_not_mixed(directory)
    if warning := rescue_warning(directory):
        _log.warning("%s", warning)
    if outdated and not _states(directory):
        text = "files of an earlier state are removed from %s, so check the data: %s"
        _log.warning(text, directory, ", ".join(outdated))

    for name in sorted(outdated, key=lambda name: name.startswith(STATE)):
        if name.startswith(STATE):  # last, or a kill would hide the mixture
            sync(directory)
        (directory / name).unlink()

    if not _states(directory):  # without a state file, only its users show that it was secured
        with suppress(ArchiveError, OSError):  # the record's next reader reports damage
            if USERS_DATABASE in read_checkpoint(LocalFiles(directory)).databases:
                mark_secured(directory)

    note_change(directory)
    with suppress(OSError):  # not removed: a copy of this state has to replace other manifests
        (directory / MANIFEST).touch(0o600)
        os.truncate(directory / MANIFEST, 0)


def rescue_warning(directory: Path) -> str:
    """Return a warning if the state files were deleted, as to rescue a backup; otherwise "".

    Segments of an abandoned state can fit the log in entries, terms and timestamps: no check finds
    all.
    """
    if _states(directory) or not (directory / MANIFEST).exists():
        return ""
    return (
        f"{directory} has lost its file {STATE}*, so it may mix several copies. If the original"
        " ever went back to an earlier state, rows may be wrong or missing: check them"
    )


def update_manifest(directory: Path, *, renames_state: bool = False) -> None:
    """List the files of a running member. `renames_state`: call `note_change` first."""
    with _lock, suppress(OSError):
        if not is_frozen() and not _is_copied_over(directory):
            if renames_state:
                note_change(directory)
            _write(directory, _live_manifest(directory, _RUNNING))


def freeze(directory: Path) -> None:
    """List the files for the last time. This process has to leave them as they are, and exit."""
    _frozen.set()
    with _lock, suppress(OSError):
        if not _is_copied_over(directory):
            _write(directory, _live_manifest(directory, _FROZEN))


def is_frozen() -> bool:
    """Whether this process has called `freeze`."""
    return _frozen.is_set()


def write_manifest(directory: Path) -> None:
    """List the files of a member that has stopped. If that fails, it counts as killed."""
    if is_frozen():
        freeze(directory)  # libdqlite may have closed a segment since
        return

    with _lock, suppress(OSError):
        note_change(directory)
        if committed := read_committed(LocalFiles(directory)):
            sync(directory / COMMITTED)
        if len(_states(directory)) == 1:
            (directory / MANIFEST).touch(0o600)
            _write(directory, _Manifest(committed, _sizes(directory)))


def check_not_mixed(directory: Path) -> list[str]:
    """Raise NodeStartError if the directory has files of two states; nothing is changed.

    A whole copy over an older state is no error. Returns the files that are left of that state.
    """
    manifest = _read(directory)
    states = _states(directory)
    if len(states) > 1:
        if manifest is None:
            raise _mixed_error(directory, [])
        return _outdated(directory, manifest)

    # A copy of format 4 or lower has no state file.
    committed = manifest.committed if manifest and manifest.phase == _STOPPED else 0
    if committed and 0 < read_committed(LocalFiles(directory)) < committed:
        raise _mixed_error(directory, [])

    names = os.listdir(directory)
    if NEXT in names:  # the member is installing another member's copy
        return []

    stale = stale_open_segments(directory, names)
    if stale and states:  # the copy may lack a newer file of that name
        raise _mixed_error(directory, [])
    if not states:
        with suppress(ArchiveError, OSError):  # the record's next reader reports damage
            stale += stale_closed_segments(names, read_checkpoint(LocalFiles(directory)).index)
    return stale


def _outdated(directory: Path, manifest: _Manifest) -> list[str]:
    """Return the files that a copy lacks.

    Raises NodeStartError if any of them is newer than the copy, or if the copy is not whole.
    """
    sizes = _sizes(directory)
    listed = set(manifest.sizes)
    closed, opened = Segments.of(listed)
    if manifest.phase == _STOPPED:
        is_whole = manifest.sizes.items() <= sizes.items()
    else:  # a checkpoint may have added databases; its record tells a start which ones count
        is_whole = sizes.keys() >= {*opened, *(each.name for each in closed[-1:])}
        listed |= {name for name in sizes if re.match(rf"{BASE}/\d", name)}
    if not is_whole or stale_open_segments(directory, listed):
        raise _mixed_error(directory, [])

    def is_newer(name: str) -> bool:
        if is_open_segment(name):
            names = [name, *(each.name for each in closed)]
            return has_transactions(directory / name) and not stale_open_segments(directory, names)
        if segments := Segments.of([name]).closed:
            # Opening a backup adds a list of members, where the next copy has an open segment.
            was_opened = manifest.phase != _STOPPED and not has_transactions(directory / name)
            return segments[0].last > manifest.committed and not was_opened
        return not name.startswith((STATE, f"{HISTORY}/", f"{BASE}/"))

    is_unlisted = manifest.phase == _RUNNING and not opened and is_newer(_FIRST_OPEN)
    if is_unlisted and not is_of_later_term(directory, _FIRST_OPEN):  # else a later run wrote it
        listed.add(_FIRST_OPEN)

    surplus = sorted(sizes.keys() - listed)
    if any(map(is_newer, surplus)):
        # A running member may have written some of these after its last list.
        raise _mixed_error(directory, [] if manifest.phase == _RUNNING else surplus)
    return surplus


def _mixed_error(directory: Path, surplus: list[str]) -> NodeStartError:
    if surplus:
        other = f"; or move these files, which the copy lacks, out of it: {shell_words(*surplus)}"
    else:
        other = (
            ". If the backup itself is refused, as after repeated copies to one folder, delete"
            f" {STATE}* in a copy of it, open that, and check the data"
        )
    return NodeStartError(
        f"data directory {directory} has the files of two states: a copy was put over it",
        hint=f"move it away, and restore the copy again{other}",
    )


def _live_manifest(directory: Path, phase: str) -> _Manifest:
    """Return the manifest of a running member, without preallocated segments and databases."""
    names = os.listdir(directory)
    closed, opened = Segments.of(names)
    listed = [*METADATA_FILES, *(name for name in names if name.startswith(STATE))]
    listed += [*(each.name for each in closed), *opened[:1]]
    for name in opened[1:]:
        with suppress(FileNotFoundError), open(directory / name, "rb") as file:
            if any(file.read(VERSION_SIZE)):
                listed.append(name)

    # Not the databases, which may be thousands: `_outdated` counts them all as listed.
    listed += [name for name in BASE_RECORDS if (directory / name).exists()]
    with suppress(FileNotFoundError, NotADirectoryError):
        listed += [f"{HISTORY}/{name}" for name in os.listdir(directory / HISTORY)]
    return _Manifest(closed[-1].last if closed else 0, dict.fromkeys(listed, 0), phase)


def _is_copied_over(directory: Path) -> bool:
    """Whether a copy has brought its own state or manifest, which a start has to find."""
    return len(_states(directory)) != 1 or _decode(directory) not in (None, _written.get(directory))


def _states(directory: Path) -> list[Path]:
    return [directory / name for name in os.listdir(directory) if name.startswith(STATE)]


def _sizes(directory: Path) -> dict[str, int]:
    paths = [*_states(directory), *data_files(directory)]
    files = [each for path in paths for each in (path.iterdir() if path.is_dir() else [path])]
    return {str(each).removeprefix(f"{directory}/"): each.stat().st_size for each in files}


def _read(directory: Path) -> _Manifest | None:
    """Return the manifest, if it is intact and describes a state that the directory has."""
    manifest = _decode(directory)
    if manifest and any(each.name in manifest.sizes for each in _states(directory)):
        return manifest
    return None


def _decode(directory: Path) -> _Manifest | None:
    with suppress(OSError, ValueError, TypeError):
        text, checksum = (directory / MANIFEST).read_bytes().splitlines()
        if crc32(text) == int(checksum):
            return _Manifest(**json.loads(text))
    return None


def _write(directory: Path, manifest: _Manifest) -> None:
    """Write over the file and keep its size if possible, since it may be being copied."""
    values = {key: value for key, value in manifest._asdict().items() if value != _STOPPED}
    text = json.dumps(values).encode()
    content = b"%s\n%d" % (text, crc32(text))
    content += b" " * (-len(content) % _BLOCK)

    with open(directory / MANIFEST, "r+b") as file:
        if file.read() != content:
            file.seek(0)
            file.write(content)
            file.truncate()
    _written[directory] = manifest
