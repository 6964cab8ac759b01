"""Reads the CSV values of a column that has numbers, or whose type has yet to be found."""

from __future__ import annotations

import re
from collections.abc import Sequence

from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.declared_types import Values
from dqlite_dbapi.cli.csv_load.inference import (
    ColumnStats,
    Form,
    as_blob,
    as_boolean,
    as_numbers,
    is_missing,
)
from dqlite_dbapi.cli.csv_load.notices import Notice, as_null, as_written, type_option
from dqlite_dbapi.cli.csv_load.spelling import Spelling, Trait, rewritten

_WHICH_SIGN = "use --decimal-comma if 1,5 is one and a half, or --decimal-point if 1.5 is"
_LIST = re.compile("[0-9]+(?:, ?[0-9]+)+").fullmatch
_UNREAD = (Form.COMMA, Form.AMOUNT, Form.SIGNED)


class Numbers(Values):
    """A column with a type for numbers, or without a type.

    `choose_decimal_sign` follows the first pass. If that sets `rewrites`, `add` has to get all
    values again. `requested`: the type that an option gives, whose rounding the user accepts.
    `is_new`: the load creates the table.
    """

    def __init__(self, column: Column, null: str | None, *, requested: str, is_new: bool) -> None:
        super().__init__(column, null)
        self._is_requested = bool(requested)
        self._is_new = is_new
        self._declared = requested or column.declared
        self.spelling = Spelling(is_declared=bool(self._declared))
        self.stats = ColumnStats(converts=bool(self._declared))
        self.rewrites = False  #: whether SQLite would misread some numbers as they are written
        self._sign = "."

    @property
    def kind(self) -> str:
        """The column's type, or one that fits its values."""
        is_boolean = self._is_new and self.stats.is_boolean
        return self._declared or ("BOOLEAN" if is_boolean else self.stats.inferred)

    def add(self, texts: Sequence[str]) -> None:
        """See `Values`."""
        if self._null is not None:
            texts = ["" if text == self._null else text for text in texts]
        if self.rewrites:
            self.stats.add(rewritten(texts, self._sign))
        else:
            self.spelling.add(texts)
            self.stats.add(texts)

    def as_noticed(self, text: str) -> tuple[str, ...]:
        """See `Values`."""
        return (text, *rewritten([text], self._sign)) if self.rewrites else (text,)

    def choose_decimal_sign(self, given: str | None, in_file: set[str], separator: str) -> None:
        """Decide what 1.234 and 1,234 mean: by the column, the option, and the other columns.

        `in_file`: the decimal signs that the numbers of all columns prove.
        """
        spelling = self.spelling
        if not spelling.has_numbers:
            return

        first = spelling.first
        either = first.get(Trait.EITHER_POINT) or first.get(Trait.EITHER_COMMA)
        own = spelling.decimal_signs
        signs = {given} if given else own or self._usual_signs(in_file, separator)
        if given and own - signs:
            signs = self._against_option(given, either)
        elif either and len(signs) != 1:
            hint = self._or_text(_WHICH_SIGN)
            self._notice(either, "numbers that may have decimals or thousands", hint)
        elif not given and (separator != ";" or signs != {","}):
            option = "--decimal-comma" if signs == {","} else "--decimal-point"
            self._doubt_list(spelling.possible_list, option)

        self._sign = "," if signs == {","} else "."
        has_groups = self._sign == "," and Trait.EITHER_POINT in first
        self.rewrites = has_groups or Trait.REWRITTEN in first
        if self.rewrites:
            self.stats = ColumnStats(converts=bool(self._declared))

    def _usual_signs(self, in_file: set[str], separator: str) -> set[str]:
        """Return the possible decimal signs of a column whose own numbers prove none."""
        first = self.spelling.first
        is_whole = self.column.affinity == "INTEGER"
        has_currency = bool(self.spelling.currencies)
        if Trait.EITHER_POINT not in first:
            # Beside semicolons, points are usually those of positions, times or coordinates.
            others = set() if separator == ";" and in_file == {"."} else in_file
            return others or ({"."} if is_whole else set())

        if in_file == {","}:
            # If each value has three digits after its point, they may be coordinates.
            is_count = is_whole or (Trait.WHOLE in first and separator != ",")
            return in_file if has_currency or is_count else set()
        if has_currency or separator == ";" or Trait.EITHER_COMMA in first:
            return set()
        return in_file or (set() if is_whole else {"."})

    def _against_option(self, given: str, either: str | None) -> set[str]:
        """Return the decimal signs of a column in which a number has another than the option."""
        first = self.spelling.first
        own = self.spelling.decimal_signs
        # Coordinates have points in any file: beside 52.5201, 13.405 has decimals.
        if own == {"."} and Trait.COORDINATE in first and Trait.EITHER_COMMA not in first:
            return own

        other = first[Trait.POINT if given == "," else Trait.COMMA]
        if either:
            hint = f"correct them, or leave the option out if {either!r} has their decimal sign"
            self._notice(other, "numbers with another decimal sign", self._or_text(hint))
        self._doubt_list(self.spelling.possible_list, type_option(self.column, "NUMERIC"))
        return own

    def _doubt_list(self, value: str | None, option: str) -> None:
        if value:
            hint = self._or_text(f"if they are numbers, use {option}")
            self._notice(value, "values that may be numbers or lists", hint)

    def notices(self) -> list[Notice]:
        """See `Values`. Only the first doubt is returned, since the others may follow from it."""
        if self._declared:
            self._check_declared()
        elif self.kind == "TEXT":
            self._check_text()
        elif self.stats.version is not None and not self.rewrites:
            hint = f"for numbers, use {type_option(self.column, 'REAL')}; {as_written(self.column)}"
            self._notice(self.stats.version, "values that may be versions, as 3.10 is", hint)

        if self.kind != "TEXT":
            self._check_stored()
        found = super().notices()
        return [each for each in found if each.is_doubt][:1] or found

    def _first(self, *forms: Form) -> str | None:
        return next((value for form, value in self.stats.first.items() if form in forms), None)

    def _or_text(self, hint: str) -> str:
        if self._is_requested:
            return hint
        return f"{hint}; {as_written(self.column)}"

    def _check_stored(self) -> None:
        """Check what is left out of the values that are stored as numbers."""
        currencies = list(self.spelling.currencies.items())
        if len(currencies) > 1:
            hint = self._or_text("give the currency a column of its own in the file")
            self._notice(currencies[1][1], "amounts in several currencies", hint)
        elif currencies:
            hint = f"they are stored as numbers, without {currencies[0][0]}"
            self._notice(currencies[0][1], "amounts with a currency", hint, is_doubt=False)

        if value := self._first(Form.MISSING):
            if self._is_new or self._declared:
                self._notice(value, "placeholders", "they are stored as NULL", is_doubt=False)
            else:  # a column without a type may mix numbers and texts
                hint = f"if they stand for NULL, use {type_option(self.column, 'NUMERIC')}"
                self._notice(value, "placeholders or texts", self._or_text(hint))

    def _check_declared(self) -> None:
        """Check for values that the column's type would store as text, or as other numbers."""
        self._doubt_unread()
        if value := self._first(Form.WORDS, Form.BLOB):
            self._doubt_word(value)

        is_real = self.column.affinity == "REAL"
        if value := self.stats.rounded or (self.stats.too_long if is_real else None):
            hint = (
                f"its type {self.column.declared} rounds them; to keep them, load the file into a"
                " column of type TEXT"
            )
            is_accepted = is_real or self._is_requested
            accept = (
                "" if is_accepted else f", or accept that with {type_option(self.column, 'REAL')}"
            )
            self._notice(value, "numbers with too many digits", hint + accept, not is_accepted)
        elif (value := self._first(Form.CODE)) and not self._is_requested:
            hint = f"its type {self.column.declared} stores them as numbers"
            self._notice(value, "values such as 007", hint, is_doubt=False)

    def _check_text(self) -> None:
        """Check a new column that would be TEXT, where sum() and max() of numbers go wrong."""
        stats = self.stats
        first = self.spelling.first
        numbers = f"to store numbers, use {type_option(self.column, 'NUMERIC')}"
        if self.rewrites and Trait.NUMBER in first:
            value = self._first(Form.CODE, Form.INEXACT, Form.LONG) or first[Trait.NUMBER]
            what = "numbers with leading zeros or too many digits"
            self._notice(value, what, self._or_text(numbers))
        if not stats.is_numeric:
            return

        if Trait.WORDS not in first:
            if (odd := self.spelling.odd) and Trait.WHOLE in first:
                self._notice(odd, "values that may be numbers or text", self._or_text(numbers))
        elif stats.word and (stats.has_fractions or not stats.has_other_words):
            self._doubt_word(stats.word)
        elif self._first(Form.WORDS, Form.BLOB) is None:  # so all are amounts, such as 12%
            self._doubt_unread(first[Trait.WORDS])
        elif self._first(Form.COMMA, Form.AMOUNT) and not _LIST(first[Trait.WORDS]):
            self._doubt_word(first[Trait.WORDS])  # SQLite's sum() would misread the amounts

        if other := self._first(Form.WORDS, Form.INEXACT, Form.CODE, Form.LONG, *_UNREAD):
            hint = "so all its values are stored as text"
            self._notice(other, "values that no type for numbers keeps", hint, is_doubt=False)

    def _doubt_unread(self, value: str | None = None) -> None:
        if value := value or self._first(*_UNREAD):
            hint = self._or_text("write them as plain numbers in the file, such as 0.12 or -15.75")
            self._notice(value, "amounts whose unit or notation is not clear", hint)

    def _doubt_word(self, value: str) -> None:
        hint = f"{as_null(value)}; if the table begins there, use --skip"
        self._notice(value, "words among its numbers", self._or_text(hint))

    def convert(self, texts: Sequence[str]) -> Sequence[object]:
        """See `Values`."""
        kind = self.kind
        if kind == "TEXT":
            missing = {self._null} if self._is_new else self._missing
            return [None if t in missing else t for t in texts] if missing & {*texts} else texts

        values: Sequence[object]
        if kind in ("BLOB", "BOOLEAN"):
            values = list(map(as_blob if kind == "BLOB" else as_boolean, texts))
        else:
            literals = rewritten(texts, self._sign) if self.rewrites else texts
            values = as_numbers(literals, is_typed=self._is_new or self.column.converts)

        missing = self._missing
        if Form.MISSING in self.stats.first:
            missing = missing | set(filter(is_missing, set(texts)))
        if missing.isdisjoint(texts):
            return values
        return [None if text in missing else new for text, new in zip(texts, values, strict=True)]


class Texts(Values):
    """A column that gets its values as they are written, although SQLite converts numbers there."""

    def __init__(self, column: Column, null: str | None) -> None:
        super().__init__(column, null)
        self._stats = ColumnStats(converts=True)

    def add(self, texts: Sequence[str]) -> None:
        """See `Values`."""
        self._stats.add([text for text in texts if text != self._null])

    def notices(self) -> list[Notice]:
        """See `Values`."""
        stats = self._stats
        value = stats.first.get(Form.CODE) or stats.rounded or stats.version
        if value is None:
            return []
        hint = (
            "to keep them, load the file into a column of type TEXT; if they are numbers, use"
            f" {type_option(self.column, 'NUMERIC')}"
        )
        return [Notice(value, f"values that its type {self.column.declared} would change", hint)]
