"""What a load says about the values of a CSV file: doubts, which stop it, and notes."""

from __future__ import annotations

from typing import NamedTuple

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.util.escaping import shell_words, shortened


class Notice(NamedTuple):
    """The text is: column NAME has `what` (VALUE in line N); `hint`.

    `is_doubt`: the value has two meanings, or none in its column, so nothing is loaded.
    """

    value: str
    what: str
    hint: str
    is_doubt: bool = True

    def text(self, column: Column, written: str, line: int) -> str:
        """Return the text, with the value as `written` in its line."""
        example = f"{shortened(written, 40)!r} in line {line}"
        return f"column {column.name} has {self.what} ({example}); {self.hint}"


def type_option(column: Column, name: str) -> str:
    """Return the option that reads a column as the type `name`."""
    return f"--type {shell_words(f'{column.name}={name}')}"


def as_written(column: Column) -> str:
    """Return the hint for values that are meant as they are written."""
    return f"to store them as they are written, use {type_option(column, 'TEXT')}"


def as_null(value: str) -> str:
    """Return the hint for a word that may stand for a missing value."""
    return f"if that stands for NULL, use --null={shell_words(shortened(value, 40))}"
