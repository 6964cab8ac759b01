"""Records which members support chunked transactions; a leader must know it of offline ones too.

Each member records what it observes, stores that in a file, and gossips it to the others. A record
is a counter that is incremented whenever a member's support is seen to change: it is odd while the
member supports chunks. So the highest counter is the newest, and no clock is needed.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import yaml

from dqlite_dbapi.nodestore import write_yaml
from dqlite_node.data.directory.file_names import CHUNK_SUPPORT_FILE
from dqlite_node.data.directory.foreign_files import is_foreign

MAX_RECORDS = 200  #: those of members that are no longer listed go first


class ChunkSupport:
    """One member's records about all members, by id. The methods are thread-safe."""

    def __init__(self, directory: Path) -> None:
        """Load the stored records. A damaged file counts as empty, since peers have them too."""
        self._path = directory / CHUNK_SUPPORT_FILE
        self._lock = threading.Lock()
        self._records: dict[int, int] = {}
        with suppress(OSError, ValueError, yaml.YAMLError):
            self.merge(yaml.safe_load(self._path.read_bytes()))
        self._stored = self.records

    @property
    def records(self) -> dict[int, int]:
        """A copy of the counters, in the form that `merge` accepts."""
        with self._lock:
            return dict(self._records)

    @property
    def known(self) -> dict[int, bool]:
        """Whether each member supports chunked transactions."""
        return {member: bool(record % 2) for member, record in self.records.items()}

    def observe(self, member: int, *, is_supported: bool) -> None:
        """Record whether a member has just been seen to support chunks."""
        with self._lock:
            record = self._records.get(member, 0)
            if record % 2 != is_supported:
                record += 1
            self._records[member] = record

    def merge(self, records: object) -> None:
        """Adopt the newer ones of another member's `records`; skip malformed ones."""
        if not isinstance(records, Mapping):
            return

        with self._lock:
            for key, record in records.items():
                with suppress(TypeError, ValueError, OverflowError):
                    member = int(key)
                    if 0 < member < 2**64 and isinstance(record, int):
                        self._records[member] = max(record, self._records.get(member, 0))

    def store(self, listed: set[int]) -> None:
        """Write the file if the records have changed. Raises OSError if the disk is full.

        `listed`: the ids of the current members, whose records are never dropped.
        """
        with self._lock:
            excess = max(len(self._records) - MAX_RECORDS, 0)
            unlisted = [each for each in self._records if each not in listed]
            for member in unlisted[:excess]:
                del self._records[member]

        if (records := self.records) != self._stored:
            if not is_foreign(self._path):
                write_yaml(self._path, records)
            self._stored = records
