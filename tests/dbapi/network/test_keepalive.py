"""The settings of keep-alive; `tests/member/test_liveness.py` shows what they do."""

from __future__ import annotations

import socket

import pytest

from dqlite_dbapi.network.keepalive import client_idle, client_limit, tune
from dqlite_dbapi.options import parse


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, (2, 1, 6)),
        ({"peer_timeout": 20}, (5, 1, 15)),
        ({"keepalive": 0.5}, (1, 1, 7)),
        ({"tcp_user_timeout": 0.0001}, (1, 1, 3)),
        ({"peer_timeout": 0}, (15, 5, 3)),
        (
            dict.fromkeys(("peer_timeout", "keepalive", "tcp_user_timeout"), 1e8),
            (32767, 32767, 127),
        ),
        ({"keepalive": 300}, (300, 100, 3)),
        ({"tcp_user_timeout": 120}, (30, 10, 9)),
        ({"keepalive": 15}, (15, 5, 3)),
        ({"tcp_user_timeout": 30}, (7, 2, 12)),
        ({"keepalive": 0}, None),
    ],
)
def test_options_set_keepalive_idle_time_interval_and_probes(options, expected):
    given = parse("m:1", **options)
    with socket.socket() as fresh:
        tune(fresh, client_limit(given), client_idle(given))
        names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        found = tuple(fresh.getsockopt(socket.IPPROTO_TCP, name) for name in names)
        is_on = fresh.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert (found if is_on else None) == expected
