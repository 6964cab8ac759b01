"""The error for a commit that cannot be undone safely."""

from __future__ import annotations

from dqlite_dbapi import OperationalError

_BY_HAND = "read the old rows with `dqlite-py restore --at TIME --sql`, and repair them with SQL"


class Refused(OperationalError):
    """The undo has changed nothing. The hint says what to do instead."""

    def __init__(
        self,
        reason: str,
        hint: str = _BY_HAND,
        *,
        code: int | None = None,
        address: str | None = None,
    ) -> None:
        super().__init__(f"nothing was undone: {reason}", code=code, address=address, hint=hint)
        self.reason = reason
