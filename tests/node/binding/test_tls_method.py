"""When a member calls OpenSSL directly; tests/node/gate/test_tunnels.py runs both ways."""

from __future__ import annotations

import _ssl

import pytest

from dqlite_dbapi.tls import login_context
from dqlite_node.binding import tls_handoff
from dqlite_node.gate.self_signed import own_context
from dqlite_node.gate.tls import connected_pair
from tests.support.tunnels import CAN_CALL_DIRECTLY

pytestmark = [
    pytest.mark.versions,
    pytest.mark.skipif(not CAN_CALL_DIRECTLY, reason="this Python has no direct calls"),
]


def pair():
    return connected_pair(login_context(), own_context()[0])


@pytest.fixture
def choose(monkeypatch):
    monkeypatch.setattr(tls_handoff, "_method", "")
    monkeypatch.delenv(tls_handoff.SWITCH, raising=False)
    return lambda make_pair=pair: (
        tls_handoff.try_direct_calls(make_pair) or tls_handoff.tls_method()
    )


def test_tested_python_version_calls_openssl_directly(choose):
    assert choose() == tls_handoff.DIRECT


def test_untested_python_version_uses_the_fallback(choose, monkeypatch):
    monkeypatch.setattr(tls_handoff, "TESTED", ())
    assert "not tested with this Python" in choose()


def test_python_with_statically_linked_openssl_uses_the_fallback(choose, monkeypatch):
    monkeypatch.delattr(_ssl, "__file__")
    assert "does not export" in choose()


def test_failed_self_test_selects_the_fallback(choose):
    assert "failed their self-test" in choose(lambda: (pair()[0], pair()[1]))
