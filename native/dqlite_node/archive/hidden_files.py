"""Hidden files, which an archive ignores: unfinished uploads, and files of other programs."""

from __future__ import annotations

HIDDEN = "."  #: begins their names


def is_hidden(name: str) -> bool:
    """Whether a name is that of a hidden file, such as `.DS_Store`, or of one in such a folder."""
    return name.startswith(HIDDEN) or f"/{HIDDEN}" in name
