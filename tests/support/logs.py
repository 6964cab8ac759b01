"""Makes up logs with large transactions, and knows what their databases have at each entry."""

from __future__ import annotations

import random
import struct
from pathlib import Path

from dqlite_dbapi.wire.log import CHANGE, COMMAND, PAGE, Segment, checksum

BARRIER = 2


def page(number: int, size: int, seed: int) -> bytes:
    """Return a page that differs by its seed; the first one has the size of the database."""
    content = struct.pack("<II", number, seed) * (PAGE // 8)
    if number > 1:
        return content
    return b"SQLite".ljust(28, b"\0") + size.to_bytes(4, "big") + content[32:]


def command(
    name: str, pages: dict[int, bytes], place: int = 0, *, commits: bool = True, at: int = 1
) -> bytes:
    """Return the content of an entry."""
    text = name.encode().ljust(len(name) // 8 * 8 + 8, b"\0")
    head = struct.pack(f"<Q4x?3xIHH{len(pages)}Q", at, commits, len(pages), PAGE, place, *pages)
    return b"".join([b"\1\2".ljust(8, b"\0"), text, head, *pages.values()])


def write_segment(directory: Path, first: int, entries: list[tuple[int, int, bytes]]) -> Segment:
    """Write a closed segment; each entry is its term, its kind and its content."""
    header = struct.pack("<Q", len(entries))
    header += b"".join(struct.pack("<QB3xI", term, kind, len(data)) for term, kind, data in entries)
    data = b"".join(each[2] for each in entries)
    last = first + len(entries) - 1
    segment = Segment(first, last, Segment.name_of(first, last))
    before = struct.pack("<QII", 1, checksum(header), checksum(data))
    (directory / segment.name).write_bytes(before + header + data)
    return segment


class MadeLog:
    """A log. `states` has the databases at each entry that is outside of large transactions."""

    def __init__(self) -> None:
        self.term = 1
        self.entries: list[tuple[int, int, bytes]] = []
        self.states: dict[int, dict[str, tuple[bytes, ...]]] = {0: {}}
        self.databases: dict[str, tuple[bytes, ...]] = {}
        self.open = ""  #: the database of the incomplete transaction
        self._left: list[dict[int, bytes]] = []
        self._place = 0
        self._after: tuple[bytes, ...] = ()
        self._add(CHANGE, bytes(8))

    def _add(self, kind: int, content: bytes) -> None:
        self.entries.append((self.term, kind, content))
        if not self.open:
            self.states[len(self.entries)] = dict(self.databases)

    def _change(self, name: str, size: int, step: int) -> tuple[dict[int, bytes], tuple]:
        old = self.databases.get(name, ())
        numbers = sorted({1, *range(1, size + 1, step), *range(len(old) + 1, size + 1)})
        pages = {each: page(each, size, len(self.entries)) for each in numbers}
        return pages, tuple(pages.get(each) or old[each - 1] for each in range(1, size + 1))

    def write(self, name: str, size: int, step: int = 2) -> None:
        """Add an ordinary transaction, which leaves `size` pages and changes each `step`th."""
        pages, self.databases[name] = self._change(name, size, step)
        self._add_ordinary(name, pages)

    def remove(self, name: str) -> None:
        """Remove a database."""
        self.databases.pop(name, None)
        self._add_ordinary(name, {1: page(1, 0, 0)})

    def abandon(self) -> None:
        """End the incomplete transaction as its leader does."""
        self._add_ordinary(self.open, {})

    def _add_ordinary(self, name: str, pages: dict[int, bytes]) -> None:
        self.open = "" if self.open == name else self.open
        self._add(COMMAND, command(name, pages))

    def elect(self) -> None:
        """Begin a new term."""
        self.term += 1
        self.open = ""
        self._add(BARRIER, bytes(8))

    def begin(self, name: str, size: int, step: int = 1, part: int = 2) -> None:
        """Add the first part of a large transaction, with `part` pages; it needs a second one."""
        pages, self._after = self._change(name, size, step)
        items = list(pages.items())
        self._left = [dict(items[at : at + part]) for at in range(0, len(items), part)]
        self.open = name
        self._place = 0
        self.go_on()

    def go_on(self, count: int = 1) -> None:
        """Add so many parts, or all that are left."""
        for _ in range(min(count, len(self._left))):
            name = self.open
            pages = self._left.pop(0)
            self._place += 1
            if not self._left:
                self.databases[name] = self._after
                self.open = ""
            self._add(COMMAND, command(name, pages, self._place, commits=not self._left))

    def save(self, directory: Path, each: int) -> list[Segment]:
        """Write closed segments of so many entries."""
        directory.mkdir(exist_ok=True)
        starts = range(0, len(self.entries), each)
        return [write_segment(directory, at + 1, self.entries[at : at + each]) for at in starts]


def random_log(seed: int, count: int = 80) -> MadeLog:
    """Return a log of three databases in which all happens that can."""
    chance = random.Random(seed)
    log = MadeLog()
    while len(log.entries) < count:
        name = chance.choice("abc")
        kind = chance.randrange(20)
        if log.open and kind < 12:
            log.go_on(chance.randrange(1, 4))
        elif log.open and kind == 12:
            log.abandon()
        elif kind == 13:
            log.elect()
        elif kind == 14:
            log.remove(name)
        elif kind < 6 or kind == 15:
            log.begin(name, chance.randrange(5, 14), chance.randrange(1, 3))
        else:
            log.write(name, chance.randrange(1, 9))
    log.elect()
    return log
