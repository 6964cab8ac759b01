"""Counts the requests that a bucket would get for what a process does with a folder archive."""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from dqlite_node.archive.store import FolderStore

_BATCH = 1000  #: names in one page of a listing, or in one request to delete
#: Threads whose requests follow the time. Those of the others follow the amount of data.
REGULAR = ("dqlite_node archive", "dqlite_node checksums")


@contextmanager
def recording(path: Path | str) -> Iterator[None]:
    """Append the thread's name to a file for each request, so that other processes can count."""
    names = FolderStore.names
    remove = FolderStore.remove

    def note(count: int = 1) -> None:
        file.write(f"{threading.current_thread().name}\n".encode() * count)

    def once(method: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Any:
            note()
            return method(*arguments)

        return counted

    def listing(*arguments: Any, **options: Any) -> list[str]:
        found = names(*arguments, **options)
        note(max(math.ceil(len(found) / _BATCH), 1))
        return found

    def removal(store: FolderStore, removed: Iterable[str]) -> None:
        removed = list(removed)
        note(math.ceil(len(removed) / _BATCH))
        remove(store, removed)

    single = {name: once(getattr(FolderStore, name)) for name in ("read", "folders")}
    with (
        open(path, "ab", buffering=0) as file,
        patch.multiple(FolderStore, names=listing, remove=removal, **single),
        patch.object(FolderStore, "create", once(FolderStore.create)),  # a keyword of `multiple`
    ):
        yield


def recording_code(path: Path) -> str:
    """Return code with which a member's process records its requests until it ends."""
    return f"""
import sys
sys.path.append({str(Path(__file__).resolve().parents[1])!r})
from benchmarks.archive_requests import recording
sys.recording = recording({str(path)!r})
sys.recording.__enter__()
"""


def take(path: Path) -> Counter[str]:
    """Return the requests since the last call, by thread."""
    with path.open("r+") as file:
        counts = Counter(file.read().splitlines())
        file.truncate(0)
    return counts
