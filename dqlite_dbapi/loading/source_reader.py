"""Reads a `Source` in batches of statements and rows."""

from __future__ import annotations

import marshal
from collections.abc import Iterator
from itertools import groupby, islice
from typing import Any

from dqlite_dbapi.loading.resumable import YIELD_EVERY, LoadState
from dqlite_dbapi.loading.sqlite_source import RawText, Source, Table, literal, with_raw_text
from dqlite_dbapi.protocol.effects import Flow, Sleep

Row = tuple[Any, ...]
#: A statement, and the rows to run it for; None: it has no parameters.
Step = tuple[str, list[Row] | None]
_PAGE = 4096  #: the bytes that a statement counts as


class SourceReader:
    """A `batches.Reader` whose items are statements and rows."""

    is_keyed = True  # it is split into transactions only with the indexes first

    def __init__(self, source: Source, *, indexes_first: bool, run: str = "") -> None:
        """`run` tells this load's progress from that of others.

        It takes the place of a hash: the source is read in one transaction, and cannot change.
        """
        self._source = source
        self._indexes_first = indexes_first
        self._run = run
        self.rewind()

    def rewind(self) -> None:
        """Start again with the first item."""
        self.rows = self.size = self._position = 0
        self._operations = self._source.operations(indexes_first=self._indexes_first)
        self._table: tuple[Table, Iterator[Row]] | None = None  # with the rows that are left

    @property
    def state(self) -> LoadState:
        """The progress after all items that were read so far."""
        return LoadState(self._position, self._run)

    def take(self, count: int, size: int) -> Flow[list[Step]]:
        """Return up to `count` items, the last of which may pass `size` bytes; [] at the end."""
        steps: list[Step] = []
        end, limit = self._position + count, self.size + max(size, 1)
        while self._position < end and self.size < limit:
            if self._table is not None:
                table, left = self._table
                if rows := self._read(left, min(end - self._position, YIELD_EVERY), limit):
                    self._add_steps(steps, table, rows)
                else:
                    self._table = None
                yield Sleep(0)  # lets other tasks run
            elif (operation := next(self._operations, None)) is None:
                break
            elif isinstance(operation, Table):
                self._table = operation, self._source.rows_of(operation)
            else:
                steps.append((operation, None))
                self._position += 1
                self.size += _PAGE
        return steps

    def _read(self, left: Iterator[Row], count: int, limit: int) -> list[Row]:
        rows = []
        for row in islice(left, count):
            rows.append(row)
            self.size += len(marshal.dumps(row, 2))
            if self.size >= limit:
                break
        self.rows += len(rows)
        self._position += len(rows)
        return rows

    def _add_steps(self, steps: list[Step], table: Table, rows: list[Row]) -> None:
        """Consecutive rows share one step, except those with text that only SQL can express."""
        insert = table.insert_of("?" * len(table.columns))
        converted = with_raw_text(rows)
        has_raw_text = self._source.has_raw_text or converted is not rows
        for is_raw, run in groupby(converted, _has_raw_text) if has_raw_text else [(False, rows)]:
            if is_raw:
                steps += ((table.insert_of(map(literal, row)), None) for row in run)
            elif steps and steps[-1][0] == insert and (earlier := steps[-1][1]):
                earlier += run
            else:
                steps.append((insert, list(run)))


def _has_raw_text(row: Row) -> bool:
    return RawText in map(type, row)
