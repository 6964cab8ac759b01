"""Secrets for members in tests."""

from __future__ import annotations

from pathlib import Path

from dqlite_dbapi.util.durable import write_file

OLD = "0ld" * 11
NEW = "n3w" * 11


def replace_secrets(path: Path, *lines: str) -> Path:
    """Write a file of secrets, with mode 0600, in one step; returns its path."""
    write_file(path, "".join(f"{line}\n" for line in lines).encode())
    return path
