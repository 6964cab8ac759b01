"""The table of users: how operators read and change it, and check that members have the change.

Each member's gate keeps a copy of the table, and reads it again when `revision` has changed.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from dqlite_dbapi.errors import (
    AuthenticationError,
    Error,
    IntegrityError,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    PermissionDenied,
)
from dqlite_dbapi.options import MEMBERS_DATABASE, USERS_DATABASE, check_database
from dqlite_dbapi.protocol import login, member_queries, profile
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import encode

ROLES = ("reader", "client", "operator")
MIN_PASSWORD = 16  #: characters; an impostor could guess passwords offline after one login
MAX_DATABASES = 500
_NAME = re.compile(r"(?!dqlite-)[a-z0-9_.-]{1,63}")
_POLL_INTERVAL = 0.05  # seconds
_ANSWER_TIMEOUT = 2.0  # seconds
_PLAIN = "it is a plain libdqlite member, whose clients can read and change the users: upgrade it"
_TABLES = (
    "CREATE TABLE IF NOT EXISTS user (name TEXT PRIMARY KEY, role TEXT NOT NULL,"
    " databases TEXT NOT NULL, salt TEXT NOT NULL, iterations INTEGER NOT NULL,"
    " keys TEXT NOT NULL, old_keys TEXT) STRICT",
    "CREATE TABLE IF NOT EXISTS revision (number INTEGER NOT NULL, decoy TEXT NOT NULL) STRICT",
)
#: From `decoy`, all members make the same salt for a name that does not exist.
_FIRST_REVISION = "INSERT INTO revision SELECT 0, ? WHERE NOT EXISTS (SELECT 1 FROM revision)"
#: At least the time in ms, so that a restored cluster does not use a number again.
_NEXT_REVISION = (
    "UPDATE revision SET number ="
    " max(number + 1, CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER))"
)
_SELECT = "SELECT name, role, databases, salt, iterations, keys, old_keys FROM user WHERE name = ?"
_REPLACE = (
    "REPLACE INTO user (name, role, databases, salt, iterations, keys, old_keys)"
    " VALUES (?, ?, ?, ?, ?, ?, ?)"
)


class User(NamedTuple):
    """A user who may log in.

    `role`: `reader`, `client` (reads and writes) or `operator`. `databases`: the only ones that the
    user may use; None for all. `is_rotating`: the previous password still works.
    """

    name: str
    role: str
    databases: tuple[str, ...] | None
    is_rotating: bool


class Row(NamedTuple):
    """A row of the table. `databases` is a list in JSON; salt and keys are hexadecimal."""

    name: str
    role: str
    databases: str
    salt: str
    iterations: int
    keys: str
    old_keys: str | None


#: Given a user's row or None, and whether this change may have been committed before, it returns
#: the new row, or None to remove the user.
Edit = Callable[[Row | None, bool], Row | None]


def new_password(password: str | None) -> str:
    """Return `password` if it is long enough, and for None a random one of 128 bits."""
    if password is None:
        return os.urandom(16).hex()
    if not isinstance(password, str) or len(login.normalized(password)) < MIN_PASSWORD:
        raise InterfaceError(
            f"a password needs {MIN_PASSWORD} characters or more",
            hint="leave it out to get a random one",
        )
    return password


def _check_role(role: str) -> str:
    if role not in ROLES:
        raise InterfaceError(f"role is {role!r}; it must be one of {', '.join(ROLES)}")
    return role


def _encode_databases(databases: Iterable[str], role: str | None) -> str:
    """Check the names of a user's databases, and return them as the table has them."""
    names = sorted(map(check_database, {databases} if isinstance(databases, str) else {*databases}))
    if role == "operator":
        raise InterfaceError(
            "an operator has access to all databases",
            hint="name no database, or choose another role",
        )
    if not 0 < len(names) <= MAX_DATABASES:
        raise InterfaceError(f"a user has 1 to {MAX_DATABASES} databases or all, not {len(names)}")
    for name in {MEMBERS_DATABASE, USERS_DATABASE}.intersection(names):
        raise InterfaceError(f"the database {name!r} belongs to the members")
    return json.dumps(names)


def _existing(name: str, row: Row | None) -> Row:
    if row is None:
        hint = "`dqlite-py user list` shows the users"
        raise OperationalError(
            f"there is no user {name!r}", code=member_queries.NOT_FOUND, hint=hint
        )
    return row


def addition(name: str, password: str, role: str, databases: Iterable[str] | None) -> Edit:
    """Return the change that adds a user."""
    if not _NAME.fullmatch(name):
        raise InterfaceError(
            f"{name[:80]!r} cannot be the name of a user",
            hint="use 1 to 63 of a-z, 0-9, '_', '.' and '-', and do not begin with dqlite-",
        )

    names = "[]" if databases is None else _encode_databases(databases, role)
    salt = os.urandom(16)
    keys = login.derive(password, salt, login.ITERATIONS).hex()
    new = Row(name, _check_role(role), names, salt.hex(), login.ITERATIONS, keys, None)

    def edit(row: Row | None, _: bool) -> Row:
        if row is not None and row.salt != new.salt:
            raise IntegrityError(f"the user {name!r} exists already")
        return row or new

    return edit


def rotation(name: str, password: str, *, keep_old: bool) -> Edit:
    """Return the change that gives a user a new password. Both share the salt of the challenge."""

    def edit(stored: Row | None, _: bool) -> Row:
        row = _existing(name, stored)
        keys = login.derive(password, bytes.fromhex(row.salt), row.iterations).hex()
        if not keep_old:
            return row._replace(keys=keys, old_keys=None)
        if keys == row.keys:
            return row
        if row.old_keys is not None:
            raise OperationalError(
                f"the user {name!r} has two passwords already, and a third would revoke the first",
                hint="finish the last rotation first, or undo it",
            )
        return row._replace(keys=keys, old_keys=row.keys)

    return edit


def end_of_rotation(name: str, *, undo: bool) -> Edit:
    """Return the change that ends a user's previous password, or with `undo` the new one."""

    def edit(stored: Row | None, is_repeated: bool) -> Row:
        row = _existing(name, stored)
        if undo and row.old_keys is None and not is_repeated:
            raise OperationalError(f"the user {name!r} has no previous password any more")
        keys = row.old_keys if undo and row.old_keys else row.keys
        return row._replace(keys=keys, old_keys=None)

    return edit


def change_of_rights(
    name: str, role: str | None, databases: Iterable[str] | None, *, all_databases: bool
) -> Edit:
    """Return the change of a user's role, databases or both."""
    if databases is not None and all_databases:
        raise InterfaceError("name databases, or allow all of them, but not both")
    if role is None and databases is None and not all_databases:
        raise InterfaceError("there is nothing to change", hint="give a role or databases")
    if role is not None:
        _check_role(role)
    wanted = databases if databases is None or isinstance(databases, str) else list(databases)

    def edit(stored: Row | None, _: bool) -> Row:
        row = _existing(name, stored)
        row = row._replace(role=role or row.role)
        if wanted is not None:
            return row._replace(databases=_encode_databases(wanted, row.role))
        # An operator's list has no effect, but applies again with another role.
        return row._replace(databases="[]") if all_databases else row

    return edit


def removal(name: str, *, missing_ok: bool) -> Edit:
    """Return the change that removes a user."""

    def edit(row: Row | None, is_repeated: bool) -> None:
        if not (missing_ok or is_repeated):
            _existing(name, row)

    return edit


def _execute(session: Session, sql: str, *values: Any) -> Flow[None]:
    yield from session.call(encode(Request.EXEC_SQL, 0, sql, values))


def _select(session: Session, sql: str, *values: Any) -> Flow[list[Any]]:
    chunk = yield from session.query(encode(Request.QUERY_SQL, 0, sql, values))
    rows = list(chunk.rows)
    while chunk.more:
        chunk = yield from session.next_chunk()
        rows += chunk.rows
    return rows


def _open(session: Session) -> Flow[None]:
    busy_ms = max(1, min(int(session.timeout * 500), 2**31 - 1))
    yield from session.call(encode(Request.OPEN, USERS_DATABASE, busy_ms, ""), int(Response.DB))


def read(session: Session) -> Flow[list[User]]:
    """Return all users of the leader, ordered by name."""
    yield from _open(session)
    if not (yield from _select(session, "SELECT 1 FROM sqlite_schema WHERE name = 'user'")):
        return []

    sql = (
        "SELECT name, role, iif(role = 'operator', '[]', databases), old_keys NOT NULL"
        " FROM user ORDER BY name"
    )
    return [
        User(name, role, tuple(json.loads(databases)) or None, bool(is_rotating))
        for name, role, databases, is_rotating in (yield from _select(session, sql))
    ]


class Change:
    """One change of a user. `apply` may be repeated at the next leader, also after its COMMIT."""

    def __init__(self, name: str, edit: Edit) -> None:
        self._name = name
        self._edit = edit
        self.may_be_applied = False  #: whether a COMMIT was sent

    def apply(self, session: Session) -> Flow[int]:
        """Make the change at the leader, and return the table's new revision."""
        has_secret = (yield from profile.read(session)).users_revision is not None
        yield from _open(session)
        for sql in ("BEGIN IMMEDIATE", *_TABLES):
            yield from _execute(session, sql)

        stored = [Row(*each) for each in (yield from _select(session, _SELECT, self._name))]
        row = self._edit(stored[0] if stored else None, self.may_be_applied)
        if row is None:
            yield from _execute(session, "DELETE FROM user WHERE name = ?", self._name)
        elif stored or has_secret:
            yield from _execute(session, _REPLACE, *row)
        else:
            raise NotSupportedError(
                "the leader has no secret, so it would not ask for this user's password",
                address=session.address,
                hint="start all members with --secret-file first",
            )

        yield from _execute(session, _FIRST_REVISION, os.urandom(32).hex())
        yield from _execute(session, _NEXT_REVISION)
        ((revision,),) = yield from _select(session, "SELECT number FROM revision")
        self.may_be_applied = True
        yield from _execute(session, "COMMIT")
        return int(revision)


def await_revision(
    greet: Callable[[float], Flow[Session]],
    revision: int,
    deadline: float,
    clock: Callable[[], float],
    *,
    is_own: bool,
) -> Flow[str]:
    """Wait until a member enforces this revision of the users; return "", or why it does not.

    `greet` connects to that member, within the given seconds.
    `is_own`: the operator has changed their own user, so a refusal shows that the member knows.
    """
    session: Session | None = None
    has_failed = False
    while True:
        try:
            session = session or (yield from greet(_ANSWER_TIMEOUT))
            report = yield from profile.read(session)
        except (AuthenticationError, PermissionDenied) as error:
            return "" if is_own else error.message
        except Error as error:
            # The change may have ended this very connection, also in the middle of its greeting.
            if has_failed:
                return error.message
            session = None
            has_failed = True
            continue

        if report.users_revision is None:
            return "it has no secret" if report.access else _PLAIN
        if report.users_revision >= revision:
            return ""
        if clock() >= deadline:
            return "it has lost contact with the leader"
        yield Sleep(_POLL_INTERVAL)
