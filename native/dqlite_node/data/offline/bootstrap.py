"""Founds a cluster whose first member has an id of its own.

libdqlite founds one only under two fixed ids, by which nobody could tell clusters apart. So it does
that once, and then the member gets its own id by the function with which clusters are recovered.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, set_flag
from dqlite_node.binding.libdqlite import Handle
from dqlite_node.data.directory.contents import (
    BOOTSTRAP_ID,
    BOOTSTRAP_IDS,
    Identity,
    data_files,
    end_join,
    has_log,
    is_joining,
    put_aside,
    read_identity,
    remove_data,
    write_identity,
)
from dqlite_node.data.directory.state_files import FOUNDING_FILE, METADATA_FILES


def found(identity: Identity, directory: Path) -> None:
    """Turn the directory of a joining member into that of a cluster with one voter.

    NodeError if libdqlite refuses. After any error, call `undo_founding` before libdqlite runs.
    """
    if has_log(directory):  # of an earlier member whose metadata is gone
        put_aside(directory)
    set_flag(directory / FOUNDING_FILE)
    remove_data(directory)
    with closing(Handle(BOOTSTRAP_ID, identity.address, str(directory))) as handle:
        handle.bind("@")  # where nobody else can connect
        handle.start()
        handle.stop()
    with closing(Handle(BOOTSTRAP_ID, identity.address, str(directory))) as handle:
        handle.recover(identity.id, identity.address)
    write_identity(directory, identity)
    end_join(directory)
    clear_flag(directory / FOUNDING_FILE)


def undo_founding(directory: Path) -> None:
    """Remove what an interrupted founding has left, that of `found` or of libdqlite itself."""
    if (directory / FOUNDING_FILE).exists():
        if is_joining(directory):  # otherwise `found` has failed after its last write
            remove_data(directory)
        clear_flag(directory / FOUNDING_FILE)
    elif data_files(directory) == [directory / METADATA_FILES[0]]:
        # libdqlite writes the first term, and then the first entry. With only the term it would
        # neither found the cluster again, nor ever have one.
        identity = read_identity(directory)
        if identity is not None and identity.id in BOOTSTRAP_IDS:
            remove_data(directory)
