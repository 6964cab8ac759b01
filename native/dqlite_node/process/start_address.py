"""Chooses the address at which a member starts, and moves a sole member to a new one."""

from __future__ import annotations

import hashlib
import os
import secrets
from dataclasses import replace
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.addresses import PRIVATE, bind_problem, numeric_address
from dqlite_node.data.directory.contents import Identity, has_data, read_identity, write_identity
from dqlite_node.data.directory.file_names import FIRST_VOTERS_FILE
from dqlite_node.data.offline.change_address import is_alone, is_moving, move
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.settings import Settings

_log = get_logger("dqlite_node")


def private_address(directory: Path, owner: int, last_address: str) -> str:
    """Return an abstract socket. Its name tells native/member/server/peers.c who may connect.

    `owner`: the user id that may connect to a private member. `last_address`: the one at which the
    starter last used this same directory, perhaps through another container. Raises NodeStartError
    if the member has peers.
    """
    identity = read_identity(directory)
    if identity and not identity.address.startswith(PRIVATE) and not _may_move(directory, identity):
        raise NodeStartError(
            f"data directory {directory} belongs to the member {identity.address}, which is not"
            " running",
            hint=f"give address={identity.address}, and the other options that it runs with. To"
            " use a copy without its cluster, run `dqlite-py restore DIRECTORY NEW --at now"
            " --private`",
        )

    # A copy of the directory gets another name, or clients could reach the wrong one.
    digest = hashlib.sha256(os.fsencode(directory.resolve())).hexdigest()[:8]
    prefix = f"{PRIVATE}{owner}-{digest}-"
    stored = identity.address if identity else ""
    is_own = stored.startswith(f"{PRIVATE}{owner}-" if stored == last_address else prefix)
    if is_own and not bind_problem(stored):
        return stored
    return prefix + secrets.token_hex(6)


def move_if_alone(settings: Settings) -> None:
    """Move a cluster's only member to the address of its settings.

    Raises NodeStartError if that address cannot be bound.
    """
    directory = Path(settings.data_dir)
    identity = read_identity(directory)
    if identity is None or (identity.address == settings.address and not is_moving(directory)):
        return

    was_private = identity.address.startswith(PRIVATE)
    wants_other_id = settings.node_id not in (None, identity.id, 1)
    if (settings.roles is None and not was_private) or wants_other_id:
        return  # a `Node` keeps its address, and `choose_identity` says so

    if not has_data(directory) and was_private:  # its first start was killed
        write_identity(directory, replace(identity, address=settings.address))
    elif _may_move(directory, identity):
        _move(settings, identity)


def _may_move(directory: Path, identity: Identity) -> bool:
    return is_moving(directory) or is_alone(directory, identity)


def _move(settings: Settings, identity: Identity) -> None:
    try:  # a mistake in the address must not change the directory
        if problem := bind_problem(numeric_address(settings.bind_address)):
            raise problem
    except NodeError as error:
        raise NodeStartError(
            f"member did not start (data directory {settings.data_dir}): {error.message}",
            address=settings.address,
            hint=error.hint,
        ) from error

    # A new id, since ids tell clusters apart: the directory may be a copy. One that turns private
    # keeps it, since only an archive would see it, and a `node_id` may ask for it again.
    old_address = identity.address
    address = settings.address
    turns_private = address.startswith(PRIVATE) and not old_address.startswith(PRIVATE)
    is_kept = settings.node_id == identity.id or (turns_private and not settings.archive)
    new = replace(identity, id=identity.id if is_kept else settings.fresh_id)

    clear_flag(Path(settings.data_dir, FIRST_VOTERS_FILE))  # it waited under its old address
    move(settings, replace(new, address=address))

    if turns_private:
        _log.warning(
            "the only member of its cluster was at %s, and is now private: until it is started with"
            " its former options, it opens no port, and has no archive unless one is given",
            old_address,
        )
    _log.info("member %s has kept its data from its old address %s", address, old_address)
