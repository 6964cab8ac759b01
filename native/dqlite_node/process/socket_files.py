"""A private member's socket files, for other containers, which cannot see its abstract socket.

The files exist only after a process has asked for them, since `shutil.copytree` fails on them.
Like the member's other files they have mode 0600, so the kernel decides who may connect.
"""

from __future__ import annotations

import os
import selectors
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from dqlite_node.binding.tls_handoff import Admitted, NativeConnection
from dqlite_node.channel import CHANNEL_SOCKET, SQL_SOCKET
from dqlite_node.data.directory.file_names import SOCKET_REQUEST
from dqlite_node.gate.rights import UNRESTRICTED


class SocketFiles:
    """Listens at the files in a folder that this process has locked. One thread at a time."""

    def __init__(self, folder: Path, owner: int, selector: selectors.BaseSelector) -> None:
        """Remove the files of a member that was killed. `owner`: the user id for the new ones."""
        self._folder = folder
        self._owner = owner
        self._selector = selector
        self._listeners = ExitStack()
        self._clients: list[NativeConnection] = []
        self._is_closed = False
        self._remove()

    def open_on_request(
        self, on_attach: Callable[[socket.socket], None], on_client: Callable[[socket.socket], None]
    ) -> None:
        """Make the files if a process waits for them. The functions become the selector's data."""
        is_wanted = not self._is_closed and os.path.exists(self._folder / SOCKET_REQUEST)
        if is_wanted and not os.path.exists(self._folder / CHANNEL_SOCKET):
            self._remove()
            with suppress(OSError):  # a file system without sockets: the directory is "in use"
                self._listen(SQL_SOCKET, on_client)
                self._listen(CHANNEL_SOCKET, on_attach)

    def forward(self, client: socket.socket, address: str) -> None:
        """Forward a client to libdqlite, which listens at the abstract `address`.

        Raises OSError if libdqlite cannot be reached there.
        """
        self._clients = [each for each in self._clients if not each.has_ended()]
        admitted = Admitted(rights=UNRESTRICTED.all_rights)
        self._clients.append(NativeConnection(client, None, b"", admitted))
        self._clients[-1].connect(f"\0{address[1:]}", timeout=0)

    def close(self) -> None:
        """Remove the files, and do not create them again."""
        self._is_closed = True
        self._remove()

    def _listen(self, name: str, on_connection: Callable[[socket.socket], None]) -> None:
        listener = self._listeners.enter_context(socket.socket(socket.AF_UNIX))
        os.fchmod(listener.fileno(), 0o600)  # `bind` gives the file this mode
        listener.bind(str(self._folder / name))
        if self._owner != os.geteuid():
            os.lchown(self._folder / name, self._owner, -1)

        listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
        self._selector.register(listener, selectors.EVENT_READ, on_connection)
        self._listeners.callback(self._selector.unregister, listener)

    def _remove(self) -> None:
        self._listeners.close()
        for name in (CHANNEL_SOCKET, SQL_SOCKET, SOCKET_REQUEST):
            with suppress(OSError):
                os.unlink(self._folder / name)
