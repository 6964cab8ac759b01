"""The accounts that can log in at a member: the members' secrets, and the cluster's users."""

from __future__ import annotations

import hmac
import json
import math
import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dqlite_dbapi import Error
from dqlite_dbapi.passwords import COMMENT_HINT, MEMBER_USER, OPEN, Secrets
from dqlite_dbapi.protocol.login import ITERATIONS, derive
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.errors import NodeStartError
from dqlite_node.gate.rights import UNRESTRICTED, Identity

SALT_SIZE = 16  #: bytes
KEYS_SIZE = 64  #: bytes
MAX_USERS_AGE = 2.0  #: seconds for which users that the leader has confirmed count as current
_ROLES = {"reader": {"read_only": True}, "client": {}, "operator": {"operator": True}}

_log = get_logger("dqlite_node")


class Account(NamedTuple):
    """The SCRAM verifiers of a user. `keys`: StoredKey and ServerKey of each valid password.

    `identity` is None, and there are no keys, for a name that no user has.
    """

    identity: Identity | None
    salt: bytes
    keys: tuple[bytes, ...] = ()
    iterations: int = ITERATIONS


class UserTable(NamedTuple):
    """The content of the users' database, in plain values.

    `decoy`: a random text, from which all members make the same salt for an unknown name.
    `rows`: name, role, databases, salt, iterations, keys and previous keys of each user.
    """

    revision: int = 0
    decoy: str = ""
    rows: Sequence[Sequence[Any]] = ()


class Accounts:
    """The secrets and users of one member. Any thread may read; attributes are replaced whole."""

    def __init__(self, source: Secrets, address: str, *, has_certificate: bool = False) -> None:
        """Read the secrets. Raises NodeStartError if they cannot be used.

        There are no users until `set_users` is called.
        """
        self.secrets: tuple[str, ...] = ()  #: the member logs in with the first, and accepts all
        self.table = UserTable()
        self.on_change: Callable[[], object] = lambda: None  #: called when the users have changed

        self._source = source
        self._address = address
        self._has_certificate = has_certificate
        self._members = Account(UNRESTRICTED, os.urandom(SALT_SIZE))
        self._users: dict[str, Account] = {}
        self._confirmed = -math.inf
        self._problem = ""  # with the newest file
        self._ambiguous: dict[str, int] = {}  # comments that could be secrets

        try:
            self._read_secrets()
        except Error as error:
            raise NodeStartError(error.message, address=address, hint=error.hint) from None

    @property
    def is_open(self) -> bool:
        """Whether the member still accepts connections without TLS and without a login."""
        return OPEN in self.secrets

    @property
    def trouble(self) -> str:
        """What is wrong with the file of the secret, or ""."""
        if problem := self._problem:
            return f"it keeps its old secrets, and could not restart: {problem}"
        if any(each in self._ambiguous for each in self.secrets):
            return (
                f"a secret in use now looks like a comment in {self._source.path}, so a restart"
                f" would drop it: {COMMENT_HINT}"
            )
        return ""

    @property
    def is_current(self) -> bool:
        """Whether the leader has confirmed the users a moment ago."""
        return time.monotonic() < self._confirmed + MAX_USERS_AGE

    @property
    def knows_users(self) -> bool:
        """Whether the member has ever had its cluster's users, from a leader or from its disk."""
        return self._confirmed > -math.inf or self.table != UserTable()

    def refresh(self) -> None:
        """Read the secrets again; if they cannot be used, log that and keep the old ones."""
        before = self.secrets
        try:
            self._read_secrets()
        except Error as error:
            if error.message != self._problem:
                _log.error("member %s keeps its old secrets: %s", self._address, error.message)
            self._problem = error.message
            return

        self._problem = ""
        if self.secrets != before:
            state = "is open to everybody" if self.is_open else "is secured"
            _log.info("member %s has reloaded its secret, and %s", self._address, state)

    def set_users(self, table: UserTable) -> None:
        """Replace the users. Rows that cannot be read, as of a later release, admit nobody."""
        self._users = dict(_accounts(table.rows))
        self.on_change()
        self.table = table  # last: a client that sees the revision relies on its effect

    def confirm(self) -> None:
        """Note that the leader has the same users now."""
        self._confirmed = time.monotonic()

    def find(self, name: str) -> Account:
        """Return the account of a name; that of an unknown one looks the same from outside."""
        decoy = hmac.digest(self.table.decoy.encode(), name.encode(), "sha256")[:SALT_SIZE]
        return self._account(name) or Account(None, decoy)

    def why_revoked(self, name: str, identity: Identity, keys: bytes) -> str:
        """Return why a peer that has logged in with `keys` could not do so again, or ""."""
        account = self._account(name)
        if account is None:
            return f"user {name} was removed"
        if keys not in account.keys:
            what = "its secret" if name == MEMBER_USER else f"its password of user {name}"
            return f"{what} is no longer valid"

        is_covered = account.identity is not None and account.identity.covers(identity)
        return "" if is_covered else f"the rights of user {name} have changed"

    def why_secret_revoked(self, secret: str) -> str:
        """Return why a connection that relies on this secret, or on OPEN, has to end, or ""."""
        if secret in self.secrets:
            return ""
        return "the member is no longer open" if secret == OPEN else "its secret is no longer valid"

    def _account(self, name: str) -> Account | None:
        return self._members if name == MEMBER_USER else self._users.get(name)

    def _read_secrets(self) -> None:
        secrets, ambiguous = self._source.parse(self.secrets)
        for word in ambiguous.keys() - {*self._ambiguous, *secrets}:
            text = "member %s ignores a comment in line %d of its secret; %s"
            _log.warning(text, self._address, ambiguous[word], COMMENT_HINT)
        self._ambiguous = ambiguous

        if secrets == self.secrets:
            return
        if OPEN in secrets and self._has_certificate:
            raise NodeStartError(
                f"the secret has the line {OPEN}, which would let clients in without a certificate",
                hint="remove that line: members with certificates can be given a secret directly",
            )

        keys = tuple(derive(each, self._members.salt) for each in set(secrets) - {OPEN})
        # One statement, so that other threads never see secrets and keys that do not match.
        self._members, self.secrets = self._members._replace(keys=keys), secrets


def _accounts(rows: Iterable[Sequence[Any]]) -> Iterable[tuple[str, Account]]:
    for row in rows:
        with suppress(KeyError, TypeError, ValueError):
            name, role, databases, salt, iterations, *passwords = row
            names = json.loads(databases)
            keys = tuple(bytes.fromhex(each) for each in passwords if each)
            if isinstance(names, list) and all(len(each) == KEYS_SIZE for each in keys):
                identity = Identity.of_user(name, databases=names or None, **_ROLES[role])
                yield name, Account(identity, bytes.fromhex(salt), keys, int(iterations))
