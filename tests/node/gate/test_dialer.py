"""The dialer replaces both connections to a peer when the secret changes."""

from __future__ import annotations

import logging
import os
import secrets
import socket
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dqlite_node.gate import dialer
from tests.support.waiting import wait_until

PEER = "peer:9001"
RENEWED = f"now uses the new secret with {PEER}"


class Handed:
    """Stands for a connection that the C code has got."""

    def __init__(self, _raw, secret, *_others):
        self.secret, self.stub_address = secret, f"\0dqlite-test-{secrets.token_hex(8)}"
        self.is_retired = self.is_closed = False

    def retire(self):
        self.is_retired = True

    def has_ended(self):
        return self.is_closed


class Dialer(dialer.TLSDialer):
    """Logs in without a peer, whenever `logins` allows it."""

    def __init__(self):
        self.accounts, self.handed = SimpleNamespace(secrets=("old",)), []
        self.logins = threading.Semaphore(2)
        super().__init__(self.accounts, 60, None, self._take, (1, "own:9001"), 60)

    def _take(self, connection, *_others):
        self.handed.append(connection)
        return True

    def _greet(self, _address, _member_id):
        assert self.logins.acquire(timeout=30)
        secret = self.accounts.secrets[0]
        return dialer._Connection(socket.socket(), secret, lambda: "", secret)

    def dial(self):
        os.close(self(PEER, 2))
        return self.handed[-1]

    def redial(self, connection):
        connection.is_closed = True
        self.renew()
        return self.dial()


@pytest.fixture
def both(monkeypatch, caplog):
    """A dialer with two connections to one peer, whose replacements have yet to log in."""
    caplog.set_level(logging.INFO, "dqlite_node")
    monkeypatch.setattr(dialer, "NativeConnection", Handed)
    with closing(Dialer()) as made:
        made.dial()
        made.dial()
        made.accounts.secrets = ("new", "old")
        made.renew()
        yield made


def test_both_connections_are_replaced_before_the_old_secret_is_removed(both):
    old = tuple(both.handed)
    both.logins.release(2)
    wait_until(lambda: all(each.is_retired for each in old))
    both.accounts.secrets = ("new",)
    assert [both.redial(each).secret for each in old] == ["new", "new"]


def test_new_secret_is_reported_only_when_no_connection_needs_the_old_one(both, caplog):
    both.logins.release()
    wait_until(lambda: any(each.is_retired for each in both.handed))
    both.redial(next(each for each in both.handed if each.is_retired))
    assert RENEWED not in caplog.text
    both.logins.release()
    wait_until(lambda: RENEWED in caplog.text)
