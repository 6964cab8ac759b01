"""Finds the padding and the unused fields in responses, Raft's messages and the log."""

from __future__ import annotations

from dqlite_dbapi.wire.constants import Response, ValueType
from dqlite_dbapi.wire.log import CHANGE, VERSION_SIZE, batches_end
from dqlite_dbapi.wire.message_layout import RESPONSES
from tests.support.raft import APPEND_DELTA, APPEND_ENTRIES

WORD = 8


class Reader:
    """Walks through `data`. `faults` names the places that should be zeros, and are not."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.offset = 0
        self.faults: set[str] = set()

    @property
    def left(self) -> int:
        """Number of unread bytes."""
        return len(self.data) - self.offset

    def response(self, kind: int) -> None:
        """Read the body of a response, without the numbers that some requests add."""
        if kind == Response.ROWS:
            self._rows()
        elif kind == Response.FAILURE:
            self._fields("u64", "text")
        elif kind == Response.SERVERS:
            self._fields(*("u64", "text", "u64") * self._number())
        elif kind == Response.FILES:
            self._fields(*("text", "blob") * self._number())
        else:
            for name, form in RESPONSES[Response(kind)]:
                if name == "unused":
                    self._zeros(int(form[1:]) // 8, "an unused field")
                else:
                    self._fields(form)

    def raft_stream(self) -> set[int]:
        """Read all that a member has sent to another one; return the types of the messages."""
        self._fields("u64", "u64", "u64", "text")  # the version, and the request CONNECT
        kinds = set()
        try:
            while True:
                kind = self._number()
                size = self._number()
                kinds.add(kind)
                if kind in (APPEND_ENTRIES, APPEND_DELTA):
                    self._take(4 * WORD)
                    self._batch(gap=WORD)
                else:
                    self._take(size)
        except EOFError:  # a member may stop within a message
            return kinds

    def segment(self) -> None:
        """Read a file of the log."""
        end = batches_end(self.data)
        self._take(VERSION_SIZE)
        while self.offset < end:
            self._take(WORD)  # checksums
            self._batch(gap=0)
        self._zeros(self.left, "the end of a segment")

    def _take(self, size: int) -> bytes:
        if size > self.left:
            raise EOFError
        self.offset += size
        return self.data[self.offset - size : self.offset]

    def _number(self, size: int = WORD) -> int:
        return int.from_bytes(self._take(size), "little")

    def _text(self) -> None:
        while self._number(1):
            pass

    def _zeros(self, size: int, place: str) -> None:
        if self._take(size) != bytes(size):
            self.faults.add(place)

    def _padding(self, behind: str) -> None:
        self._zeros(-self.offset % WORD, f"the padding of a {behind}")

    def _fields(self, *forms: str) -> None:
        for form in forms:
            if form == "text":
                self._text()
                self._padding(form)
            elif form == "blob":
                self._take(self._number())
                self._padding(form)
            else:
                self._take(int(form[1:]) // 8)

    def _rows(self) -> None:
        forms = {ValueType.TEXT: "text", ValueType.ISO8601: "text", ValueType.BLOB: "blob"}
        columns = self._number()
        self._fields(*["text"] * columns)
        while self.left > WORD:
            codes = self._number((columns + 15) // 16 * WORD)
            for _ in range(columns):
                codes, code = divmod(codes, 16)
                if code == ValueType.NULL:
                    self._zeros(WORD, "a NULL")
                else:
                    self._fields(forms.get(ValueType(code), "u64"))
            if codes:
                self.faults.add("the header of a row")

    def _batch(self, gap: int) -> None:
        """`gap`: bytes between the headers and the contents of the entries."""
        entries = []
        for _ in range(self._number()):
            _term = self._number()
            kind = self._number(1)
            self._zeros(3, "the header of an entry")
            entries.append((kind, self._number(4)))
        self._take(gap)
        for kind, size in entries:
            if kind == CHANGE:
                self._members()
            else:
                self._take(size)

    def _members(self) -> None:
        self._take(1)  # the format
        for _ in range(self._number()):
            self._take(WORD)
            self._text()
            self._take(1)  # the role
        self._padding("list of members")
