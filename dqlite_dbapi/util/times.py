"""Times in what commands print, and in errors."""

from __future__ import annotations

from datetime import datetime


def show_moment(seconds: float) -> str:
    """Return a time as `restore --at` reads it: that of this machine's zone, with its offset."""
    return datetime.fromtimestamp(seconds).astimezone().isoformat(" ", "microseconds")
