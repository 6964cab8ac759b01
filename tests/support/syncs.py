"""Tells which files and folders this process has synced. `make outages` cuts the power for real."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


class Synced:
    """The calls of `os.fsync`, in order. `names` has what a folder contained at each of them."""

    def __init__(self) -> None:
        self.names: list[set[str]] = []
        self._inodes: set[int] = set()

    def add(self, descriptor: int) -> None:
        """Note a call."""
        self._inodes.add(os.fstat(descriptor).st_ino)
        if os.path.isdir(descriptor):
            self.names.append(set(os.listdir(descriptor)))

    def lacking(self, *paths: Path) -> list[Path]:
        """Return those paths that were not synced, under whatever name."""
        return [path for path in paths if path.stat().st_ino not in self._inodes]


@contextmanager
def syncs(monkeypatch: pytest.MonkeyPatch) -> Iterator[Synced]:
    """Note the syncs in the `with` block."""
    synced = Synced()
    fsync = os.fsync

    def noted(descriptor: int) -> None:
        fsync(descriptor)
        synced.add(descriptor)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", noted)
        yield synced
