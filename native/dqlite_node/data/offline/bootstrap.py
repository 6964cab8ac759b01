"""Bootstraps a cluster whose first member has a unique id.

libdqlite bootstraps only under two fixed ids, which would make clusters indistinguishable. So it
bootstraps under one of those, and its recovery function then gives the member its real id.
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
    quarantine,
    read_identity,
    remove_data,
    write_identity,
)
from dqlite_node.data.directory.file_names import BOOTSTRAP_FILE, METADATA_FILES, PROMISE_FILE


def bootstrap_cluster(identity: Identity, directory: Path) -> None:
    """Turn the directory of a joining member into that of a cluster with one voter.

    Raises NodeError if libdqlite refuses. After any error, call `undo_bootstrap` before libdqlite
    runs.
    """
    if has_log(directory):  # of an earlier member whose metadata is gone
        quarantine(directory)
    set_flag(directory / BOOTSTRAP_FILE)
    remove_data(directory)

    with closing(Handle(BOOTSTRAP_ID, identity.address, str(directory))) as handle:
        handle.bind("@")  # where nobody else can connect
        handle.start()
        handle.stop()
    # That run has promised nothing, but its file would keep the member from voting for seconds.
    (directory / PROMISE_FILE).unlink(missing_ok=True)
    with closing(Handle(BOOTSTRAP_ID, identity.address, str(directory))) as handle:
        handle.recover(identity.id, identity.address)

    write_identity(directory, identity)
    end_join(directory)
    clear_flag(directory / BOOTSTRAP_FILE)


def undo_bootstrap(directory: Path) -> None:
    """Clean up after an interrupted bootstrap, whether ours or libdqlite's own."""
    if (directory / BOOTSTRAP_FILE).exists():
        if is_joining(directory):  # otherwise `bootstrap_cluster` has failed after its last write
            remove_data(directory)
        clear_flag(directory / BOOTSTRAP_FILE)
    elif data_files(directory) == [directory / METADATA_FILES[0]]:
        # libdqlite writes the first term, and then the first entry. With only the term it would
        # neither bootstrap the cluster again, nor ever have one.
        identity = read_identity(directory)
        if identity is not None and identity.id in BOOTSTRAP_IDS:
            remove_data(directory)
