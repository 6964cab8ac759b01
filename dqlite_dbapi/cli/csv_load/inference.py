"""Classifies the values of a CSV file, and infers column types that preserve them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from enum import Enum, auto
from math import isfinite
from unicodedata import normalize

#: Common placeholders for a missing value. They do not affect the column's type.
MISSING = frozenset({
    "", "-", "--", ".", "?", "#N/A", "N/A", "n/a", "NA", "NULL", "null", "None", "NaN", "nan",
    "\\N",
})  # fmt: skip
#: Numbers that fit both types. A leading zero belongs to a text, such as a postcode.
_SHORT = "0|-?[1-9][0-9]{0,14}"
_IS_SHORT = re.compile(_SHORT).fullmatch
_INTEGER = re.compile("-?[1-9][0-9]{0,18}").fullmatch
#: An exponent has a sign, or the number a point: `12e4567` may be a hash.
_REAL = re.compile(
    r"-?(?:0|[1-9][0-9]*)?\.[0-9]+(?:[eE][-+]?[0-9]{1,3})?|-?[1-9][0-9]*[eE][-+][0-9]{1,3}"
).fullmatch
_INT64_LIMIT = 2**63
#: All that SQLite stores as a number in a column of numbers.
_LITERAL = r"[ \t-\r]*[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?[ \t-\r]*"
_IS_LITERAL = re.compile(_LITERAL).fullmatch
#: Those of them that identify something: postcodes, long keys, telephone numbers, hashes.
_CODE = re.compile(r"0[0-9]+|[0-9]{19,}|\+[0-9]{7,}|\+0[0-9]+|[0-9]+[eE][0-9]+").fullmatch
_ZERO = re.compile(r"-?0(?:[eE][-+][0-9]+)?").fullmatch
_MINUS = "-\N{MINUS SIGN}\N{EN DASH}"
_SIGNED = re.compile(
    rf"\(([0-9.][0-9.,\s]*)\)|([0-9.][0-9.,\s]*)[{_MINUS}]|[{_MINUS}]([0-9.].*)|\+([0-9.].*)"
).fullmatch
_WITH_COMMA = re.compile(r"-?(?:[0-9]+|[0-9]{1,3}(?:\.[0-9]{3})+)(?:,[0-9]+)?").fullmatch
#: A number, perhaps with commas, such as 1,5 or 1,234.50 or, in French, 1 234,50.
_MAYBE_COMMA = re.compile(r"-?[0-9]+(?:[.,\s][0-9]{3})*(?:[.,][0-9]+)?").fullmatch
#: A comma that cannot separate thousands.
_DECIMAL_COMMA = re.compile(r",(?:[0-9]{1,2}|[0-9]{4,})(?![0-9,])").search
#: Numbers whose thousands are separated by points. `192.168.100.101` does not match.
_GROUPED = re.compile(r"-?[1-9][0-9]{0,2}(?:(?:\.[0-9]{3})+,[0-9]+|(?:\.[0-9]{3}){1,2})").fullmatch
#: Numbers whose thousands are separated by blanks. Without a comma, `552 100 554` may be a key.
_SPACED = re.compile(
    r"-?[1-9][0-9]{0,2}(?:(?:[ \xa0\u202f][0-9]{3})+,[0-9]+|(?:[\xa0\u202f][0-9]{3})+)"
).fullmatch
_UNIT = (
    r"(?:[A-Z]{0,2}[$\xa2-\xa5\u20a0-\u20c0\u5143\u5186]|%|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD"
    r"|SEK|NOK|DKK|PLN|CZK|BRL|kr\.?|z\u0142|K\u010d|Fr\.|Rs\.?"
    # Credit and debit: after a number, or before one with cents. DR-1 and CR7 are names.
    r"|[CD][Rr](?![^.,]*[0-9][^.,]*\Z))"
)
_DIGITS = r"[0-9]+(?:[.,'\u2019\s][0-9]{2,3})*(?:[.,][0-9]+)?"
#: Numbers as they are printed: with a currency or a percent sign, or with groups of digits.
_AMOUNT = re.compile(
    rf"[{_MINUS}+(]?\s*(?:{_UNIT}\s*[{_MINUS}+(]?{_DIGITS}|{_DIGITS}\s*{_UNIT}"
    r"|[0-9]{1,3}(?:(?:['\u2019\xa0\u202f][0-9]{3})+(?:[.,][0-9]+)?|(?: [0-9]{3})+\.[0-9]+"
    r"|(?:,[0-9]{2})+,[0-9]{3}(?:\.[0-9]+)?|(?:\.[0-9]{3}){2}))"
    rf"[{_MINUS})]?"
).fullmatch
#: A blob as `sql --format csv` writes it.
_BLOB = re.compile("x'([0-9a-f]*)'").fullmatch
BOOLEANS = {"t": 1, "true": 1, "yes": 1, "f": 0, "false": 0, "no": 0}
_MAX_LENGTH = 400  #: characters of a number
_MAX_WORDS = 500  #: words after which a column that has more words than numbers is certainly text

# These search all values of a column at once, which is much faster than each alone. A NUL, which
# no value contains, stands before and after each.
#: Values that are not plainly numbers. A float always has 15 digits.
_UNCLEAR = rf"\0(?!(?:{_SHORT}|-?(?:0|[1-9][0-9]{{0,6}})?\.[0-9]{{1,8}}|)\0)"
_ALL_UNCLEAR = re.compile(rf"{_UNCLEAR}([^\0]+)").findall
_UNCLEAR_NUMBERS = re.compile(rf"{_UNCLEAR}({_LITERAL})(?=\0)").findall
_DECIMALS = re.compile(r"\.([0-9]+)[ )-]*\0").findall
_PADDED = re.compile(r"\.([0-9]*0)[ )-]*\0").findall
_WHOLE = re.compile(r"\0 *[-+]?[0-9]+ *\0").search
_PADDED_WHOLE = re.compile(r"\0( *[-+]?[0-9]+\.0+ *)\0").search


class Form(Enum):
    """The classification of a value."""

    SHORT = auto()  #: an integer that is also exact as a float
    LONG = auto()  #: another integer of 64 bits
    REAL = auto()  #: a fraction whose digits a float has
    BLOB = auto()
    MISSING = auto()  #: a placeholder such as NA
    SIGNED = auto()  #: a number once its sign is written as usual: (15.75), 15.75-, +15.75
    COMMA = auto()  #: 1,5 or 1,500
    AMOUNT = auto()  #: $3.50, 12 %
    CODE = auto()  #: digits that a column of numbers would change: 01234
    INEXACT = auto()  #: a fraction or a negative number that it would change
    WORDS = auto()


_NUMBERS = (Form.SHORT, Form.LONG, Form.REAL)
_AMOUNTS = (Form.SIGNED, Form.COMMA, Form.AMOUNT, Form.INEXACT)
_FITTING = {
    "INTEGER": {Form.SHORT, Form.LONG, Form.MISSING},
    "REAL": {Form.SHORT, Form.REAL, Form.MISSING},
    "BLOB": {Form.BLOB, Form.MISSING},
}


def is_missing(value: str) -> bool:
    """Whether a value is blank, or a placeholder such as NA."""
    return value in MISSING or value.isspace()


def form_of(value: str) -> Form:
    """Classify a value. Blanks around a number do not count, as for SQLite."""
    if is_missing(value):
        return Form.MISSING
    if len(value) % 2 and _BLOB(value):
        return Form.BLOB
    if len(value) > _MAX_LENGTH:
        return Form.CODE if _IS_LITERAL(value) else Form.WORDS

    text = value.strip(" \t\n\v\f\r")
    if form := _number_form(text):
        return form
    if _CODE(text):
        return Form.CODE

    plain = _with_usual_sign(text)
    if _number_form(plain.removesuffix(".")) or _ZERO(plain):
        return Form.SIGNED
    if _IS_LITERAL(text):
        return Form.INEXACT
    if "," in plain and _MAYBE_COMMA(plain):
        return Form.COMMA

    usual = normalize("NFKC", plain).strip()  # without wide digits and no-break spaces
    is_amount = _AMOUNT(text.strip()) or _AMOUNT(usual) or _IS_LITERAL(usual)
    return Form.AMOUNT if is_amount else Form.WORDS


def _number_form(text: str) -> Form | None:
    if _REAL(text):
        return Form.REAL if _has_all_digits(text) else None
    if _IS_SHORT(text):
        return Form.SHORT
    return Form.LONG if _INTEGER(text) and -_INT64_LIMIT <= int(text) < _INT64_LIMIT else None


def _has_all_digits(text: str) -> bool:
    """Whether a float has all digits of the number."""
    number = float(text)
    if repr(number) == text:
        return True
    digits = len(re.sub("[eE].*|[-.]", "", text).lstrip("0"))
    return isfinite(number) and Decimal(f"{number:.{max(digits, 1) - 1}e}") == Decimal(text)


def _with_usual_sign(text: str) -> str:
    match = _SIGNED(text)
    if match is None:
        return text
    return match[4] or f"-{match[1] or match[2] or match[3]}"


def as_number(value: str) -> float | str:
    """Write the sign of a number as SQLite reads it; other texts stay as they are.

    A fraction becomes a float here, since SQLite may miss the last of its 17 digits.
    """
    if _REAL(value):
        return float(value)
    plain = _with_usual_sign(value.strip(" "))
    return plain if plain != value and form_of(value) is Form.SIGNED else value


def as_boolean(value: str) -> int | str:
    """Return 1 or 0 for a word such as `true` or `F`; other texts stay as they are."""
    return BOOLEANS.get(value.strip().lower(), value)


def as_blob(value: str) -> bytes | str:
    """Return the bytes of a blob literal; other texts stay as they are."""
    match = _BLOB(value) if len(value) % 2 else None
    return value if match is None else bytes.fromhex(match[1])


def with_point(value: str, is_grouped: bool = True) -> str:
    """Write a number with a decimal point instead of a comma; other texts stay as they are.

    `is_grouped`: 1.234 is more than a thousand.
    """
    number = value.strip(" ")
    if "," in number:
        number = _with_usual_sign(number)
    if is_grouped and _GROUPED(number):
        number = number.replace(".", "")
    elif _SPACED(number):
        number = "".join(number.split())
    return number.replace(",", ".") if "." not in number and _WITH_COMMA(number) else value


def is_grouped(column: Sequence[str]) -> bool:
    """Whether no number has a point that cannot separate thousands, as in 52.5201."""
    if "." not in "".join(column):  # faster than the loop
        return True
    return all(_GROUPED(value) for value in column if "." in value and _REAL(value))


class ColumnStats:
    """Statistics of a column's values so far, in bounded memory.

    `converts`: the column exists, and SQLite stores whatever looks like a number as one there.
    """

    def __init__(self, converts: bool = False) -> None:
        self._converts = converts
        self._counts: Counter[Form] = Counter()
        self.first: dict[Form, str] = {}  #: the first value of each form but SHORT
        self.number = ""  #: the first number or amount
        self.too_long: str | None = None  #: the first integer that no float has
        self.has_decimal_comma = False  #: whether there is a number such as 3,45
        self._min_decimals = _MAX_LENGTH  # decimals of a fraction
        self._padded = (0, "")  # the most decimals that end with a zero, and a value with them
        self._has_whole = False
        self._padded_whole: str | None = None  # such as 250.0

    def add(self, values: Sequence[str]) -> None:
        """Count more values. Batches of a thousand are faster than single values."""
        counts = self._counts
        is_text = counts[Form.WORDS] > _MAX_WORDS and not self.is_numeric
        if is_text and not self._converts:
            return

        text = "\0".join(("", *values, ""))
        find_unclear = _UNCLEAR_NUMBERS if is_text else _ALL_UNCLEAR
        unclear = find_unclear(text)
        for value, count in Counter(unclear).items():
            form = form_of(value)
            counts[form] += count
            self.first.setdefault(form, value)
            if form is Form.COMMA and _DECIMAL_COMMA(value):
                self.has_decimal_comma = True
            if form is Form.LONG and self.too_long is None and float(value) != int(value):
                self.too_long = value

        # The remaining values are plain numbers, so each point among them is one fraction.
        if not is_text:
            plain = len(values) - values.count("") - len(unclear)
            fractions = text.count(".") - "".join(unclear).count(".")
            counts.update({Form.REAL: fractions, Form.SHORT: plain - fractions})
            if fractions and Form.REAL not in self.first:
                others = set(unclear)
                self.first[Form.REAL] = next(v for v in values if "." in v and v not in others)

        if not self.number and self._count(*_NUMBERS, *_AMOUNTS):
            self.number = next(each for each in values if form_of(each) in _NUMBERS + _AMOUNTS)
        self._has_whole = self._has_whole or _WHOLE(text) is not None
        if "." in text:
            self._add_decimals(text, values)

    def _add_decimals(self, text: str, values: Sequence[str]) -> None:
        self._min_decimals = min([self._min_decimals, *map(len, _DECIMALS(text))])
        if len(max(_PADDED(text), key=len, default="")) > self._padded[0]:
            for value in values:
                decimals = len("".join(_PADDED(f"{value}\0")))
                if decimals > self._padded[0] and form_of(value) in (Form.REAL, Form.SIGNED):
                    self._padded = (decimals, value)

        if self._padded_whole is None and (match := _PADDED_WHOLE(text)):
            self._padded_whole = match[1]

    @property
    def padded(self) -> str | None:
        """A value whose trailing zeros may be significant: 3.10 beside 3.9, 250.0 beside 251.

        None if all have as many decimals, as amounts do, or as few as they need.
        """
        decimals, value = self._padded
        if decimals > self._min_decimals:
            return value
        return self._padded_whole if self._has_whole else None

    def _count(self, *forms: Form) -> int:
        return sum(self._counts[form] for form in forms)

    @property
    def is_empty(self) -> bool:
        """Whether the column has no values."""
        return self._counts.total() == self._counts[Form.MISSING]

    @property
    def is_numeric(self) -> bool:
        """Whether most values are numbers or amounts, and not the digits of codes."""
        numbers = self._count(*_NUMBERS)
        others = self._count(Form.WORDS, Form.BLOB)
        if self._count(Form.CODE) and not self._count(Form.REAL, *_AMOUNTS):
            return False
        return numbers >= max(others, 1) or numbers + self._count(*_AMOUNTS) > others

    @property
    def inferred(self) -> str:
        """INTEGER, REAL, BLOB or TEXT; TEXT if the column has no values."""
        forms = set(+self._counts)
        fitting = (name for name, allowed in _FITTING.items() if forms <= allowed)
        return "TEXT" if self.is_empty else next(fitting, "TEXT")
