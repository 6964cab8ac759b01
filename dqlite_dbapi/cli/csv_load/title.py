"""Finds the lines that spreadsheets and banks write above the table in a CSV file."""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

#: Whether a row certainly has the names of the columns, given the rows below it.
IsHeader = Callable[[Sequence[str], Sequence[Sequence[str]]], bool]
_SAMPLE_ROWS = 100


def find_title(
    lines: list[str], separators: Iterable[str], quoting: Any, is_header: IsHeader
) -> tuple[int, str | None]:
    """Return the number of lines above the header, and its separator; 0 and None if in doubt.

    A line of a title has one value, in its first column. A narrower block than the table may have
    more, if an empty line ends it and it has no header of its own.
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

        block = [row for row in rows[:at] if "".join(row[1:]).strip()]
        is_title = not block or not (sizes[at - 1] or is_header(block[0], block[1:]))
        # A spreadsheet fills a title up with separators, and leaves a row empty below it.
        stands_apart = not block and not sizes[at - 1] and len(rows[0]) == width == sizes[at]
        if stands_apart or (is_title and is_header(rows[at], rows[at + 1 :])):
            found.append((starts[at], separator))
    return found[0] if len(found) == 1 else (0, None)
