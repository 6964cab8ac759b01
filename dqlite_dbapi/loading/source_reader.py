"""Reads a `Source` in batches, and hashes all that it reads.

The hash shows whether a resumed load reads the same source as the interrupted one. It does not
depend on where batches end, and must stay the same in all releases.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain, groupby, islice
from typing import Any

from dqlite_dbapi.loading.resumable import YIELD_EVERY, LoadState
from dqlite_dbapi.loading.sqlite_source import (
    Operation,
    RawText,
    Source,
    Table,
    literal,
    with_raw_text,
)
from dqlite_dbapi.protocol.effects import Flow, Sleep

Row = tuple[Any, ...]
#: A statement, and the rows to run it for; None: it has no parameters.
Step = tuple[str, list[Row] | None]
#: Items of the first batches, so that a load shows progress at once.
_FIRST_ITEMS = 1000
_PAGE = 4096  #: the bytes that a statement counts as


class SourceReader:
    """A `batches.Reader` whose items are statements and rows."""

    def __init__(self, source: Source, *, indexes_first: bool) -> None:
        """`indexes_first`: create the indexes before the rows, which is much slower."""
        self._source = source
        self.indexes_first = indexes_first
        self.rewind()

    def rewind(self) -> None:
        """Start again with the first item."""
        #: The number of rows that were read of each table.
        self.counts = {table.name: 0 for table in self._source.tables}
        self.size = 0
        self.ends_with_index = False  #: whether the last item builds an index
        self._sizes = dict.fromkeys(self.counts, 0)
        self._position = 0
        self._hash = blake2b(digest_size=16)
        self._last_sql = ""
        self._operations = self._source.operations(indexes_first=self.indexes_first)
        self._rows: Iterator[Row] | None = None  # of the current table
        self._ahead: list[Row] = []  # a row that the last batch had no room for
        self._current = next(self._operations, None)

    @property
    def state(self) -> LoadState:
        """The progress after all items that were read so far."""
        return LoadState(self._position, self._hash.hexdigest() if self._position else "")

    @property
    def is_keyed(self) -> bool:
        """Whether the next item is a row for a table that has indexes already."""
        table = self._current
        if not (isinstance(table, Table) and self._ahead):
            return False
        return table.is_keyed or self.indexes_first

    def take(self, count: int, size: int) -> Flow[list[Step]]:
        """Return up to `count` items with up to `size` bytes, or one larger item; [] at the end."""
        steps: list[Step] = []
        end = self._position + min(count, max(_FIRST_ITEMS, self._position))
        limit = self.size + size

        while (current := self._current) is not None and self._position < end:
            if isinstance(current, Operation):
                # An index counts as much as its table, so that a large one is a batch of its own.
                weight = _PAGE + self._sizes.get(current.indexed or "", 0)
                if steps and self.size + weight > limit:
                    break
                steps.append((current.sql, None))
                self._record(current.sql, 1, weight)
                self.ends_with_index = current.indexed is not None
            else:
                wanted = min(end - self._position, YIELD_EVERY)
                rows = self._read(current, wanted, limit - self.size, needs_one=not steps)
                self._add_steps(steps, current, rows)
                yield Sleep(0)  # lets other tasks run
                if self._ahead and len(rows) < wanted:
                    break
                if self._ahead:
                    continue
            self._current, self._rows = next(self._operations, None), None
        return steps

    def _read(self, table: Table, count: int, room: int, *, needs_one: bool) -> list[Row]:
        """Return the next rows of a table. `_ahead` is empty afterwards if they are its last."""
        self._rows = self._rows or self._source.rows_of(table)
        rows: list[Row] = []
        data: list[bytes] = []
        size = 0
        ahead, self._ahead = self._ahead, []
        for row in islice(chain(ahead, self._rows), count):
            dumped = marshal.dumps(row, 2)
            size += len(dumped)
            if size > room and (rows or not needs_one):
                self._ahead = [row]
                break
            rows.append(row)
            data.append(dumped)
        else:
            self._ahead = list(islice(self._rows, 1))
        if not rows:
            return rows

        if (converted := with_raw_text(rows)) is not rows:
            self._source.has_raw_text = True
            data = [marshal.dumps(row, 2) for row in converted]
        joined = b"".join(data)
        self._record(table.insert, len(rows), len(joined))
        self._hash.update(joined)
        self.counts[table.name] += len(rows)
        self._sizes[table.name] += len(joined)
        self.ends_with_index = False
        return converted

    def _record(self, sql: str, count: int, size: int) -> None:
        self._position += count
        self.size += size
        if sql != self._last_sql:
            self._last_sql = sql
            self._hash.update(sql.encode("utf-8", "surrogatepass"))

    def _add_steps(self, steps: list[Step], table: Table, rows: list[Row]) -> None:
        """Consecutive rows share one step, except those with text that only SQL can express."""
        insert = table.insert_of("?" * len(table.columns))
        runs = groupby(rows, _has_raw_text) if self._source.has_raw_text else [(False, rows)]
        for is_raw, run in runs if rows else ():
            if is_raw:
                steps += ((table.insert_of(map(literal, row)), None) for row in run)
            elif steps and steps[-1][0] == insert and (earlier := steps[-1][1]):
                earlier += run
            else:
                steps.append((insert, list(run)))


def _has_raw_text(row: Row) -> bool:
    return RawText in map(type, row)
