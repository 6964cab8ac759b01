"""Reads CSV files as spreadsheets and other programs save them."""

from __future__ import annotations

import csv
import io
import re
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import accumulate, chain, islice
from pathlib import Path
from typing import Any, NamedTuple, TextIO

import click

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.inference import is_literal
from dqlite_dbapi.cli.csv_load.title import find_title
from dqlite_dbapi.cli.csv_load.totals import has_label
from dqlite_dbapi.util.text_file import opened_text, refuse_other_kinds

#: Names of files that are read as CSV; values in the second and third are separated by tabs.
SUFFIXES = (".csv", ".tsv", ".tab")
_SEPARATORS = {",": "a comma", ";": "a semicolon", "\t": "a tab", "|": "a vertical bar"}
#: Characters of a value: what the largest transaction takes. Python's reader needs four bytes for
#: each, so a file that has an unmatched quotation mark gets the lower limit.
_MAX_VALUE = 256 << 20
_MAX_OPEN_VALUE = 8 << 20
#: How the dumps of SQLite and most other scripts begin.
_SQL = re.compile(
    r"(?:\s*--.*\n)*\s*(?:PRAGMA \w+ ?=|BEGIN(?: TRANSACTION)?;\s*\n|CREATE TABLE [^,;]+\("
    r"|INSERT INTO \S+ ?(?:\(|VALUES))"
)
_LINE_END = re.compile(r"\r\n?|\n")
#: Excel's first line, which names the separator and is not a row.
_SEP_LINE = re.compile(r'"?sep=([^"])"?\r?\n?', re.IGNORECASE)
#: The separator is recognised by this many rows, within this many characters.
_SAMPLE_ROWS = 100
_SAMPLE = 1 << 20
#: Characters whose rows are checked together, which is faster than each alone.
_BLOCK = 1 << 14
_MAX_NOTES = 10  #: on single lines that are left out
#: Messages of Python's reader that do not name the cause.
_CAUSES = (
    ("unexpected end of data", "a quotation mark is opened here and never closed; if such marks"
                               " belong to the values, use --no-quotes"),
    ("field larger than", "a value of many megabytes begins here, or a quotation mark is never"
                          " closed; if such marks belong to the values, use --no-quotes"),
    ("expected after", "there is text after a closing quotation mark; within a quoted value,"
                       " write each quotation mark twice, or use --no-quotes if none is quoted"),
)  # fmt: skip


#: Progress callback: bytes done, total bytes, and a title.
Report = Callable[[int, int, str], object]


class Row(NamedTuple):
    """The values of a row, and the number of the line in which it begins."""

    line: int
    values: list[str]


class RowReader:
    """Returns the rows of a file in batches of any size."""

    def __init__(self, blocks: Iterator[list[list[str]]]) -> None:
        self._blocks = blocks
        self._next: list[list[str]] = []  # read, but not returned yet

    def take(self, count: int, max_chars: int) -> list[list[str]]:
        """Return the next rows, none at the end: `count`, or fewer if they reach `max_chars`."""
        result: list[list[str]] = []
        size = 0
        while len(result) < count and size < max_chars:
            rows = self._next or next(self._blocks, [])
            if not rows:
                break

            end = min(count - len(result), len(rows))
            # A block is counted as a whole, unless the limit is in it: at the end of a row.
            width = len(rows[0])  # separators count, since empty values take memory too
            sizes = [size + sum(map(len, chain.from_iterable(rows))) + width * len(rows)]
            if sizes[0] >= max_chars:
                sizes = list(accumulate((sum(map(len, row), width) for row in rows), initial=size))
                end = min(end, bisect_left(sizes, max_chars))
            size = sizes[min(end, len(sizes) - 1)]

            result += rows[:end]
            self._next = rows[end:]
        return result


class _Lines:
    """The lines of a file, for a reader whose rows are taken in blocks of about equal size."""

    def __init__(self, file: TextIO, skip: int) -> None:
        deque(islice(file, skip), 0)  # reads and discards these lines
        self._file = file
        self._is_full = False

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(iter(self._read, []))

    def _read(self) -> list[str]:
        self._is_full = True
        return self._file.readlines(_BLOCK)

    def block_of(self, reader: Iterator[list[str]]) -> list[list[str]]:
        """Return the rows up to the first for which more lines were read, or [] at the end."""
        rows = []
        self._is_full = False
        for row in reader:
            rows.append(row)
            if self._is_full:
                break
        return rows


class CsvFile:
    """A CSV file, which can be read several times.

    `separator`: None to recognise it. `encoding`: None for UTF-8. `has_quotes`: False if quotes
    belong to the values, None if that may be doubted. `skip`: lines above the table. `report` is
    called with the number of bytes that were read, the total, and a title. `pad`: rows may lack
    their last values, which are then empty.

    Raises `ClickException` if the file is a pipe or an SQL script.
    """

    def __init__(
        self,
        path: Path,
        separator: str | None = None,
        encoding: str | None = None,
        report: Report = lambda done, total, title: None,
        has_quotes: bool | None = None,
        skip: int = 0,
        *,
        pad: bool = False,
    ) -> None:
        self._size = path.stat().st_size
        if not (path.is_file() or path.is_dir()):
            raise click.ClickException(
                f"{path} is a pipe; save it to a file first, because it has to be read twice"
            )

        self.path = path
        self._encoding = encoding
        self._report = report
        self._pad = pad
        self._kept: int | None = None  # the number of columns, if the last ones are left out
        self._has_quotes = has_quotes
        self._quoting: Any = csv.QUOTE_NONE if has_quotes is False else csv.QUOTE_MINIMAL
        self.repeated: list[str] | None = None  #: the header, which is left out if it comes again
        self.drops_totals = False  #: whether rows that say Total are left out
        self._left_out = 0  # the number of rows that are left out

        with opened_text(path, encoding) as file:
            for _ in islice(file, skip):
                pass
            sample = file.read(_SAMPLE)
            self._refuse_other_kinds(sample, separator)
            is_large = has_quotes is not False and self._size > _MAX_OPEN_VALUE
            is_open = is_large and _has_odd_quotes(sample, file)
        csv.field_size_limit(_MAX_OPEN_VALUE if is_open else _MAX_VALUE)

        lines = list(io.StringIO(sample, newline=""))
        sep_line = _SEP_LINE.match("".join(lines[:1]))
        self._skipped = skip
        if sep_line:
            self._skipped += 1
            del lines[0]
        if len(sample) == _SAMPLE:
            del lines[-1:]  # it may be cut

        self._sample = lines
        self._given = separator or (sep_line[1] if sep_line else None)
        self._merged: list[str] | None = None  # the first row that may be several

    @cached_property
    def separator(self) -> str:
        """The separator. Raises `ClickException` if it is not clear."""
        return self._given or self._sniff_separator(self._sample)

    @cached_property
    def _has_blanks(self) -> bool:
        """Whether a blank belongs to the separator, as in `name, age`."""
        blank = f"{self.separator} "
        first = "".join(self._sample[:1])
        return blank in first and first.count(blank) == first.count(self.separator)

    def skip_title(self, columns: list[Column]) -> list[str]:
        """Leave out the lines above a header, before anything else is read; return a note on it."""
        separators = self._given or _SEPARATORS
        count, separator = find_title(self._sample, separators, self._quoting, columns)
        if not count:
            return []
        self._given = separator
        self._skipped += count
        del self._sample[:count]
        note = f"the table begins in line {self._skipped + 1}; the lines above it are left out"
        return [f"{note}, unless you use --header or --no-header"]

    def _refuse_other_kinds(self, sample: str, separator: str | None) -> None:
        # With a separator that it lacks, each line is one value: JSON Lines can be loaded so.
        first = sample.partition("\n")[0].strip()
        if separator is None or separator in first or not first.endswith("}"):
            refuse_other_kinds(sample, str(self.path))
        if separator is None and _SQL.match(sample):
            raise click.ClickException(f"{self.path} is an SQL script; give it a name *.sql")

    def notes(self) -> list[str]:
        """Return notes on the rows that are left out, after all were read."""
        notes = []
        if self._left_out:
            rows = islice(self._all_rows(), 1, None)
            found = (row for row in rows if self._is_left_out(row.values))
            for line, values in islice(found, min(self._left_out, _MAX_NOTES)):
                is_header = values == self.repeated
                what, option = ("header", "--header") if is_header else ("total", "--no-totals")
                notes.append(f"line {line} is left out as a {what}; to keep it, use {option}")
        if self._left_out > _MAX_NOTES:
            notes.append(f"{self._left_out - _MAX_NOTES} more such lines are left out")
        return notes

    def doubt_of_quotes(self) -> str | None:
        """Say where quotation marks may belong to the values, after all was read."""
        if self._has_quotes is not None:
            return None

        hint = "use --no-quotes if the marks belong to the values, and otherwise --quotes"
        if self._merged is not None:
            merged = self._merged[: self._kept]
            line = next(row.line for row in self.numbered_rows() if row.values == merged)
            at = next(at for at, value in enumerate(self._merged, 1) if _LINE_END.search(value))
            last = line + len(_LINE_END.findall("\0".join(self._merged)))
            return (
                f"lines {line} to {last} look like rows, but would become one, since a quotation"
                f" mark in column {at} of the first is closed in a later one; {hint}"
            )

        if self.separator == "\t" and (unquoted := _needless_quotes(self._sample)):
            line, at = unquoted
            return (
                f"the value in column {at} of line {self._skipped + line} would lose its quotation"
                f" marks, although other values have such marks without being quoted; {hint}"
            )
        return None

    def drop_empty_last_columns(self, keep: int) -> None:
        """From now on, leave out the last columns that are empty in each line, even the first.

        At least `keep` columns stay. The file is read up to the first value in its last column.
        """
        for row in chain.from_iterable(self._blocks(f"check {self.path.name}")):
            while any(map(str.strip, row[keep:])):
                keep += 1
            if keep >= len(row):
                return
        self._kept = keep

    def rows(self, purpose: str) -> RowReader:
        """Return a reader of all rows, without the lines that have no value.

        `purpose`: what is done with them, for the progress. The reader raises `ClickException` for
        a line that is wrong.
        """
        return RowReader(self._blocks(f"{purpose} {self.path.name}"))

    def _blocks(self, title: str) -> Iterator[list[list[str]]]:
        """Yield some rows at a time: checking them together is faster than each alone."""
        with opened_text(self.path, self._encoding) as file:
            lines = _Lines(file, self._skipped)
            reader = self._reader(lines)
            width = 0
            rows = [[""]]
            left_out = 0
            while rows:
                self._report(file.buffer.tell(), self._size, title)
                is_valid = True
                begin = reader.line_num
                try:
                    rows = lines.block_of(reader)
                except csv.Error:
                    is_valid = False

                if self.path.stat().st_size != self._size:
                    raise click.ClickException(
                        f"{self.path} has changed while it was read; run the same command again"
                        " when it is complete, or load a copy"
                    )

                cleaned = rows
                is_first = not width
                if not (width and set(map(len, rows)) == {width} and _have_values(rows)):
                    cleaned = [row for row in rows if _is_row(row, width)]
                    width = width or len(next(iter(cleaned), ()))
                    cleaned = [self._fit_width(row, width) for row in cleaned]
                    is_valid = is_valid and all(len(row) == width for row in cleaned)

                if not is_valid or "\0" in "".join(map("".join, cleaned)):
                    deque(self.numbered_rows(), 0)  # raises an error that names the line

                # With more lines than rows, a quoted value contains a line end.
                if self._merged is None and reader.line_num - begin > len(rows):
                    self._merged = next(filter(self._looks_merged, cleaned), None)
                if self._kept is not None:
                    cleaned = [row[: self._kept] for row in cleaned]
                if self.drops_totals or self.repeated in cleaned:
                    head = cleaned[:is_first]
                    rest = [row for row in cleaned[is_first:] if not self._is_left_out(row)]
                    left_out += len(cleaned) - len(head) - len(rest)
                    cleaned = head + rest
                if cleaned:
                    yield cleaned
            self._left_out = left_out

    def _is_left_out(self, values: list[str]) -> bool:
        """Whether a row repeats the header, or has totals."""
        return values == self.repeated or (self.drops_totals and has_label(values))

    def _fit_width(self, values: list[str], width: int) -> list[str]:
        """Leave out empty values that the first line lacks, as some banks write; or pad a row."""
        if len(values) < width and self._pad:
            return values + [""] * (width - len(values))
        return values if len(values) <= width or any(values[width:]) else values[:width]

    def _looks_merged(self, values: list[str]) -> bool:
        """Whether a row has several lines, each with as many separators as a row needs.

        Programs quote what they separate by other signs than tabs, and an address has line ends and
        commas. So the lines must also have numbers in the same columns.
        """
        lines = filter(None, _LINE_END.split(self.separator.join(values)))
        rows = [line.split(self.separator) for line in lines]
        if len(rows) <= 1 or {len(row) for row in rows} != {len(values)}:
            return False
        numbers = (all(map(is_literal, column)) for column in zip(*rows, strict=True))
        return self.separator == "\t" or any(numbers)

    def _reader(self, lines: Iterable[str]) -> Any:
        return csv.reader(
            lines,
            delimiter=self.separator,
            skipinitialspace=self._has_blanks,
            strict=True,
            quoting=self._quoting,
        )

    def numbered_rows(self) -> Iterator[Row]:
        """Yield all rows, as `rows` does, with the numbers of their lines. This is slower."""
        rows = self._all_rows()
        yield from islice(rows, 1)
        yield from (row for row in rows if not self._is_left_out(row.values))

    def _all_rows(self) -> Iterator[Row]:
        with opened_text(self.path, self._encoding) as file:
            reader = self._reader(islice(file, self._skipped, None))
            width = 0
            begin = self._skipped + 1
            first = 0
            with self._with_line_number(lambda: begin):
                for values in reader:
                    if _is_row(values, width):
                        if not width:
                            width = len(values)
                            first = begin
                        row = Row(begin, self._fit_width(values, width))
                        if len(row.values) != width:
                            raise csv.Error(_wrong_width(row, width, first))
                        if "\0" in "".join(values):
                            raise csv.Error("a value contains a NUL character")
                        yield Row(begin, row.values[: self._kept])
                    begin = self._skipped + reader.line_num + 1

    @contextmanager
    def _with_line_number(self, line: Callable[[], int]) -> Iterator[None]:
        try:
            yield
        except csv.Error as error:
            reasons = (cause for fragment, cause in _CAUSES if fragment in str(error))
            reason = next(reasons, str(error))
            raise click.ClickException(f"{self.path}, line {line()}: {reason}") from error

    def _sniff_separator(self, lines: list[str]) -> str:
        """Return the separator that splits all rows into the same number of values."""
        widths = {separator: _widths(lines, separator, self._quoting) for separator in _SEPARATORS}
        regular = [each for each, sizes in widths.items() if sizes[:1] > [1] and _is_uniform(sizes)]
        if "\t" in regular and self.path.suffix.lower() in SUFFIXES[1:]:
            return "\t"

        if len(regular) > 1:
            names = " or ".join(_SEPARATORS[each] for each in regular)
            raise click.ClickException(
                f"{self.path}: {names} may separate the values; name it with --separator"
            )
        if regular:
            return regular[0]

        # No separator fits all rows. Perhaps there is a title above the table.
        for separator, sizes in widths.items():
            usual, count = Counter(sizes).most_common(1)[0] if sizes else (1, 0)
            if sizes[0:1] == [1] and usual > 1 and 1 < count >= len(sizes) / 2:
                raise click.ClickException(
                    f"{self.path}: the first lines are not part of the table, whose values are"
                    f" separated by {_SEPARATORS[separator]}; use --skip with the number of lines"
                    " above the column names, or name another separator with --separator"
                )
        return max(_SEPARATORS, key=lambda each: widths[each][:1])


def _has_odd_quotes(sample: str, rest: TextIO) -> bool:
    chunks = chain([sample], iter(lambda: rest.read(_SAMPLE), ""))
    return sum(chunk.count('"') for chunk in chunks) % 2 == 1


def _needless_quotes(lines: list[str]) -> tuple[int, int] | None:
    """Return line and column of a quoted value, if the writer of these TSV lines quotes nothing."""
    if len({line.count("\t") for line in lines if line.strip()}) != 1:
        return None  # a quoted value has a tab or a line end

    marked = [
        (value, number, at)
        for number, line in enumerate(lines, 1)
        if '"' in line
        for at, value in enumerate(line.split("\t"), 1)
        if '"' in value
    ]
    quoted = [(number, at) for value, number, at in marked if value.lstrip(" ").startswith('"')]
    return quoted[0] if 0 < len(quoted) < len(marked) else None


def _widths(lines: Iterable[str], separator: str, quoting: Any) -> list[int]:
    """Return the number of values in each of the first rows, up to one that cannot be read."""
    widths: list[int] = []
    with suppress(csv.Error):
        reader = csv.reader(
            lines, delimiter=separator, skipinitialspace=True, strict=True, quoting=quoting
        )
        rows = (row for row in reader if _is_row(row, 0))
        widths.extend(map(len, islice(rows, _SAMPLE_ROWS)))
    return widths


def _wrong_width(row: Row, width: int, first: int) -> str:
    """Say what is wrong with a row: the `first` line of the table has `width` values."""
    wrong = f"{len(row.values)} values instead of {width}, as in line {first}"
    if len(row.values) < width:
        return f"{wrong}; if rows leave out empty values at their end, use --pad"
    return f"{wrong}; name all columns there, or use --skip {row.line - 1} if the table begins here"


def _is_uniform(widths: list[int]) -> bool:
    return len(set(widths)) == 1


def _is_row(values: list[str], width: int) -> bool:
    """Whether a line belongs to the table. `width`: of the first line, or 0 up to that.

    A line without values does not, such as a spreadsheet's cleared row. One column may have blanks.
    """
    return bool(values) and (width == 1 or _have_values([values]))


def _have_values(rows: list[list[str]]) -> bool:
    return all(map(str.strip, map("".join, rows)))
