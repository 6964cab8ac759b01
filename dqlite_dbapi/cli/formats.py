"""Output formats: rows as tables for people, and as JSON or CSV for programs."""

from __future__ import annotations

import base64
import csv
import json
import math
import re
import unicodedata
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any, TextIO

import click

from dqlite_dbapi.core.escaping import CONTROL, printable

Rows = Iterable[Sequence[Any]]


def unique(names: Iterable[str]) -> list[str]:
    """Make column names unique, for use as JSON keys: the second `x` becomes `x:2`."""
    seen: dict[str, int] = {}
    found = []
    for name in names:
        seen[name] = seen.get(name, 0) + 1
        found.append(name if seen[name] == 1 else f"{name}:{seen[name]}")
    return found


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
    lines = [[cell(value) for value in row] for row in (names, *rows)]
    widths = [max(map(width, column)) for column in zip(*lines, strict=True)]
    rule = "".join(f"+{'-' * (most + 2)}" for most in widths) + "+\n"
    head, *others = (
        "".join(
            f"| {text}{' ' * (most - width(text))} "
            for text, most in zip(line, widths, strict=True)
        )
        + "|\n"
        for line in lines
    )
    out.writelines((rule, head, rule, *others, rule))


#: What Markdown would take for markup. An underscore within a word is none.
_MARKUP = re.compile(
    r"\\(?=[!-/:-@\[-`{-~])|[`*~|\[]|(?<!\w)_|_(?!\w)|<(?=[A-Za-z/!?])|&(?=#?\w+;)"
)


def _write_markdown(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    def line(values: Iterable[object]) -> str:
        return "| " + " | ".join(_MARKUP.sub(r"\\\g<0>", cell(value)) for value in values) + " |\n"

    out.write(line(names))
    out.write(line("---" for _ in names))
    for row in rows:
        out.write(line(row))


class _Lines:
    """Writes lines that end with CR LF to `out`, with LF only."""

    def __init__(self, out: TextIO) -> None:
        self._out = out

    def write(self, line: str) -> int:
        return self._out.write(f"{line[:-2]}\n")


def _write_csv(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    """Write CSV that every reader takes apart again; a terminal gets no control characters."""
    # Before Python 3.13, the writer puts a value with a CR in quotes only if lines end with one.
    writer = csv.writer(_Lines(out), lineterminator="\r\n")
    shows = out.isatty()
    for row in chain((names,), rows):
        writer.writerow(
            cell(value) if isinstance(value, bytes) or (shows and value is not None) else value
            for value in row
        )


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
    return CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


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
    "csv": _write_csv,
    "md": _write_markdown,
}
