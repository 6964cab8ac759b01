"""The fuzzers' target for the login at a member: no bytes get in without the password."""

from __future__ import annotations

from contextlib import suppress
from functools import cache

from dqlite_dbapi.errors import AuthenticationError
from dqlite_dbapi.passwords import MEMBER_USER, Secrets
from dqlite_dbapi.protocol.login import ITERATIONS, derive, log_in, pack, unpack
from dqlite_node.gate.accounts import Accounts, UserTable
from dqlite_node.gate.login import Login
from tests.support.logins import OLD

CERTIFICATE = b"what the member has shown"
_LOGINS = (("shop", "its password"), (MEMBER_USER, OLD), ("shop", "wrong"), ("nobody", "wrong"))
_MESSAGES = 4


@cache
def _accounts() -> Accounts:
    accounts, salt = Accounts(Secrets(OLD), "h:1"), bytes(16)
    keys = derive(_LOGINS[0][1], salt).hex()
    accounts.set_users(
        UserTable(1, "", [("shop", "client", "[]", salt.hex(), ITERATIONS, keys, None)])
    )
    return accounts


def spoil_login(data: bytes) -> None:
    """Both halves of a login, with one of the four messages changed on its way.

    The first bytes choose the login, the message, and the place and length of the change.
    """
    with suppress(ValueError):
        unpack(data)
    if len(data) < 4:
        return
    (user, password), spoiled = _LOGINS[data[0] % len(_LOGINS)], data[1] % _MESSAGES
    changed: list[int] = []

    def carry(number: int, text: str) -> str:
        if number != spoiled:
            return text
        patch = data[4:].decode(errors="ignore").replace("\0", "")
        new = text[: data[2]] + patch + text[data[2] + data[3] :]
        changed.extend([number] * (new != text))
        return new

    client = log_in(user, password, CERTIFICATE, "h:1", lambda: True)
    try:
        login = Login(carry(0, unpack(next(client)) or ""), CERTIFICATE, _accounts().find)
    except ValueError:
        assert changed
        return
    is_admitted = is_believed = False
    try:
        proof = unpack(client.send(pack(carry(1, login.challenge)))) or ""
        found = login.check(carry(2, proof))
        is_admitted = found is not None
        client.send(pack(carry(3, found[0] if found else "v=")))
    except AuthenticationError:
        pass
    except StopIteration:
        is_believed = True
    is_right = password != "wrong"
    assert is_admitted or not is_believed
    assert not is_admitted or (is_right and login.name == user)
    assert changed or is_believed == is_right
