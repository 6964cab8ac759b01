"""The file `base/replace`: the member has given up its data, and must take a new copy first.

It goes away with the base that it speaks of.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.state_files import BASE
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.errors import NodeStartError

_FILE = f"{BASE}/replace"


@dataclass(frozen=True)
class Replacement:
    """Why a member needs a new copy, as a sentence.

    `sources`: if its copy differs from a majority, the addresses of the members whose copies were
    right. Empty if its files are damaged; any member can be copied then.
    """

    reason: str
    sources: tuple[str, ...] = ()

    @property
    def differs(self) -> bool:
        """Whether the member's files are intact, but have other data than the cluster's."""
        return bool(self.sources)


def read_replacement(directory: Path) -> Replacement | None:
    """Return what the file says, None without it."""
    try:
        found = json.loads((directory / _FILE).read_bytes())
        return Replacement(str(found["reason"]), tuple(map(str, found["sources"])))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError, KeyError):
        return Replacement(f"{directory / _FILE} is damaged")


def damaged_mark(directory: Path) -> Replacement | None:
    """Return the need for a copy if the base's mark is damaged, and a copy can take its place.

    It cannot without a closed segment: then only the mark tells what the member has acknowledged.
    """
    try:
        Base(directory).mark  # noqa: B018
    except NodeStartError as error:
        return Replacement(error.message) if closed_segments(directory) else None
    except OSError:  # the start names the error, which may pass
        return None
    return None


def write_replacement(directory: Path, replacement: Replacement) -> None:
    """Write the file; it is on disk when this returns."""
    (directory / _FILE).parent.mkdir(mode=0o700, exist_ok=True)
    write_file(directory / _FILE, json.dumps(asdict(replacement)).encode())


def forget_replacement(directory: Path) -> None:
    """Let a member start with the data in the directory, whatever it is."""
    if (directory / _FILE).exists():
        clear_flag(directory / _FILE)
