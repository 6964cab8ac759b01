"""Warns about CSV values and column names that are stored differently than users may expect."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.inference import ColumnStats, Form, form_of
from dqlite_dbapi.util.escaping import shell_words, shortened

#: Data rather than a column name: a number, a date or a time. Years are names in many tables.
_VALUE = re.compile(r"(?!(?:19|20)[0-9]{2}$)[-+]?[0-9][-+0-9.:/ TZ]*|\S+@\S+\.\w+|https?://\S+")
_COMMENT = re.compile(r"(?:#+|//|--|/\*)\s+\S").match


class Notice(NamedTuple):
    """A value that is not stored as it is written, or not as a number.

    The note is: column NAME has `what` (VALUE in line N), `outcome`; `hint`.
    """

    value: str
    what: str
    outcome: str
    hint: str

    def note(self, column: Column, written: str, line: int) -> str:
        """Return the note, with the value as `written` in its line."""
        example = f"{shortened(written, 40)!r} in line {line}"
        return f"column {column.name} has {self.what} ({example}), {self.outcome}; {self.hint}"


class Target(NamedTuple):
    """A column and its values.

    `is_new`: the load creates the table. `is_inferred`: it also chooses the type. `decimal_comma`:
    the option is given. `has_groups`: each point may separate thousands.
    """

    column: Column
    stats: ColumnStats
    is_new: bool
    is_inferred: bool
    decimal_comma: bool
    has_groups: bool

    def notices(self) -> list[Notice]:
        """Return up to two notices: for a changed value, and for a number stored as text."""
        return [each for each in (self._lossy_value(), self._as_text()) if each is not None]

    def _redo(self, option: str) -> str:
        return f"delete the {'table' if self.is_new else 'new rows'} and use {option}"

    def _with_type(self, name: str) -> str:
        if not self.is_new:
            return f"load the file into a column of type {name}"
        return self._redo(f"--type {shell_words(f'{self.column.name}={name}')}")

    def _first(self, *forms: Form) -> tuple[Form | None, str]:
        return next((each for each in self.stats.first.items() if each[0] in forms), (None, ""))

    def _lossy_value(self) -> Notice | None:
        """Find a value that loses something when SQLite converts it to a number."""
        stats = self.stats
        if not self.column.converts:
            return None

        keep = f"to keep them as they are, {self._with_type('TEXT')}"
        _, value = self._first(Form.CODE, Form.INEXACT)
        if not value and self.column.affinity == "REAL":
            value = stats.too_long or ""
        if value:
            outcome = f"which its type {self.column.declared} stores as other numbers"
            return Notice(value, "values with leading zeros or too many digits", outcome, keep)

        if self.has_groups and not self.decimal_comma and Form.REAL in stats.first:
            hint = f"if they are thousands, {self._redo('--decimal-comma')}"
            what = "numbers such as 1.500"
            return Notice(stats.first[Form.REAL], what, "which are stored as 1.5", hint)

        if stats.padded is not None:
            what = "numbers with and without zeros at the end"
            return Notice(stats.padded, what, "which are stored without them", keep)
        return None

    def _as_text(self) -> Notice | None:
        """Find a value that is stored as text among numbers, where sum() and max() go wrong."""
        column = self.column
        stats = self.stats
        forms = [Form.COMMA, Form.AMOUNT, Form.WORDS, Form.BLOB]
        outcome = "which are stored as text"
        if column.is_numeric:
            if not self._first(*forms)[0]:
                forms = [Form.MISSING]
        elif self.is_inferred and stats.is_numeric:
            forms += [Form.SIGNED, Form.INEXACT, Form.CODE]
            if not self._first(*forms)[0]:
                forms = [Form.LONG]
            outcome = "so all its values are stored as text"
        elif not column.declared and stats.is_numeric and not self.is_new:
            hint = f"to store numbers, {self._with_type('NUMERIC')}"
            return Notice(stats.number, "no type, but numbers", outcome, hint)
        else:
            return None

        form, value = self._first(*forms)
        return None if form is None else Notice(value, *self._describe(form, value, outcome))

    def _describe(self, form: Form, value: str, outcome: str) -> tuple[str, str, str]:
        numbers = self._with_type("NUMERIC")
        if form is Form.COMMA and not self.decimal_comma:
            hint = f"{self._redo('--decimal-comma')} for 1,5, or write 1,500 as 1500 in the file"
            return "numbers with a comma", outcome, f"to store numbers, {hint}"

        if form in (Form.COMMA, Form.AMOUNT):
            hint = "to store numbers, write them without units and thousands separators in the file"
            return "formatted amounts", outcome, hint

        if form is Form.SIGNED:
            return "numbers in another notation", outcome, f"to store numbers, {numbers}"

        if form is Form.MISSING:
            hint = f"to store NULL, {self._redo(f'--null={shell_words(value)}')}"
            return "placeholders for missing values", outcome, hint

        if form in (Form.WORDS, Form.BLOB):
            hint = "correct the file, or use --skip if the table begins there, or --null"
            return "values that are not numbers", outcome, hint

        what = "numbers with leading zeros or too many digits"
        return what, outcome, f"to store them rounded, {numbers}"


def _is_value(text: str) -> bool:
    return _VALUE.fullmatch(text.strip()) is not None or form_of(text) in (Form.AMOUNT, Form.COMMA)


def names_as_row(first: Sequence[str], columns: Sequence[Column], line: int) -> list[str]:
    """Return a note if a first line that names no column still looks like a header."""
    forms = list(map(form_of, first))
    has_words = any(
        column.is_numeric and form is Form.WORDS and not _is_value(value)
        for value, form, column in zip(first, forms, columns, strict=True)
    )
    has_values = any(
        value and (form in (Form.MISSING, Form.BLOB) or _is_value(value))
        for value, form in zip(first, forms, strict=True)
    )

    if not has_words and (has_values or Form.WORDS not in forms):
        return []
    return [
        f"line {line} names no column of the table, so it became a row; if it has names, delete"
        " that row, and write them as in the table"
    ]


def row_as_names(header: Sequence[str], names: Sequence[str], line: int) -> Iterator[str]:
    """Yield warnings about the column names of a new table."""
    if _COMMENT(header[0]):
        yield (
            f"line {line} became the names of the columns, such as {shortened(header[0], 40)!r};"
            f" if it is a comment, delete the table, and use --skip {line}"
        )
    elif value := next(filter(_is_value, header), None):
        yield (
            f"the first line became the names of the columns, such as {shortened(value, 40)} in"
            f" line {line}; if it is a row, delete the table, and put a line with names above it"
        )

    for number, (old, new) in enumerate(zip(header, names, strict=True), 1):
        if old.strip() != new:
            reason = "a duplicate" if old.strip() else "empty"
            yield f"column {number} is called {new}, as its name is {reason}"


def kept_types(types: Mapping[str, str], columns: Iterable[Column]) -> list[str]:
    """Return notes on columns whose requested type is ignored, since the table exists."""
    wanted = {name.lower(): kind.upper() for name, kind in types.items()}
    return [
        f"column {column.name} keeps its type {column.declared or 'BLOB'}, as the table exists"
        for column in columns
        if wanted.get(column.name.lower()) not in (None, column.declared.upper())
    ]
