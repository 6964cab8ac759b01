"""What a member's process checks in its data directory before the member starts."""

from __future__ import annotations

from pathlib import Path

from dqlite_dbapi.util.layout import member_folder
from dqlite_node.data.directory import (
    check_damage,
    finish_putting_aside,
    read_identity,
)
from dqlite_node.data.exchange import finish_exchange
from dqlite_node.data.founding import undo_founding
from dqlite_node.data.manifest import open_for_changes
from dqlite_node.data.merging import merge_segments
from dqlite_node.data.ownership import check_reserved_names
from dqlite_node.data.secured import check_not_secured
from dqlite_node.errors import NodeStartError
from dqlite_node.settings import Settings


def disk_problem(settings: Settings, error: OSError) -> str:
    """Return a sentence that names the data directory and the error."""
    return f"data directory {settings.data_dir} cannot be used: {type(error).__name__}: {error}"


def check_return(settings: Settings) -> None:
    """Raise NodeStartError if a member that has run before would begin in an empty directory."""
    directory = Path(settings.data_dir)
    if read_identity(member_folder(directory)) is None:
        raise NodeStartError(
            f"data directory {directory} has lost the member's files",
            address=settings.address or None,
            hint="check that its disk is mounted, or put the directory back; to begin with an empty"
            " one, open a new connection, or stop the member and start it again",
        )


def open_directory(settings: Settings) -> None:
    """Check the locked data directory, and finish or undo what the last process left open."""
    directory = Path(settings.data_dir)
    check_reserved_names(directory)
    open_for_changes(directory)
    if settings.address and not settings.is_secured:  # a private member serves only the owner
        check_not_secured(directory, settings.address)
    finish_putting_aside(directory)
    if not settings.auto_recovery:
        check_damage(directory)
    undo_founding(directory)
    finish_exchange(directory)
    merge_segments(directory)
