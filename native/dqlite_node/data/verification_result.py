"""The copy status, `base/finding`: the result of comparing this copy with the other members'.

It survives a restart, and is deleted with the base that it describes.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi.protocol.profile import CopyState, Profile
from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_node.data.directory.file_names import BASE
from dqlite_node.data.resync_request import ResyncRequest

_FILE = f"{BASE}/finding"
_FLAGS = ("is_withheld", "is_undecided", "abstains", "is_suspect")
_DEFAULTS = {"outvoted_in": (), "is_suspect": False}  #: a stored file may lack these


class CopyStatus(NamedTuple):
    """What a member knows about its own copy.

    `trouble`: a sentence, or "" if no copy is known to differ from it. `is_withheld`: nobody must
    read or copy it, and the member must not lead. `replacement`: it has to be replaced.
    `is_undecided`: copies differ, and no majority agrees. `abstains`: the data was taken from
    another member, so its agreement with that one proves nothing. `outvoted_in`: the databases in
    which a majority has outvoted it. `is_suspect`: in a dispute, it should not lead.
    `cluster.replica.trust_rules` decides all of these.
    """

    trouble: str = ""
    is_withheld: bool = False
    replacement: ResyncRequest | None = None
    is_undecided: bool = False
    abstains: bool = False
    outvoted_in: tuple[str, ...] = ()
    is_suspect: bool = False

    @property
    def profile(self) -> Profile:
        """The flags that a member with this status reports, by which its copy is ranked."""
        return Profile(**{name: getattr(self, name) for name in _FLAGS})

    @property
    def state(self) -> CopyState:
        """The state of the copy."""
        return self.profile.copy_state


def read_copy_status(directory: Path) -> CopyStatus:
    """Return the stored status, without `replacement`, which only a new comparison may ask for."""
    try:
        values = _DEFAULTS | json.loads((directory / _FILE).read_bytes())
        flags = {name: bool(values[name]) for name in _FLAGS}
        outvoted = tuple(map(str, values["outvoted_in"]))
        return CopyStatus(str(values["trouble"]), replacement=None, outvoted_in=outvoted, **flags)
    except FileNotFoundError:
        return CopyStatus()
    except OSError, ValueError, TypeError, KeyError:
        return CopyStatus(f"{directory / _FILE} cannot be read", abstains=True)


def write_copy_status(directory: Path, status: CopyStatus) -> None:
    """Write the file, or remove it if `status` is empty; that is on disk when this returns."""
    path = directory / _FILE
    if status != CopyStatus():
        path.parent.mkdir(mode=0o700, exist_ok=True)
        fields = {name: getattr(status, name) for name in ("trouble", "outvoted_in", *_FLAGS)}
        write_file(path, json.dumps(fields).encode())
    elif path.exists():
        clear_flag(path)
