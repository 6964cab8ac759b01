"""The file `base/mark`: which entries of the log the base has, and which databases."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace

from dqlite_dbapi.options import FREE_PLACE
from dqlite_node.data.changes import Changes


@dataclass(frozen=True)
class Mark:
    """The state of a base.

    `index` and `term` are those of the last entry in it, `begun` is the last of which it may have
    parts. `changed` is the entry with the list of members, which is `configuration` in libdqlite's
    format, as hexadecimal digits. `databases`: names; the files have their places in this list.
    `transaction` is the entry of the last transaction, and `at` its time, or a later one if it has
    none: see `Transaction`.
    """

    index: int = 0
    term: int = 0
    begun: int = 0
    changed: int = 0
    configuration: str = ""
    databases: tuple[str, ...] = ()
    transaction: int = 0
    at: int = 0

    @classmethod
    def from_json(cls, text: str | bytes) -> Mark:
        """Read the content of the file; ValueError, TypeError or KeyError if it is damaged."""
        values = json.loads(text)
        mark = cls(**{**values, "databases": tuple(values["databases"])})
        numbers = (mark.index, mark.term, mark.begun, mark.changed, mark.transaction, mark.at)
        are_numbers = all(isinstance(each, int) and 0 <= each < 2**64 for each in numbers)
        if not (are_numbers and mark.index <= mark.begun):
            raise ValueError(f"it has impossible numbers: {numbers}")
        bytes.fromhex(mark.configuration)
        "".join(mark.databases)
        return mark

    @property
    def places(self) -> dict[str, int]:
        """The place of each database that exists."""
        return {name: place for place, name in enumerate(self.databases) if name != FREE_PLACE}

    def up_to(self, begun: int) -> Mark:
        """Return the mark of files that may have parts of the entries up to `begun`."""
        return replace(self, begun=max(begun, self.begun))

    def at_end_of(self, changes: Changes) -> Mark:
        """Return the mark with the last entry of `changes`, and with the members at that entry."""
        changed, configuration = changes.configuration or (self.changed, self.configuration)
        last = replace(self, index=changes.index, term=changes.term)
        return replace(last, changed=changed, configuration=configuration)

    def to_json(self) -> bytes:
        """Return the content of the file."""
        return json.dumps(asdict(self)).encode()
