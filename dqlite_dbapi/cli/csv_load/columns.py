"""The columns that the values of a CSV file go into: their names, and what each stores."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dqlite_dbapi.sql.ddl import affinity

#: Types that are meant for numbers. Others, such as DATE, take numbers and texts.
_FOR_NUMBERS = re.compile(
    r"\b(?:\w*INT(?<!POINT)|INTEGER|REAL|FLOAT|DOUBLE|NUM(?:ERIC|BER)?|DEC(?:IMAL)?|\w*MONEY)"
    r"[0-9]*\b",
    re.IGNORECASE,
)


class Column(NamedTuple):
    """A column of a table, with its declared type."""

    name: str
    declared: str

    @property
    def affinity(self) -> str:
        """What SQLite converts values to: INTEGER, TEXT, BLOB for nothing, REAL or NUMERIC."""
        return affinity(self.declared)

    @property
    def converts(self) -> bool:
        """Whether SQLite stores a text that looks like a number as a number."""
        return self.affinity not in ("TEXT", "BLOB")

    @property
    def is_numeric(self) -> bool:
        """Whether the type says that all values are numbers."""
        return self.converts and _FOR_NUMBERS.search(self.declared) is not None

    @property
    def is_boolean(self) -> bool:
        """Whether the type says that all values are true or false."""
        return self.declared.upper() in ("BOOLEAN", "BOOL")

    @property
    def is_blob(self) -> bool:
        """Whether the type says that all values are bytes."""
        return "BLOB" in self.declared.upper()


def unique_names(header: Iterable[str]) -> list[str]:
    """Make column names unique, as sqlite3's shell does.

    A duplicate gets its position: the second of three columns `x` is `x_2`. An empty one is `?`.
    """
    names = [name.strip() or "?" for name in header]
    counts = Counter(name.lower() for name in names)

    unique = []
    for number, name in enumerate(names, 1):
        new = name
        while counts[new.lower()] > (new == name):  # the file may have a column x_2, too
            new += f"_{number}"
        unique.append(new)
    return unique


def match_header(header: Sequence[str], columns: Sequence[Column]) -> list[Column | None]:
    """Return the column that each value of a first line names, or None.

    `Customer ID` names `customer_id`, unless it could as well name another column.
    """
    exact = {column.name.lower(): column for column in columns}
    counts = Counter(_normalize(column.name) for column in columns)
    similar = {}
    for column in columns:
        key = _normalize(column.name)
        if key and counts[key] == 1:
            similar[key] = column

    as_written = [exact.get(name.lower()) for name in header]
    if None not in as_written and len(set(as_written)) == len(header):
        return as_written

    return [
        exact.get(name.lower())
        or exact.get(written.strip().lower())
        or (similar.get(_normalize(name)) if any(map(str.isalpha, name)) else None)
        for name, written in zip(unique_names(header), header, strict=True)
    ]


def needed_width(first: Sequence[str], columns: Sequence[Column]) -> int:
    """Return how many of a file's columns are loaded even if they have neither name nor values.

    `first` is the file's first line. `columns` are those of the table, if it exists.
    """
    if not columns:
        return 1
    named = [number for number, column in enumerate(match_header(first, columns), 1) if column]
    return max(named, default=len(columns))  # without a header, each column gets a value


def _normalize(name: str) -> str:
    return re.sub(r"[\s_.\-\ufeff\u200b]", "", name).casefold()
