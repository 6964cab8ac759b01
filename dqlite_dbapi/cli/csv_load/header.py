"""Decides whether a line of a CSV file has the names of the columns, a row, or a title."""

from __future__ import annotations

import re
from collections.abc import Sequence

from dqlite_dbapi.cli.csv_load.columns import Column, match_header
from dqlite_dbapi.cli.csv_load.dates import ISO, readings
from dqlite_dbapi.cli.csv_load.inference import Form, form_of, is_missing
from dqlite_dbapi.util.escaping import shortened

Rows = Sequence[Sequence[str]]
_YEAR = re.compile("(?:19|20)[0-9]{2}").fullmatch
_DIGITS = re.compile(r"[-+]?[0-9][-+0-9.:/ TZ]*").fullmatch
#: Mail addresses, URLs and JSON objects.
_STRUCTURED = re.compile(r"\S+@\S+\.\w+|https?://\S+|\{.*\}").fullmatch
_COMMENT = re.compile(r"(?:#+|//|--|/\*)\s+\S").match


def kind_of(text: str) -> str:
    """Return "" for a missing value, "words" for what may be a name, or the kind of a value."""
    text = text.strip()
    if is_missing(text):
        return ""
    if form_of(text) is not Form.WORDS:
        return "number"
    if ISO(text) or readings(text) or _DIGITS(text):
        return "date"
    return "structured" if _STRUCTURED(text) else "words"


def _kinds(rows: Rows, at: int) -> set[str]:
    return {kind_of(row[at]) for row in rows if at < len(row)} - {""}


def names_above_values(first: Sequence[str], below: Rows) -> int:
    """Count the words of `first` in columns that otherwise have only numbers, dates or the like."""
    columns = (_kinds(below, at) for at, text in enumerate(first) if kind_of(text) == "words")
    return sum(bool(kinds) and "words" not in kinds for kinds in columns)


def _years(first: Sequence[str], below: Rows) -> set[str]:
    """Return the years that name columns: there are several, and not only years below them."""
    years = {
        text
        for at, text in enumerate(first)
        if _YEAR(text.strip())
        and not (below and all(_YEAR("".join(row[at:][:1])) for row in below))
    }
    return years if len(years) > 1 else set()


def is_header(first: Sequence[str], below: Rows, columns: Sequence[Column]) -> bool:
    """Whether a line certainly has the names. `columns`: those of the table, if it exists."""
    names = [text for text in first if text.strip()]
    if columns:
        return all(match_header(names, columns))
    has_values = any(kind_of(name) != "words" and not _YEAR(name.strip()) for name in names)
    return not has_values and names_above_values(first, below) > 0


def doubt_of_names(first: Sequence[str], below: Rows) -> str | None:
    """Say why the first line may not have the names for a new table; None if it has them."""
    if names_above_values(first, below):
        return None
    if _COMMENT(first[0]):
        return f"{shortened(first[0], 40)!r} may be a name, or a comment to leave out with --skip"

    years = _years(first, below)
    for at, text in enumerate(first):
        kind = kind_of(text)
        is_value = kind not in ("", "words") and text not in years
        if is_value and (kind in _kinds(below, at) or not below):
            return f"{shortened(text, 40)!r} may be a name, or a value; for a row, use --no-header"
    return None


def may_be_names(first: Sequence[str], columns: Sequence[Column]) -> bool:
    """Whether a first line that names no column of the table may still be a header."""
    kinds = list(map(kind_of, first))
    pairs = zip(kinds, columns, strict=True)
    if any(kind == "words" and column.is_numeric for kind, column in pairs):
        return True
    has_values = any(text and kind != "words" for text, kind in zip(first, kinds, strict=True))
    return "words" in kinds and not has_values
