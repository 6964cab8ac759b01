"""Formats times for command output and errors."""

from __future__ import annotations

from datetime import datetime


def format_time(seconds: float) -> str:
    """Format a time as `restore --at` accepts it: in the local zone, with its offset."""
    return datetime.fromtimestamp(seconds).astimezone().isoformat(" ", "microseconds")
