"""The columns that the values of a CSV file go into: their names, and what each stores."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from dqlite_dbapi.cli.csv_load.inference import as_blob, as_boolean, as_number, with_point
from dqlite_dbapi.sql.ddl import affinity

#: Types that are meant for numbers. Others, such as DATE, take numbers and texts.
_FOR_NUMBERS = re.compile("INT|REAL|FLOA|DOUB|NUM|DEC|MONEY", re.IGNORECASE)
#: Signs that SQLite does not know, and exponents, in values that each end with a NUL.
_UNUSUAL = ("(", "\N{MINUS SIGN}", "\N{EN DASH}", "-\0", "- ", "e", "E")
_EXACT_DIGITS = 15


class Column(NamedTuple):
    """A column of a table, with its declared type."""

    name: str
    declared: str
    keeps_words: bool = False  #: a BOOLEAN column in which `t` and `f` are not converted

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


def converter(
    column: Column, null: str | None, decimal_comma: bool, has_groups: bool
) -> Callable[[Sequence[str]], Sequence[object]]:
    """Return a function that converts CSV texts to the values to store in the column."""
    is_text = column.affinity == "TEXT"
    is_numeric = column.is_numeric
    missing = {null} if is_text else {null, ""}
    is_blob = column.is_blob
    has_comma = decimal_comma and not is_text

    def convert(texts: Sequence[str]) -> Sequence[object]:
        values: Sequence[Any] = texts
        if is_blob:
            values = list(map(as_blob, values))
        elif has_comma:
            values = [with_point(value, has_groups) for value in values]

        if is_numeric and not is_blob and _may_be_misread(values):
            values = list(map(as_number, values))
        elif column.is_boolean and not column.keeps_words:
            values = list(map(as_boolean, values))

        if missing.isdisjoint(texts):
            return values
        return [None if text in missing else new for text, new in zip(texts, values, strict=True)]

    return convert


def _may_be_misread(values: Sequence[str]) -> bool:
    """Whether SQLite may misread one of these numbers."""
    text = "\0".join((*values, ""))
    if any(sign in text for sign in _UNUSUAL):
        return True
    return "." in text and max(map(len, values)) > _EXACT_DIGITS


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
