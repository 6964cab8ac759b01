"""The resync request, `base/replace`: the member must fetch a new copy before it runs again.

The file is deleted with the base that it refers to.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.file_names import BASE
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.errors import NodeStartError

_FILE = f"{BASE}/replace"


@dataclass(frozen=True)
class ResyncRequest:
    """A request to replace the member's copy; `reason` is a sentence.

    `sources`: if its copy differs from a majority, the addresses of the members whose copies were
    right. Empty if its files are damaged; any member can be copied then.
    """

    reason: str
    sources: tuple[str, ...] = ()

    @property
    def differs(self) -> bool:
        """Whether the member's files are intact, but have other data than the cluster's."""
        return bool(self.sources)


def read_resync(directory: Path) -> ResyncRequest | None:
    """Return the stored request, or None if there is none."""
    try:
        values = json.loads((directory / _FILE).read_bytes())
        return ResyncRequest(str(values["reason"]), tuple(map(str, values["sources"])))
    except FileNotFoundError:
        return None
    except ValueError, TypeError, KeyError:
        return ResyncRequest(f"{directory / _FILE} is damaged")


def resync_for_bad_record(directory: Path) -> ResyncRequest | None:
    """Return a request if the checkpoint record is damaged, and a resync can repair that.

    It cannot without a closed segment: then only the record shows what the member has acknowledged.
    """
    try:
        Base(directory).checkpoint  # noqa: B018
    except NodeStartError as error:
        return ResyncRequest(error.message) if closed_segments(directory) else None
    except OSError:  # may be temporary; the start reports it
        return None
    return None


def write_resync(directory: Path, request: ResyncRequest) -> None:
    """Write the file; it is on disk when this returns."""
    (directory / _FILE).parent.mkdir(mode=0o700, exist_ok=True)
    write_file(directory / _FILE, json.dumps(asdict(request)).encode())


def clear_resync(directory: Path) -> None:
    """Delete the request, so that the member starts with the data that it has."""
    if (directory / _FILE).exists():
        clear_flag(directory / _FILE)
