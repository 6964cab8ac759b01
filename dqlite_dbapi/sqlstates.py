"""The SQLSTATE codes by which PostgreSQL's programs tell errors apart."""

from __future__ import annotations

from collections.abc import Sequence

#: By SQLite's extended code.
_BY_CODE = {
    8: "25006", 11: "XX001", 13: "53100", 18: "54000", 275: "23514", 787: "23503", 1299: "23502",
    1555: "23505", 1811: "P0001", 2067: "23505", 2579: "23505", 3091: "42804", 4110: "53300",
}  # fmt: skip
#: By a part of the message, where SQLite has one code for several things.
_BY_MESSAGE = {
    1: {
        "no such table": "42P01", "no such view": "42P01", "no such column": "42703",
        "has no column named": "42703", "no such function": "42883", "no such index": "42704",
        "no such savepoint": "3B001", "already exists": "42P07", "duplicate column name": "42701",
        "ambiguous column name": "42702", "syntax error": "42601", "integer overflow": "22003",
    },
    1811: {"FOREIGN KEY constraint failed": "23503"},  # by RESTRICT
}  # fmt: skip
_BY_CLASS = {
    "BusySnapshot": "40001", "Deadlock": "40P01", "Busy": "55P03", "LockTimeout": "55P03",
    "Interrupted": "57014", "CommitUnknown": "08007", "ConnectionLost": "08006",
    "NoLeader": "08001", "AuthenticationError": "28P01", "PermissionDenied": "42501",
    "DataError": "22000", "IntegrityError": "23000", "NotSupportedError": "0A000",
}  # fmt: skip


def sqlstate_of(classes: Sequence[str], code: int | None, message: str) -> str | None:
    """Return the code for an error; `classes` has the name of its class, and then of the bases."""
    by_message = (
        state for part, state in _BY_MESSAGE.get(code or 0, {}).items() if part in message
    )
    by_class = (_BY_CLASS[name] for name in classes if name in _BY_CLASS)
    return next(by_message, None) or _BY_CODE.get(code or 0) or next(by_class, None)
