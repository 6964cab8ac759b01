"""Formats restore points, including those whose time a clock jump has made ambiguous."""

from __future__ import annotations

from dqlite_dbapi.util.time_format import format_time
from dqlite_node.data.base.page_changes import now
from dqlite_node.data.history.clock_jumps import Ambiguous, Timeline
from dqlite_node.errors import ArchiveError

PREFIX = "stamp:"
NEWEST = 2**58  #: later than every timestamp, but not than the time that `--at now` stands for
_UNITS = (("days", 86400), ("h", 3600), ("min", 60))


class Stamp(int):
    """An exact restore point, `--at stamp:N`: all transactions up to this timestamp.

    Timestamps follow the order of the transactions, whatever the clock did.
    """

    def __str__(self) -> str:
        return f"{PREFIX}{int(self)}"


def show_stamp(timeline: Timeline, timestamp: int) -> str:
    """Return what `restore --at` needs for a timestamp: its time, unless that is ambiguous."""
    wall_time = timeline.name(timestamp, now())
    return str(Stamp(timestamp)) if wall_time is None else format_time(wall_time / 1e6)


def timestamp_of(point: int, timeline: Timeline, present: int) -> int:
    """Convert a time in microseconds since 1970, or a `Stamp`, to a timestamp.

    `present`: by this machine's clock. Raises ArchiveError if a clock jump has made the time
    ambiguous.
    """
    try:
        return point if isinstance(point, Stamp) else timeline.timestamp(point, present)
    except Ambiguous as error:
        raise ambiguous(error) from None


def duration(microseconds: int) -> str:
    """Return a length of time in round figures, without its sign."""
    seconds = abs(microseconds) / 1e6
    unit, size = next((each for each in _UNITS if seconds >= 1.5 * each[1]), ("s", 1))
    return f"{seconds / size:.0f} {unit}"


def ambiguous(error: Ambiguous) -> ArchiveError:
    """Return the error for a time that may mean several states."""
    choices = " or ".join(f"--at {Stamp(max(each, 0))}" for each in error.timestamps)
    return ArchiveError(
        "cannot know which transactions came before this time: the leader's clock jumped"
        f" {'ahead' if error.step > 0 else 'back'} by {duration(error.step)} near it",
        hint=f"try {choices}; `dqlite-py history` shows the jump, and the times of large changes",
    )
