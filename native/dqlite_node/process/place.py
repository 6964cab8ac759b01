"""What a member's process chooses at its start, apart from the settings that it was given."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_node.data.directory.contents import generate_id
from dqlite_node.settings import Settings

PRIVATE_LOG = 4 << 20  #: bytes, by default: a private member has no followers to keep it for


class Place(NamedTuple):
    """Where a member runs.

    `directory`: the path by which it reaches its folder. `address`: the given one, or an abstract
    socket. `archive`: the options of an archive that it keeps from its last run.
    """

    directory: Path
    address: str
    archive: dict[str, Any]

    def settle(self, given: Settings) -> Settings:
        """Return the settings that all components of the member get."""
        is_private = not given.address
        return replace(
            given,
            data_dir=str(self.directory),
            address=self.address,
            bind_address=self.address if is_private else given.bind_address,
            kept_log=given.kept_log or (PRIVATE_LOG if is_private else None),
            fresh_id=given.fresh_id or generate_id(),
            **self.archive,
        )
