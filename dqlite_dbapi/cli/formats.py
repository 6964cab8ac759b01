"""Output formats: rows as tables for people, and as JSON or CSV for programs."""

from __future__ import annotations

import base64
import csv
import json
import math
import re
import tempfile
import unicodedata
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, islice
from typing import Any, TextIO
from weakref import WeakSet

import click

from dqlite_dbapi.util.escaping import CONTROL, printable, shortened

Rows = Iterable[Sequence[Any]]
_MAX_IN_MEMORY = 8 << 20  #: bytes of a table; a larger one is spooled to a temporary file


def unique(names: Iterable[str]) -> list[str]:
    """Make column names unique, for use as JSON keys: the second `x` becomes `x:2`."""
    original = list(names)
    taken = set(original)
    seen: dict[str, int] = {}
    keys = []
    for name in original:
        key = name
        while name in seen and key in taken:  # another column may be called x:2
            seen[name] += 1
            key = f"{name}:{seen[name]}"
        seen.setdefault(name, 1)
        taken.add(key)
        keys.append(key)
    return keys


def say(text: str, *, err: bool = False) -> None:
    """Print a line to stdout, or to stderr, with control characters escaped."""
    click.echo(printable(text), err=err)


def cell(value: object) -> str:
    """Format a value for a terminal: control characters escaped, blobs as SQL literals."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return printable(str(value))


def width(text: str) -> int:
    """Return how many columns of a terminal `text` takes.

    Chinese characters take two, accents and joiners none.
    """
    if text.isascii():
        return len(text)
    return sum(
        0
        if unicodedata.category(char) in ("Mn", "Me", "Cf")
        else 1 + (unicodedata.east_asian_width(char) in "FW")
        for char in text
    )


def _write_table(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    widths = [0] * len(names)
    remaining = chain([names], rows)
    with tempfile.SpooledTemporaryFile(_MAX_IN_MEMORY) as spool:
        # The widths are known only after the last row, so the rows wait in the spool.
        while lines := [list(map(cell, row)) for row in islice(remaining, 100)]:
            columns = zip(widths, zip(*lines, strict=True), strict=True)
            widths = [max(size, *map(width, column)) for size, column in columns]
            spool.write("".join("\t".join(line) + "\n" for line in lines).encode())

        rule = "".join(f"+{'-' * (size + 2)}" for size in widths) + "+\n"
        spool.seek(0)
        for number, line in enumerate(spool):
            pairs = zip(line[:-1].decode().split("\t"), widths, strict=True)
            text = "".join([f"| {text}{' ' * (size - width(text))} " for text, size in pairs])
            out.write(f"{text}|\n" if number else f"{rule}{text}|\n{rule}")
        out.write(rule)


#: Characters that Markdown treats as markup, which excludes an underscore between letters.
_MARKUP = re.compile(
    r"\\(?![^\W_])|[`*~|\[]|(?<![^\W_])_|_(?![^\W_])|<(?! )|&(?=#?\w+;)|\$(?=[^$]*\$)"
)
_OUTER_BLANK = re.compile(r"\A\s|\s\Z")


def markdown(value: object) -> str:
    """Format a value for a cell of a Markdown table, which then shows what `cell` returns."""
    text = _MARKUP.sub(r"\\\g<0>", cell(value))
    return _OUTER_BLANK.sub(lambda match: f"&#{ord(match[0])};", text)


#: A command in backticks, as messages have them; or else a word.
_WORD = re.compile(r"(\(?`[^`]+`[).,;:]*(?!\S))|\S+")


def markdown_message(text: str) -> str:
    """Format a message as Markdown that also reads as plain text: words with markup become code.

    So a path or a command can still be copied from the terminal.
    """

    def as_text(match: re.Match[str]) -> str:
        word = match[0]
        if match[1] or not ("$" in word or _MARKUP.search(word)):
            return word
        fence = "`" * (word.count("`") + 1)
        blank = " " if "`" in word else ""
        return f"{fence}{blank}{word}{blank}{fence}"

    return _WORD.sub(as_text, printable(text))


def _write_markdown(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    for row in chain([names, ["---"] * len(names)], rows):
        out.write(f"| {' | '.join(map(markdown, row))} |\n")


#: The start of a formula, in ASCII or full-width characters; not a negative number or a lone sign.
_FORMULA = re.compile(
    r"(?!-[0-9][0-9.,]*(?:[eE][-+]?[0-9]+)?\Z)\s*[-=+@\uff0d\uff1d\uff0b\uff20]\s*\S"
).match
#: A rough test of a whole CSV line, which is faster than testing each value.
_SIGN = re.compile(r'[-=+@\uff0d\uff1d\uff0b\uff20](?<![^\s,"].)').search
_HAS_BOM: WeakSet[TextIO] = WeakSet()  #: the files that already have a byte-order mark


class _EchoWriter:
    """Writes lines to `out`, and returns them."""

    def __init__(self, out: TextIO) -> None:
        self._out = out

    def write(self, line: str) -> str:
        """Return the line, which `writerow` passes on."""
        self._out.write(line)
        return line


def write_csv(
    names: Sequence[str],
    rows: Rows,
    out: TextIO,
    *,
    separator: str = ",",
    has_header: bool = True,
    quotes_all: bool = False,
) -> None:
    """Write CSV that any reader can parse; a terminal gets no control characters.

    If a file or a pipe gets a text that a spreadsheet would run, a note on stderr says so.
    """
    quoting: Any = csv.QUOTE_ALL if quotes_all else csv.QUOTE_MINIMAL
    writer = csv.writer(_EchoWriter(out), lineterminator="\n", delimiter=separator, quoting=quoting)
    is_tty = out.isatty()
    is_quiet = is_tty  # no note on a terminal, and at most one elsewhere
    header = [names] if has_header else []

    for number, row in enumerate(chain(header, rows), 1):
        line = writer.writerow([
            cell(value) if isinstance(value, bytes) or (is_tty and value is not None) else value
            for value in row
        ])  # fmt: skip

        if is_quiet or not _SIGN(line):
            continue
        for value in row:
            if isinstance(value, str) and _FORMULA(value):
                is_quiet = True
                say(
                    f"dqlite-py: a spreadsheet would run {shortened(value, 40)!r} as a formula (row"
                    f" {number}, column {names[row.index(value)]}); the format `spreadsheet` keeps"
                    " such cells as text",
                    err=True,
                )
                break


def _write_spreadsheet(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    """Write CSV with an apostrophe before each formula, and a byte-order mark for Excel."""

    def as_text(row: Sequence[Any]) -> list[Any]:
        return [f"'{each}" if isinstance(each, str) and _FORMULA(each) else each for each in row]

    if not (out.isatty() or out in _HAS_BOM or (out.seekable() and out.tell())):
        _HAS_BOM.add(out)
        out.write("\ufeff")
    write_csv(as_text(names), map(as_text, rows), out, quotes_all=True)


def _json(value: object) -> object:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return value


def _object(keys: Sequence[str], row: Sequence[Any]) -> str:
    item = dict(zip(keys, map(_json, row), strict=True))
    text = json.dumps(item, ensure_ascii=False, default=str)
    if text.isprintable():
        return text
    return CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def _write_json(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    keys = unique(names)
    separator = "["
    for row in rows:
        out.write(f"{separator}{_object(keys, row)}")
        separator = ",\n "
    out.write("[]\n" if separator == "[" else "]\n")


def _write_jsonl(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    keys = unique(names)
    for row in rows:
        out.write(f"{_object(keys, row)}\n")


#: Functions that write column names and rows to a text file. JSON has blobs as base64.
WRITERS: dict[str, Callable[[Sequence[str], Rows, TextIO], None]] = {
    "table": _write_table,
    "json": _write_json,
    "jsonl": _write_jsonl,
    "csv": write_csv,
    "spreadsheet": _write_spreadsheet,
    "md": _write_markdown,
}
