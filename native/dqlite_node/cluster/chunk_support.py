"""Which members take large transactions in parts; a leader has to know it of those that are away.

Each member notes what it sees itself, keeps that in a file, and tells it to the others. A record is
a number that grows by one whenever somebody finds that the member has changed: it is odd while the
member takes parts. So the highest number is the newest, and no clock is needed.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import yaml

from dqlite_dbapi.nodestore import write_yaml
from dqlite_node.data.directory.member_files import is_foreign
from dqlite_node.data.directory.state_files import TAKERS_FILE

MAX_RECORDS = 200  #: those of members that are no longer listed go first


class Takers:
    """The records of one member, by the ids of all. Methods may be called from any thread."""

    def __init__(self, directory: Path) -> None:
        """Read what the directory has. A damaged file counts as empty: the others know as much."""
        self._path = directory / TAKERS_FILE
        self._lock = threading.Lock()
        self._records: dict[int, int] = {}
        with suppress(OSError, ValueError, yaml.YAMLError):
            self.merge(yaml.safe_load(self._path.read_bytes()))
        self._stored = self.records

    @property
    def records(self) -> dict[int, int]:
        """What `merge` takes."""
        with self._lock:
            return dict(self._records)

    @property
    def known(self) -> dict[int, bool]:
        """Whether each member takes parts."""
        return {member: bool(record % 2) for member, record in self.records.items()}

    def see(self, member: int, *, takes_parts: bool) -> None:
        """Note what a member has just shown."""
        with self._lock:
            record = self._records.get(member, 0)
            self._records[member] = record + (record % 2 != takes_parts)

    def merge(self, records: object) -> None:
        """Take over the newer ones of another member's `records`, as far as they can be read."""
        with self._lock:
            for key, record in records.items() if isinstance(records, Mapping) else ():
                with suppress(TypeError, ValueError, OverflowError):
                    if 0 < (member := int(key)) < 2**64 and isinstance(record, int):
                        self._records[member] = max(record, self._records.get(member, 0))

    def store(self, listed: set[int]) -> None:
        """Write the file if something is new; OSError for a full disk. `listed`: ids of members."""
        with self._lock:
            excess = max(len(self._records) - MAX_RECORDS, 0)
            for member in [each for each in self._records if each not in listed][:excess]:
                del self._records[member]
        if (records := self.records) != self._stored:
            if not is_foreign(self._path):
                write_yaml(self._path, records)
            self._stored = records
