"""Splits scripts into their statements, and tells in which line each begins."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from dqlite_dbapi.sql.statement import PARAMETER_STYLE
from dqlite_dbapi.sql.tokenizer import BLANK, statements

#: What a write without comments has up to its semicolon, or a part of that: with more repetitions,
#: `re` would need much memory for an INSERT of many rows.
_VALUES = r"""
    [^;'"`\[\ufeff/-]*
    (?:(?:'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|-(?!-)|/(?!\*))[^;'"`\[\ufeff/-]*){0,1000}
"""
_MORE = re.compile(_VALUES, re.VERBOSE)
_WRITE = re.compile(
    rf"[ \t\n\f\r;]*((?:INSERT|REPLACE|UPDATE|DELETE)[ \t\n\f\r]{_VALUES})",
    re.VERBOSE | re.IGNORECASE,
)


#: Blanks and comments, which end no statement.
_NOTHING = re.compile(r"(?:[\s;]|--[^\n]*(?:\n|$)|/\*(?:[^*]|\*(?!/))*\*/)*")
#: Characters that web pages and word processors put in the place of blanks and quotation marks.
_COPIED = re.compile("[\xa0\u200b\u2018\u2019\u201c\u201d]")


class Line(NamedTuple):
    """A statement, and the number of the line in which it begins."""

    number: int
    statement: str


def split(sql: str) -> list[str]:
    """Split a script into its statements, without their semicolons. Skips empty ones."""
    return [sql[start:end] for start, end in _spans(sql)]


def numbered(sql: str, first: int = 1) -> Iterator[Line]:
    """Yield the statements of a script as `split` does; its first line has the number `first`."""
    counted = 0
    for start, end in _spans(sql):
        first += sql.count("\n", counted, start)
        counted = start
        yield Line(first, sql[start:end])


def is_begun(text: str) -> bool:
    """Whether a statement begins in a text: it has more than blanks and comments."""
    found = _NOTHING.match(text)
    return found is None or found.end() < len(text)


def shown(statement: str) -> str:
    """Return the beginning of a statement, for a message of one line."""
    return " ".join(statement[:100].split())[:80]


def advice(message: str) -> str | None:
    """Return a hint if SQLite's message about a statement quotes what is not SQLite's SQL."""
    if message.startswith('near "%"'):
        return PARAMETER_STYLE
    if message.lower().startswith('near "database"'):
        return (
            "the first write creates a database; to remove one, use Client.drop_database() or"
            " `dqlite-py drop-database`"
        )
    found = _COPIED.search(message)
    if found is None:
        return None
    import unicodedata

    name = unicodedata.name(found[0], "invisible blank").lower()
    return f"the statement has a {name}, as web pages and word processors write it"


def _spans(sql: str) -> Iterator[tuple[int, int]]:
    """Yield begin and end of each statement in `sql`, without its semicolon."""
    position = 0
    while True:
        while (write := _find_write(sql, position)) is not None:
            yield write
            position = write[1]
        tokens = next(statements(sql, position), None)
        if tokens is None:
            return
        yield tokens[0].start, tokens[-1].end
        position = tokens[-1].end


def _find_write(sql: str, position: int) -> tuple[int, int] | None:
    """Return begin and end of an INSERT, UPDATE or DELETE at `position`, without white space.

    This is much faster than the tokenizer, and covers most of a dump. None if there is none, or if
    it has comments or no semicolon.
    """
    found = _WRITE.match(sql, position)
    if found is None:
        return None
    start, end = found.span(1)
    while not sql.startswith(";", end):
        position, end = end, _MORE.match(sql, end).end()  # type: ignore[union-attr]
        if end == position:
            return None
    while sql[end - 1] in BLANK:
        end -= 1
    return start, end
