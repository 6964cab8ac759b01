"""Rate-limited logging about peers, who could otherwise flood the log."""

from __future__ import annotations

import logging
import time

from dqlite_dbapi.util.escaping import get_logger

QUIET = 60.0  #: seconds in which the same line is logged once
MAX_LINES = 1000  #: lines that are remembered for that

_log = get_logger("dqlite_node")


class PeerLog:
    """Logs lines about peers, without repeating them."""

    def __init__(self, address: str) -> None:
        """`address`: the member's own."""
        self._address = address
        self._logged: dict[tuple[str, str], float] = {}

    def log(self, peer: str, text: str, level: int = logging.WARNING, quiet: float = QUIET) -> None:
        """Log `text` about `peer`, unless that was done in the last `quiet` seconds."""
        now = time.monotonic()
        if now - self._logged.get((peer, text), -quiet) < quiet:
            return

        if len(self._logged) > MAX_LINES:
            self._logged.clear()
        self._logged[peer, text] = now
        _log.log(level, "member %s, peer %s: %s", self._address, peer, text)
