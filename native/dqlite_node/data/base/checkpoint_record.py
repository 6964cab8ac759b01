"""The checkpoint record, `base/mark`: which log entries and databases the base contains."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from typing import Any

from dqlite_dbapi.backup.checkpoint_file import decode_checkpoint, encode_checkpoint
from dqlite_dbapi.options import FREE_PLACE
from dqlite_node.data.base.page_changes import Changes

#: The stored key of each field, in the order of the fields.
_KEYS = ("index", "term", "begun", "changed", "configuration", "databases", "transaction", "at")


@dataclass(frozen=True)
class CheckpointRecord:
    """The state of the base after a checkpoint.

    `index`, `term`: of the last entry that the files contain. `begun`: the last entry that may be
    partly written. `configuration`: the member list in libdqlite's format, in hexadecimal, from the
    entry `config_index`. `databases`: their names, by file number. `transaction`: the entry of the
    last transaction. `at`: its timestamp, or a later time if it has none (see `Transaction`).
    """

    index: int = 0
    term: int = 0
    begun: int = 0
    config_index: int = 0
    configuration: str = ""
    databases: tuple[str, ...] = ()
    transaction: int = 0
    at: int = 0

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> CheckpointRecord:
        """Rebuild it from `to_dict`; a missing key gets its default."""
        values = {**cls().to_dict(), **values, "databases": tuple(values["databases"])}
        return cls(*(values[key] for key in _KEYS))

    @classmethod
    def from_json(cls, content: bytes) -> CheckpointRecord:
        """Read the content of the file. Raises ValueError if it is damaged."""
        return cls.of(decode_checkpoint(content))

    @property
    def file_numbers(self) -> dict[str, int]:
        """The file number of each existing database."""
        return {name: number for number, name in enumerate(self.databases) if name != FREE_PLACE}

    def up_to(self, begun: int) -> CheckpointRecord:
        """Return the record for files in which entries up to `begun` may be partly written."""
        return replace(self, begun=max(begun, self.begun))

    def at_end_of(self, changes: Changes) -> CheckpointRecord:
        """Return the record advanced to the last entry of `changes`, with its member list."""
        config_index, members = changes.configuration or (self.config_index, self.configuration)
        last = replace(self, index=changes.index, term=changes.term)
        return replace(last, config_index=config_index, configuration=members)

    def to_dict(self) -> dict[str, Any]:
        """Return the fields under their stored keys."""
        return dict(zip(_KEYS, astuple(self), strict=True))

    def to_json(self) -> bytes:
        """Return the content of the file."""
        return encode_checkpoint(self.to_dict())
