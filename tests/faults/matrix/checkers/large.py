"""Transactions of many rows: each is there as a whole, or not at all."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.sets import check_elements
from tests.faults.matrix.history import OK, Operation

SIZE = 4000  #: bytes of content in a row, which then fills a page of the database
UPDATED = 10  #: old rows that each transaction updates
#: Key, process and number of the transaction that wrote it last, and content.
type Row = tuple[int, int, int, bytes]


class Entry(NamedTuple):
    """A row of the journal, which each transaction writes: entries are in the order of commit."""

    process: int
    number: int
    old: int
    first: int
    count: int

    @property
    def written(self) -> list[int]:
        """Keys of the rows that the transaction writes: some old ones, and `count` others."""
        old, first = self.old, self.first
        return [*range(old, old + UPDATED), *range(first, first + self.count)]

    @property
    def deleted(self) -> range:
        """Keys of the rows that it deletes."""
        end = self.first + self.count
        return range(end, end + self.count)


def content(key: int, process: int, number: int) -> bytes:
    """What a transaction writes into the row `key`."""
    text = b"row %d, client %d, transaction %d; " % (key, process, number)
    return (text * (SIZE // len(text) + 1))[:SIZE]


def check_large(
    operations: Sequence[Operation], journal: Sequence[Entry], rows: Iterable[Row]
) -> Findings:
    """Judge `write` of an `Entry`, and `newest` of {"wrote", "found"}.

    `journal` and `rows`: what is stored in the end. `newest`: how many rows the newest transaction
    wrote, and how many of them a client found.
    """
    outcomes = {
        (each.value[0], each.value[1]): each.outcome
        for each in operations
        if each.function == "write"
    }
    findings = check_elements(outcomes, [(entry.process, entry.number) for entry in journal])
    findings.anomalies.extend(_wrong_rows(journal, rows))
    for read in operations:
        if read.function == "newest" and read.outcome == OK:
            seen = read.value
            if seen["wrote"] != seen["found"]:
                findings.anomalies.append(f"client {read.process} read half a transaction: {seen}")
    return findings


def _wrong_rows(journal: Sequence[Entry], rows: Iterable[Row]) -> list[str]:
    """Rows that differ from what the transactions leave if each is carried out as a whole."""
    writers: dict[int, tuple[int, int]] = {}
    for entry in journal:
        writers.update(dict.fromkeys(entry.written, (entry.process, entry.number)))
        for key in entry.deleted:
            writers.pop(key, None)
    wrong = []
    for key, process, number, data in rows:
        expected = writers.pop(key, None)
        if expected != (process, number):
            wrong.append(f"row {key} is by {(process, number)}, and should be by {expected}")
        elif data != content(key, process, number):
            wrong.append(f"row {key} by {expected} has other content")
    return wrong + [f"row {key} by {writer} is missing" for key, writer in writers.items()]
