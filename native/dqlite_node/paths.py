"""Makes the paths among a member's options absolute, since its process has no working directory."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any


def absolute_paths(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of `options` that name files, with absolute paths."""
    named = options.keys() & ("archive", "archive_key", "secret_file")
    found: dict[str, Any] = {name: _absolute(options[name]) for name in named}
    if not isinstance(extensions := options.get("extensions", ()), str):  # `Settings` refuses that
        found["extensions"] = tuple(map(_located, extensions))
    return found


def _located(extension: str) -> str:
    """Return the absolute path; a bare name is left to the system's search for libraries."""
    name = os.fspath(extension)
    return os.path.abspath(name) if os.sep in name else name


def _absolute(location: str | os.PathLike[str] | None) -> str | None:
    """Return the absolute path of a folder or file; the address of a bucket stays as it is."""
    text = None if location is None else os.fspath(location)
    # `Settings` refuses an empty one.
    return text if not text or "://" in text else os.path.abspath(text)
