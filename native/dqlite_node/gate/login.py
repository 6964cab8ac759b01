"""The member's half of a login (`dqlite_dbapi.protocol.login`), without input or output."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dqlite_dbapi.protocol.login import MECHANISM, binding
from dqlite_node.gate.accounts import KEYS_SIZE, Account

_HALF = KEYS_SIZE // 2
_NONCE_SIZE = 18
_PASSWORDS = 2  #: that a user can have; each proof is checked this often, so time tells nothing


class Login:
    """One attempt: send `challenge`, then call `check` with the answer."""

    name: str  #: as the client has given it
    account: Account

    def __init__(self, first: str, certificate: bytes, find: Callable[[str], Account]) -> None:
        """Read the client's `first` message. Raises ValueError if it is malformed.

        `certificate`: the one that the member has shown, in DER form. `find` looks a name up.
        """
        from scramp import ScramException, ScramMechanism

        self._first = first
        self._binding = binding(certificate)
        self._mechanism = ScramMechanism(MECHANISM)
        self._nonce = os.urandom(_NONCE_SIZE).hex()
        self._malformed = (ScramException, ValueError, LookupError, TypeError)

        def look_up(name: object) -> tuple[bytes, bytes, bytes, int]:
            self.name = str(name)
            self.account = find(self.name)
            return self._auth_info(bytes(KEYS_SIZE))

        try:
            self.challenge: str = self._server(look_up).get_server_first()
        except self._malformed:
            needed = f"{MECHANISM} with the channel binding {self._binding[0]}"
            raise ValueError(f"the login is malformed: it must use {needed}") from None

    def check(self, proof: str) -> tuple[str, bytes] | None:
        """Return the member's own proof and the keys that fit, or None if no password does."""
        result = None
        valid = self.account.keys
        decoys = [os.urandom(KEYS_SIZE) for _ in range(_PASSWORDS - len(valid))]
        for keys in (*valid, *decoys):
            # A server of scramp knows one password, so each gets one with the same challenge.
            with suppress(*self._malformed):
                server = self._server(lambda _, keys=keys: self._auth_info(keys))
                server.get_server_first()
                server.set_client_final(proof)
                result = server.get_server_final(), keys
        return result

    def _auth_info(self, keys: bytes) -> tuple[bytes, bytes, bytes, int]:
        return self.account.salt, keys[:_HALF], keys[_HALF:], self.account.iterations

    def _server(self, look_up: Callable[..., tuple[bytes, bytes, bytes, int]]) -> Any:
        server = self._mechanism.make_server(look_up, self._binding, s_nonce=self._nonce)
        server.set_client_first(self._first)
        return server
