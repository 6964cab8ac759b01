"""The checks of a data directory before a member starts; `doctor` runs them too."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node.cluster.membership.bootstrap_wait import read_first_voters
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import compare_at_start
from dqlite_node.data.directory.contents import (
    check_damage,
    check_has_identity,
    damage_hint,
    finish_quarantine,
    is_quarantining,
    read_cluster,
    read_identity,
)
from dqlite_node.data.directory.file_errors import damaged
from dqlite_node.data.directory.file_names import BOOTSTRAP_FILE
from dqlite_node.data.directory.foreign_files import check_reserved_names
from dqlite_node.data.directory.restore_flag import check_restore_finished
from dqlite_node.data.directory.secured_flag import check_not_secured
from dqlite_node.data.directory.subfolder import find_folder
from dqlite_node.data.history.log_scan import LogScan
from dqlite_node.data.lineage import read_origin, read_successor
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.segments import METADATA, closed_segments, read_metadata, read_segment
from dqlite_node.data.log.snapshots import newest_snapshot
from dqlite_node.data.offline.bootstrap import undo_bootstrap
from dqlite_node.data.offline.install_copy import finish_install, is_unfinished
from dqlite_node.data.offline.merge_segments import merge_segments
from dqlite_node.data.overwrite_detection import check_not_mixed, open_for_changes
from dqlite_node.errors import ArchiveError, NodeStartError
from dqlite_node.settings import Settings


def disk_problem(settings: Settings, error: OSError) -> str:
    """Return a sentence that names the data directory and the error."""
    return f"data directory {settings.data_dir} cannot be used: {type(error).__name__}: {error}"


def check_restart(settings: Settings) -> None:
    """Raise NodeStartError if a member would restart in a directory that has lost its files."""
    directory = Path(settings.data_dir)
    if read_identity(member_folder(directory)) is None:
        raise NodeStartError(
            f"data directory {directory} has lost the member's files",
            address=settings.address or None,
            hint="check that its disk is mounted, or put the directory back; to begin with an empty"
            " one, open a new connection, or stop the member and start it again",
        )


def open_directory(settings: Settings, directory: Path) -> None:
    """Check the locked data directory, and finish or undo what the last process left open."""
    _check_state_files(directory)
    open_for_changes(directory)
    if settings.address and not settings.is_secured:  # a private member serves only the owner
        check_not_secured(directory, settings.address)

    finish_quarantine(directory)
    if not settings.auto_recovery:
        check_damage(directory)
    undo_bootstrap(directory)
    finish_install(directory)
    merge_segments(directory)


def check_directory(directory: Path) -> None:
    """Raise the NodeError or OSError that a start with default options would. Changes nothing.

    A real start detects damaged data only while loading it, since other members may repair it.
    """
    folder = find_folder(directory)
    _check_state_files(folder)
    outdated = check_not_mixed(folder)
    if is_quarantining(folder) or is_unfinished(folder) or (folder / BOOTSTRAP_FILE).exists():
        return  # the start replaces the data

    check_damage(folder)
    check_has_identity(folder)
    _check_metadata(folder)

    base = Base(folder)
    record = base.checkpoint
    snapshot, _ = newest_snapshot(folder) or (0, None)
    if max(record.begun, snapshot) <= record.index:  # otherwise the start writes pages again
        damage = next(compare_at_start(base), None)
        if damage and base.checkpoint == record:  # a running member updates it before any page
            raise NodeStartError(str(damage), hint=damage.hint)

    _check_log(folder, max(base.checkpoint.index, snapshot), outdated)


def _check_state_files(directory: Path) -> None:
    """Raise NodeStartError for what prevents a start with any options."""
    check_restore_finished(directory)
    check_reserved_names(directory)
    identity = read_identity(directory)
    read_cluster(directory)
    read_first_voters(directory)
    for read in (read_origin, read_successor):
        read(directory, identity.id if identity else 0)


def _check_metadata(directory: Path) -> None:
    for path, meta in read_metadata(directory).items():
        if meta.disk_format != 1 or not meta.version or path.stat().st_size > METADATA.size:
            raise damaged(path, "it has no valid term and vote")


def _check_log(directory: Path, saved: int, outdated: list[str]) -> None:
    """Read the log, which has to be complete after the entry `saved`."""
    try:
        deque(LogScan(LocalFiles(directory, outdated), saved), maxlen=0)
    except ArchiveError as error:
        raise NodeStartError(error.message, hint=damage_hint(directory)) from error
    for segment in closed_segments(directory):
        if segment.last <= saved and segment.path.name not in outdated:
            with suppress(FileNotFoundError):  # a running member has just deleted it
                deque(read_segment(segment), maxlen=0)
