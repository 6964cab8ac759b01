"""Detects a peer that has died without closing its connection; for clients and members.

On an idle connection the system does that, with keep-alive probes. It sends none while data waits,
so the owner of such a socket asks `is_silent` once a second; `native/member/server/liveness.c`
does the same for the sockets of libdqlite. The peer's system answers for it, so a process that is
busy or stopped keeps its connections.

TCP_USER_TIMEOUT is not used. With it, Linux also closes the connection of a peer that answers every
probe and merely does not read, such as a client that pauses in the middle of a large result.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from functools import lru_cache
from math import ceil, inf

from dqlite_dbapi.options import Options

#: Fraction of `peer_timeout` after which a member reconnects to another one. Nothing is lost by
#: that, and an election may have to follow.
BETWEEN_MEMBERS = 0.5
_IS_LINUX = sys.platform == "linux"
#: Linux refuses higher values.
_MAX_SECONDS = 32767
_MAX_PROBES = 127
#: TCP_RTO_MAX_MS (Linux 6.15) limits the pause between two retransmissions, and between two probes
#: of a peer that does not read. Without it, the pauses double up to two minutes.
_RTO_MAX = 44
_MIN_PAUSE = 2  # seconds
_MAX_PAUSE = 120
#: Of `struct tcp_info`: unanswered retransmissions and probes; ms since data, and an ACK, came.
_INFO = struct.Struct("2xBB48xII")
_UNANSWERED = 2  # the answer to a single packet may be on its way


@lru_cache(maxsize=64)
def socket_options(limit: float, idle: float | None = None) -> tuple[tuple[int, int, int], ...]:
    """Return level, name and value of the options that close a connection after `limit` seconds.

    `idle`: seconds before the first probe, by default a quarter of `limit`; 0 for no probes. A
    `limit` of 0 leaves it to the system how long data may stay unacknowledged.
    """
    options = []
    if idle != 0:
        first = max(int(min(idle or limit / 4 or Options.keepalive, _MAX_SECONDS)), 1)
        interval = max(first // 3, ceil(min(limit / _MAX_PROBES, _MAX_SECONDS)), 1)
        count = min(max(ceil((limit - first) / interval), 3), _MAX_PROBES)

        # macOS calls TCP_KEEPIDLE TCP_KEEPALIVE.
        wanted = {"KEEPIDLE": first, "KEEPALIVE": first, "KEEPINTVL": interval, "KEEPCNT": count}
        for name, value in wanted.items():
            if hasattr(socket, f"TCP_{name}"):
                options.append((socket.IPPROTO_TCP, getattr(socket, f"TCP_{name}"), value))
        options.append((socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1))

    if limit and _IS_LINUX:
        pause = min(max(limit / 4, _MIN_PAUSE), _MAX_PAUSE)
        options.append((socket.IPPROTO_TCP, _RTO_MAX, int(pause * 1000)))
    return tuple(options)


def tune(connected: socket.socket, limit: float, idle: float | None = None) -> None:
    """Make a TCP socket send without delay, and set the `socket_options` that the system knows."""
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for option in socket_options(limit, idle):
        with suppress(OSError):
            connected.setsockopt(*option)


def tune_client(connected: socket.socket, options: Options) -> None:
    """Call `tune` with the times that a client's options give."""
    tune(connected, client_limit(options), client_idle(options))


def is_silent(connected: socket.socket, seconds: float) -> bool:
    """Whether packets are unacknowledged, and the peer has sent nothing for `seconds`."""
    if not _IS_LINUX:
        return False
    try:
        info = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        retransmissions, probes, *quiet = _INFO.unpack(info)
    except OSError, struct.error:  # closed, or not TCP
        return False
    return bool(max(retransmissions, probes) >= _UNANSWERED and min(quiet) >= seconds * 1000)


def discard_unsent(connected: socket.socket) -> None:
    """Make `close` drop what was not sent, which else could arrive when the network is back."""
    with suppress(OSError):
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def client_limit(options: Options) -> float:
    """Return the seconds for which a member's machine may be silent; 0: as the system decides."""
    return options.tcp_user_timeout if "tcp_user_timeout" in options.given else options.peer_timeout


def client_idle(options: Options) -> float | None:
    """Return the seconds before the first probe, if the program has chosen them."""
    return options.keepalive if "keepalive" in options.given else None


def why_dead(
    connected: socket.socket, options: Options, waited: float, max_silence: float = inf
) -> str | None:
    """Return why a client that has `waited` so many seconds should disconnect, or None.

    `max_silence`: seconds; replaces the limit of the options if it is lower.
    """
    limit = min(client_limit(options), max_silence)
    # Without frequent probes, the silence before the call means nothing.
    is_early = client_idle(options) is not None and waited < limit
    if not limit or is_early or not is_silent(connected, limit):
        return None
    discard_unsent(connected)
    return f"the member's machine has not answered for {limit:.3g} s"
