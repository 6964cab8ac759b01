"""The response to a statement: buffered rows, or the number of changed rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from dqlite_dbapi.errors import Error
from dqlite_dbapi.wire.responses import Result
from dqlite_dbapi.wire.rows import Row

R = TypeVar("R", default=tuple[Any, ...])  # with the default, `Connection` alone is a whole type

Parameters = Sequence[Any] | Mapping[str, Any]
Convert = Callable[[Row], Any]


class RowBuffer:
    """The received rows of one result. `more` is True while the server has more to send.

    `rows` begins with `index` rows that the program has fetched already; they are removed later.
    `fetched` counts all rows that were fetched.
    """

    __slots__ = ("__weakref__", "error", "fetched", "head", "index", "more", "names", "rows")

    def __init__(
        self, names: tuple[str, ...], rows: list[Row], more: bool, head: bytes = b""
    ) -> None:
        self.names = names
        self.rows = rows
        self.more = more
        self.head = head  # type codes of the first row, as received
        self.index = 0
        self.fetched = 0
        self.error: Error | None = None  # raised after the last row that has arrived

    @property
    def needs_chunk(self) -> bool:
        """True if all rows that have arrived were fetched, and more are to come."""
        return self.more and self.index >= len(self.rows)

    @property
    def has_row(self) -> bool:
        """True if there is a row to fetch; without one, raises the error that ended the result."""
        if self.index < len(self.rows):
            return True
        self.require_complete()
        return False

    def extend(self, rows: list[Row]) -> None:
        """Append the rows of the next chunk.

        Another thread may fetch meanwhile, so the rows before them stay where they are.
        """
        if self.rows:
            self.rows += rows
        else:
            self.rows = rows

    def drop_fetched(self) -> None:
        """Remove the rows that were fetched. Only the cursor that fetches them may do that."""
        if self.index:
            del self.rows[: self.index]
            self.index = 0

    def take(self, count: int) -> list[Row]:
        """Fetch up to `count` of the rows that have arrived.

        If an error cut the result short, it is raised when all rows before it were fetched.
        """
        taken = self.rows[self.index : self.index + count]
        self.index += len(taken)
        self.fetched += len(taken)
        if not taken and count:
            self.require_complete()
        return taken

    def take_all(self) -> list[Row]:
        """Fetch all rows that have arrived. Raises the error that cut the result short, if any."""
        if self.error is not None:
            self.require_complete()
        if self.index:
            self.drop_fetched()
        taken, self.rows = self.rows, []
        self.fetched += len(taken)
        return taken

    def move(self, count: int) -> bool:
        """Skip `count` rows, or go back. Returns False if that row is not in the buffer."""
        target = self.index + count
        if not 0 <= target <= len(self.rows):
            return False
        self.index = target
        self.fetched += count
        return True

    def require_complete(self) -> None:
        """Raise the error that cut the result short, if there is one, once."""
        error, self.error = self.error, None
        if error is not None:
            raise error


#: The response to a statement: rows, or the changes of a write. None if nothing had to be sent.
Reply = RowBuffer | Result | None
