"""Finds CSV values that programs misread in a column of Booleans, UUIDs, bytes or dates."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import date
from functools import partial

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.inference import as_boolean, is_missing
from dqlite_dbapi.cli.csv_load.load_warnings import Notice
from dqlite_dbapi.util.escaping import shell_words

_NUMBER = re.compile(r" *[-+]?[0-9]+(?:\.[0-9]*)? *").fullmatch
_UUID = re.compile(r"\s*\{?[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\}?\s*", re.I).fullmatch
#: The forms of ISO 8601 that SQLite and Python both read, and offsets as any program writes them.
_TIMESTAMP = re.compile(
    r"(?P<date>[0-9]{4}-[0-9]{2}-[0-9]{2})"
    r"(?P<time>[ T](?:[01][0-9]|2[0-3]):[0-5][0-9](?::[0-5][0-9](?:\.[0-9]+)?)?"
    r"(?P<offset> ?(?:Z|UTC|[-+][0-9:]+))?)?"
).fullmatch
_REDO = "delete the new rows, and"
#: The forms that SQLAlchemy writes. Its comparisons miss any other.
_DATE_FORM = "2026-03-14"
_DATETIME_FORM = "2026-03-14 09:30:00.000000"


class TypeCheck:
    """Checks a column's values against its declared type, and keeps one notice of each kind."""

    def __init__(self, column: Column) -> None:
        self._check = _check_for(column)
        self._first: dict[str, Notice] = {}
        self._is_boolean = column.is_boolean
        self.has_boolean_words = False  #: whether a BOOLEAN column gets a word such as `t`

    def add(self, values: Sequence[str]) -> None:
        """Check more values. Empty ones are never wrong."""
        if self._check is None:
            return
        for value in dict.fromkeys(values):
            if self._is_boolean and as_boolean(value) != value:
                self.has_boolean_words = True
            if value and (notice := self._check(value)):
                self._first.setdefault(notice.what, notice)

    def notices(self) -> list[Notice]:
        """Return the notices, in the order of their lines."""
        return list(self._first.values())


def _check_for(column: Column) -> Callable[[str], Notice | None] | None:
    declared = column.declared.upper().replace(" ", "")
    if column.is_boolean:
        return _check_boolean
    if column.is_blob:
        return _check_bytes
    if declared == "CHAR(32)":
        return _check_uuid
    if declared == "DATE":
        return partial(_check_date, _DATE_FORM)
    if declared.startswith(("DATETIME", "TIMESTAMP")):
        return partial(_check_date, _DATETIME_FORM)
    return None


def _check_boolean(value: str) -> Notice | None:
    if as_boolean(value) != value or _NUMBER(value):
        return None
    outcome = "which are stored as text, and SQLAlchemy reads them as True"
    if is_missing(value):
        return _placeholder(value, outcome)
    hint = f"{_REDO} write true or false in the file"
    return Notice(value, "words that are not Booleans", outcome, hint)


def _check_bytes(value: str) -> Notice | None:
    if not value.startswith(("\\x", "\\\\x")):  # COPY's text format doubles the backslash
        return None
    hint = f"to store bytes, {_REDO} write them as x'00ff' in the file"
    return Notice(value, "bytes in PostgreSQL's notation", "which are stored as text", hint)


def _check_uuid(value: str) -> Notice | None:
    if not _UUID(value):
        return None
    outcome = "which SQLAlchemy's Uuid does not find"
    hint = f"{_REDO} write them in lower case and without hyphens in the file"
    return Notice(value, "UUIDs with hyphens", outcome, hint)


def _check_date(form: str, value: str) -> Notice | None:
    match = _TIMESTAMP(value)
    if match is None or not _is_in_calendar(match["date"]):
        return _not_a_date(form, value)

    if match["time"] and form == _DATE_FORM:
        hint = f"if your program expects only dates, {_REDO} write them as {form} in the file"
        return Notice(value, "dates with a time", "which SQLAlchemy's Date cannot read", hint)

    if match["offset"]:
        hint = (
            "if the offsets differ, or your program omits them as SQLAlchemy does,"
            f" {_REDO} write them in UTC as {form} in the file"
        )
        return Notice(value, "times with an offset", "which are compared as text", hint)
    return None


def _not_a_date(form: str, value: str) -> Notice:
    if is_missing(value):
        return _placeholder(value, "which are stored as text")

    hint = f"{_REDO} write them as {form} in the file"
    if _NUMBER(value):
        hint = f"unless your program expects numbers, such as seconds since 1970, {hint}"
        return Notice(value, "numbers, not ISO 8601 dates", "which are not converted", hint)

    outcome = "which are not converted, so comparisons go wrong"
    return Notice(value, "values that are not ISO 8601 dates", outcome, hint)


def _is_in_calendar(text: str) -> bool:
    try:
        date.fromisoformat(text)
    except ValueError:
        return False
    return True


def _placeholder(value: str, outcome: str) -> Notice:
    hint = f"to store NULL, {_REDO} use --null={shell_words(value)}"
    return Notice(value, "placeholders for missing values", outcome, hint)
