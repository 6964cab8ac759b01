"""Keeps applications offline. Python imports this at the start of each of their processes."""

import socket
import sys
from typing import Any

LOOPBACK = ("localhost", "127.0.0.1", "::1", None)
REFUSAL = "the suite allows connections only to loopback"


def allow_only_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook that refuses to look up, connect or send to another host."""
    if event in ("socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto", "socket.sendmsg"):
        is_internet = arguments[0].family in (socket.AF_INET, socket.AF_INET6)
        host = arguments[1][0] if is_internet and arguments[1] else None
    else:
        return
    if host not in LOOPBACK:
        message = f"{REFUSAL}, not to {host!r}"
        print(message, file=sys.stderr)  # The application may catch the error.
        raise PermissionError(message)


if __name__ == "sitecustomize":
    sys.addaudithook(allow_only_loopback)
