"""Routes SQL connections to a private member like its channel: by abstract socket, or by file."""

from __future__ import annotations

import os
import socket
from weakref import WeakKeyDictionary

from dqlite_dbapi.network.dialing import SocketFile, socket_files
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node.channel import CHANNEL_SOCKET, SQL_SOCKET, MemberInfo
from dqlite_node.channel_messages import State
from dqlite_node.errors import NodeStartError

#: By address: the channels, each with the identity of its member's lock file.
_channels: dict[str, WeakKeyDictionary[socket.socket, object]] = {}


def add(channel: socket.socket, directory: str, state: State) -> None:
    """Record the route to the member that has reported `state`.

    A directory and its copy have the same address if two containers have them at the same path.
    Raises NodeStartError if that makes the route ambiguous.
    """
    address = MemberInfo(*state["facts"]).address
    is_by_file = os.fsdecode(channel.getpeername()).endswith(CHANNEL_SOCKET)

    known = _channels.setdefault(address, WeakKeyDictionary())
    has_copy = any(old.fileno() >= 0 and lock != state["lock"] for old, lock in list(known.items()))
    if has_copy and (is_by_file or address in socket_files):
        raise NodeStartError(
            f"this process already uses a copy of {directory}, whose member has the same address",
            hint="use one process for each, or mount them at different paths in their containers",
        )

    known[channel] = state["lock"]
    if is_by_file:
        path = member_folder(directory).resolve() / SQL_SOCKET
        socket_files[address] = SocketFile(str(path), Peer.of(channel).uid)
    else:
        socket_files.pop(address, None)
