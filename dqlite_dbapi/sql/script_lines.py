"""Finds the statements and commands in the lines of a script, reading each line once."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from dqlite_dbapi.errors import DataError
from dqlite_dbapi.sql import Line, has_statement, numbered

#: Text up to a string, a quoted name or a comment that does not end in this line, or a part of
#: that: with more repetitions, `re` would need much memory for a long line.
_CLOSED = re.compile(
    r"""[^'"`\[/-]*(?:(?:'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*\n|/\*.*?\*/|-(?!-)|/(?!\*))"""
    r"""[^'"`\[/-]*){0,1000}""",
    re.DOTALL,
)
_OPEN = re.compile(r"""['"`\[]|--|/\*""")
_CLOSERS = {"[": "]", "--": "\n", "/*": "*/"}


def scan(
    lines: Iterable[str], ignored: re.Pattern[str], commands: tuple[str, ...] = ()
) -> Iterator[Line]:
    """Yield the statements of a script, and its commands. Raises `DataError` for a NUL character.

    `lines` have their line ends. Between statements, a line is left out if `ignored` matches it,
    and is a command if it begins with one of `commands`, as `.tables` does.
    """
    from sqlite3 import complete_statement

    pending: list[str] = []
    first = number = 1  # of the first pending line, and of this one
    closer = ""  # what ends the open string, name or comment
    has_begun = may_end = False

    for line in lines:
        if "\0" in line:
            number += line.count("\n", 0, line.index("\0"))
            raise DataError(f"the script contains a NUL character in line {number}")

        is_meta = not (has_begun or closer) and (ignored.match(line) or line.startswith(commands))
        if is_meta and not ignored.match(line):
            yield Line(number, line.strip())
        elif not is_meta:
            pending.append(line)
            code, closer = _code(line, closer)
            has_words = has_statement(code) or closer not in ("", "\n", "*/")
            has_begun = has_begun or has_words
            may_end = complete_statement(code) or (may_end and not has_words)
        number += line.count("\n")

        # Within a trigger a semicolon ends nothing, which only all lines together show.
        if is_meta or (
            may_end and not closer and (len(pending) == 1 or complete_statement("".join(pending)))
        ):
            text = "".join(pending)
            pending = []
            yield from numbered(text, first)
            first = number
            has_begun = False
            may_end = False

    yield from numbered("".join(pending), first)


def _code(line: str, closer: str) -> tuple[str, str]:
    """Return a line without what belongs to strings or comments of several lines.

    `closer` ends the one that is open before the line; the second result the one that is open then.
    """
    start = 0
    if closer:
        start = line.find(closer)
        if start < 0:
            return "", closer
        start += len(closer)

    end = start
    while end < len(line):
        position = end
        end = _CLOSED.match(line, position).end()  # type: ignore[union-attr]
        if end == position:
            opener = _OPEN.match(line, end)[0]  # type: ignore[index]
            return line[start:end], _CLOSERS.get(opener, opener)
    return line[start:], ""
