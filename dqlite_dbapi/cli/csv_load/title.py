"""Finds the lines that spreadsheets and banks write above the table in a CSV file."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.header import Rows, is_header, names_above_values

_SAMPLE_ROWS = 100


def find_title(
    lines: list[str], separators: Iterable[str], quoting: Any, columns: Sequence[Column]
) -> tuple[int, str | None]:
    """Return the number of lines above the header, and its separator; 0 and None if in doubt.

    `columns`: those of the table, if it exists.
    """
    found = []
    for separator in separators:
        rows: list[list[str]] = []
        starts = [0]
        reader = csv.reader(lines, delimiter=separator, strict=True, quoting=quoting)
        with suppress(csv.Error):
            for row in islice(reader, _SAMPLE_ROWS):
                rows.append(row)
                starts.append(reader.line_num)

        sizes = [sum(bool(value.strip()) for value in row) for row in rows]
        widths = Counter(len(row) for row, size in zip(rows, sizes, strict=True) if size > 1)
        width = max(widths, key=lambda each: (widths[each], each), default=0)
        at = next((at for at, row in enumerate(rows) if len(row) == width and sizes[at] > 1), None)
        if at is None or widths[width] * 3 < sum(map(bool, sizes)):  # another separator fits
            continue
        if not any(sizes[:at]):  # the table begins at the top
            return 0, None

        if _is_title(rows[:at], rows[at], rows[at + 1 :], columns):
            found.append((starts[at], separator))
    return found[0] if len(found) == 1 else (0, None)


def _is_title(above: Rows, header: Sequence[str], below: Rows, columns: Sequence[Column]) -> bool:
    """Whether the lines `above` are neither rows nor names, since `header` has the names.

    A line of a title has one value, in its first column. A narrower block than the table may have
    more, if an empty line ends it and it is not a table itself.
    """
    stands_apart = not "".join(above[-1]).strip()
    if block := [row for row in above if "".join(row[1:]).strip()]:
        is_details = stands_apart and not _may_be_table(block, columns)
        return is_details and is_header(header, below, columns)
    if columns or len(above[0]) != len(header):
        return is_header(header, below, columns)

    # A spreadsheet fills a title up with separators, so it looks like a header with one name.
    if stands_apart:
        return all(map(str.strip, header)) or is_header(header, below, columns)
    return is_header(header, below, columns) and names_above_values(header, below) > 1


def _may_be_table(block: Rows, columns: Sequence[Column]) -> bool:
    """Whether lines may be a header and its rows, and not details such as `Account;DE89`."""
    first, *rest = block
    if is_header(first, rest, columns):
        return True
    is_regular = {len(row) for row in rest} == {len(first)}
    return is_regular and not columns and not re.search("[0-9:]", "".join(first))
