from __future__ import annotations

import errno
import threading
import time
from unittest.mock import Mock

import pytest

from dqlite_dbapi.network import sockets
from dqlite_dbapi.network.sockets import AutoResetEvent


@pytest.mark.parametrize("seconds", [-1.0, 0.0, 1e-6, 0.001])
def test_event_wait_with_a_tiny_timeout_returns(seconds):
    assert not any(AutoResetEvent().wait(seconds) for _ in range(2000 if seconds < 0.001 else 20))


def test_auto_reset_event_wakes_a_waiting_thread():
    event = AutoResetEvent()
    threading.Timer(0.05, event.set).start()
    assert event.wait(10.0)
    assert not event.wait(0.0)


def test_auto_reset_event_set_twice_wakes_once():
    event = AutoResetEvent()
    event.set()
    event.set()
    assert event.wait(0.0)
    assert not event.wait(0.0)


def test_setting_a_timeout_on_a_reset_socket_does_not_raise():
    """macOS refuses it with EINVAL; the next exchange reports the loss."""
    reset = Mock(**{"setsockopt.side_effect": OSError(errno.EINVAL, "Invalid argument")})
    sockets.limit(reset, 1.0)
    reset.setsockopt.side_effect = OSError(errno.EBADF, "Bad file descriptor")
    with pytest.raises(OSError, match="Bad file"):
        sockets.limit(reset, 1.0)


def test_slightly_early_timeout_is_not_attributed_to_a_signal(monkeypatch):
    monkeypatch.setattr(sockets, "_CLOCK_SLACK", 100)
    assert not sockets.is_from_signal(TimeoutError(), time.monotonic() + 50)
    assert sockets.is_from_signal(TimeoutError(), time.monotonic() + 1000)
