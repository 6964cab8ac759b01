"""Members that a URL with `dir` brings along."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

from dqlite_dbapi.network.sockets import Peer
from dqlite_node import channel


def url_in(directory: Path, database: str = "shop", **options: object) -> str:
    """The URL of a database in a directory."""
    return f"dqlite:///{database}?{urlencode({'dir': directory, **options})}"


def member_pid(directory: Path) -> int | None:
    """The process id of the member that runs in a directory; None if none does."""
    connection = channel.connect(directory)
    if connection is None:
        return None
    with closing(connection):
        return Peer.of(connection).pid
