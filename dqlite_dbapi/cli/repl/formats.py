"""The shell's formats that other programs read. litecli would change values, or not escape them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, TextIO

from cli_helpers.utils import bytes_to_string

from dqlite_dbapi.cli.formats import WRITERS, Rows, cell, markdown, say, write_csv

Writer = Callable[[Sequence[str], Rows, TextIO], None]
_TSV = str.maketrans({"\t": "\\t", "\n": "\\n", "\r": "\\r"})

#: Markup characters of wiki languages, except for signs within a word or before a number.
_WIKI_MARKUP = re.compile(
    r"[|<&{\[*~^!#=`\\]|''|\?\?|,,|(?<![^\W_])(?:[_@%]|[-+](?![0-9]))|_(?![^\W_])"
)
_RST_MARKUP = re.compile(r"[|*`\\]|_(?![^\W_])")


def _escape_wiki(value: object) -> str:
    return _WIKI_MARKUP.sub(lambda match: "".join(f"&#{ord(c)};" for c in match[0]), cell(value))


#: How a text is written in the formats with markup that litecli does not escape.
ESCAPES: dict[str, Callable[[object], str]] = {
    **dict.fromkeys(("github", "pipe"), markdown),
    **dict.fromkeys(("jira", "mediawiki", "moinmoin", "textile"), _escape_wiki),
    "orgtbl": lambda value: cell(value).replace("|", "\\vert{}"),
    "rst": lambda value: _RST_MARKUP.sub(r"\\\g<0>", cell(value)),
}


def _with_text_blobs(rows: Rows) -> Iterator[Sequence[Any]]:
    """Format blobs as litecli does: as text if they are text, else as 0x01ff."""
    for row in rows:
        yield list(map(bytes_to_string, row)) if bytes in map(type, row) else row


def _write_quoted(names: Sequence[str], rows: Rows, out: TextIO, **options: Any) -> None:
    write_csv(names, _with_text_blobs(rows), out, quotes_all=True, **options)


def _write_tsv(names: Sequence[str], rows: Rows, out: TextIO, has_header: bool = True) -> None:
    is_changed = False
    header = [names] if has_header else []
    for row in chain(header, _with_text_blobs(rows)):
        texts = ["" if value is None else str(value) for value in row]
        escaped = [text.translate(_TSV) for text in texts]
        is_changed = is_changed or escaped != texts
        out.write("\t".join(escaped) + "\n")

    if is_changed and not out.isatty():
        note = "tabs and line ends in values are written as \\t and \\n; .mode csv-tab keeps them"
        say(f"dqlite-py: {note}", err=True)


def _write_list(names: Sequence[str], rows: Rows, out: TextIO) -> None:
    for row in chain([names], rows):
        texts = (cell(each) if isinstance(each, bytes) else each for each in row)
        out.write("|".join("" if text is None else str(text) for text in texts) + "\n")


DATA_WRITERS: dict[str, Writer] = {
    "csv": _write_quoted,
    "csv-noheader": partial(_write_quoted, has_header=False),
    "csv-tab": partial(_write_quoted, separator="\t"),
    "csv-tab-noheader": partial(_write_quoted, separator="\t", has_header=False),
    "spreadsheet": WRITERS["spreadsheet"],
    "tsv": _write_tsv,
    "tsv_noheader": partial(_write_tsv, has_header=False),
    "list": _write_list,
    "json": WRITERS["json"],
    "markdown": WRITERS["md"],
}
