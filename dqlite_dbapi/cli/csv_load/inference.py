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
_MISSING = frozenset({
    "", "-", "--", "\N{EN DASH}", "\N{EM DASH}", ".", "?", "#n/a", "n/a", "n.a.", "na", "<na>",
    "null", "(null)", "none", "nan", "\\n",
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
#: A number, perhaps with commas, such as 1,5 or 1,234.50 or, in French, 1 234,50.
_MAYBE_COMMA = re.compile(r"-?[0-9]+(?:[.,\s][0-9]{3})*(?:[.,][0-9]+)?").fullmatch
CURRENCY = (
    r"[A-Z]{0,2}[$\xa2-\xa5\u20a0-\u20c0\u5143\u5186]|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD"
    r"|SEK|NOK|DKK|PLN|CZK|BRL|kr\.?|z\u0142|K\u010d|Fr\.|R[sp]\.?"
)
#: Credit and debit stand after a number, or before one with cents. DR-1 and CR7 are names.
_UNIT = rf"(?:{CURRENCY}|%|[CD][Rr](?![^.,]*[0-9][^.,]*\Z))"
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
BOOLEANS |= {"y": 1, "on": 1, "n": 0, "off": 0}  # PostgreSQL reads these too
_MAX_LENGTH = 400  #: characters of a number
_MAX_WORDS = 500  #: words after which a column that has more words than numbers is certainly text

# These search all values of a column at once, which is much faster than each alone. A NUL, which
# no value contains, stands before and after each.
#: Values that are not plainly numbers. A float always has 15 digits.
_UNCLEAR = rf"\0(?!(?:{_SHORT}|-?(?:0|[1-9][0-9]{{0,6}})?\.[0-9]{{1,8}}|)\0)"
_ALL_UNCLEAR = re.compile(rf"{_UNCLEAR}([^\0]+)").findall
_UNCLEAR_NUMBERS = re.compile(rf"{_UNCLEAR}({_LITERAL})(?=\0)").findall
#: Numbers that no version is: negative ones, large ones, and those with a zero as in 3.05.
_NO_VERSION = re.compile(r"\0-[0-9.]|[0-9]{5}|\.0[0-9]").search
_VERSIONS = re.compile(r"\0([0-9]+)\.([0-9]+)(?=\0)").findall
#: Values such as 14a, 1.2.1 and V10.1, which suggest that the numbers beside them are codes too.
_LIKE_CODE = re.compile(r"[0-9].*|(?=.*[0-9])[\w./-]+", re.DOTALL).fullmatch
_EXACT_DIGITS = 15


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
    return len(value) <= _MAX_LENGTH and value.strip().lower() in _MISSING


def is_literal(value: str) -> bool:
    """Whether SQLite stores the text as a number in a column of numbers."""
    return _IS_LITERAL(value) is not None


def is_code(value: str) -> bool:
    """Whether the digits may identify something, as those of a postcode do."""
    return _CODE(value) is not None


def unclear_values(text: str) -> list[str]:
    """Return the values that are not plainly numbers. In `text`, a NUL stands around each."""
    return _ALL_UNCLEAR(text)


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


def as_numbers(literals: Sequence[str], *, is_typed: bool) -> Sequence[object]:
    """Return the values to store for a column of numbers. `is_typed`: SQLite converts texts there.

    A long fraction becomes a float here, since SQLite may miss the last of its 17 digits.
    """
    if not is_typed:
        return [_as_number(each) if _IS_LITERAL(each) else each for each in literals]

    text = "".join(literals)
    if "e" in text.lower() or ("." in text and max(map(len, literals)) > _EXACT_DIGITS):
        return [float(each) if _REAL(each) else each for each in literals]
    return literals


def _as_number(literal: str) -> float:
    is_whole = literal.strip().lstrip("+-").isdigit() and len(literal) < _MAX_LENGTH
    return int(literal) if is_whole and abs(int(literal)) < _INT64_LIMIT else float(literal)


def _is_rounded(literal: str) -> bool:
    """Whether a column of numbers would store another number."""
    if len(literal) > _MAX_LENGTH or not isfinite(number := _as_number(literal)):
        return True
    if not number:  # the exponent may be too large for a Decimal
        return bool(re.match(r"[^eE]*[1-9]", literal))
    return Decimal(literal) not in (Decimal(number), Decimal(repr(number)))


def as_boolean(value: str) -> int | str:
    """Return 1 or 0 for a word such as `true` or `F`; other texts stay as they are."""
    return BOOLEANS.get(value.strip().lower(), value)


def as_blob(value: str) -> bytes | str:
    """Return the bytes of a blob literal; other texts stay as they are."""
    match = _BLOB(value) if len(value) % 2 else None
    return value if match is None else bytes.fromhex(match[1])


class ColumnStats:
    """Statistics of a column's values so far, in bounded memory.

    `converts`: the column exists, and SQLite stores whatever looks like a number as one there.
    """

    def __init__(self, converts: bool = False) -> None:
        self._converts = converts
        self._counts: Counter[Form] = Counter()
        self.first: dict[Form, str] = {}  #: the first value of each form but SHORT
        self.too_long: str | None = None  #: the first integer that no float has
        self.rounded: str | None = None  #: the first number that no type for numbers has
        self.word: str | None = None  #: the first word that is not like a code
        self.has_other_words = False  #: whether any other value is not a number
        self._may_be_boolean = True  # whether no value has been another word than true and false
        #: For the part before the point: the fewest decimals, and the longest that end with a zero.
        self._versions: dict[str, tuple[int, str]] | None = {}

    def add(self, values: Sequence[str]) -> None:
        """Count more values. Batches of a thousand are faster than single values."""
        counts = self._counts
        is_text = counts[Form.WORDS] > _MAX_WORDS and not (self.is_numeric or self.is_boolean)
        if is_text and not self._converts:
            return

        text = "\0".join(("", *values, ""))
        find_unclear = _UNCLEAR_NUMBERS if is_text else _ALL_UNCLEAR
        unclear = find_unclear(text)
        for value, count in Counter(unclear).items():
            form = form_of(value)
            counts[form] += count
            self.first.setdefault(form, value)
            self._add_example(value, form)
            if form is Form.WORDS and value.strip().lower() not in ("true", "false"):
                self._may_be_boolean = False

        # The remaining values are plain numbers, so each point among them is one fraction.
        if not is_text:
            plain = len(values) - values.count("") - len(unclear)
            fractions = text.count(".") - "".join(unclear).count(".")
            counts.update({Form.REAL: fractions, Form.SHORT: plain - fractions})
            if fractions and Form.REAL not in self.first:
                others = set(unclear)
                self.first[Form.REAL] = next(v for v in values if "." in v and v not in others)

        if self._versions is not None and _NO_VERSION(text):
            self._versions = None
        if self._versions is not None:
            for whole, decimals in set(_VERSIONS(text)):
                fewest, padded = self._versions.get(whole, (_MAX_LENGTH, ""))
                if decimals.endswith("0"):
                    padded = max(padded, decimals, key=len)
                self._versions[whole] = (min(fewest, len(decimals)), padded)

    def _add_example(self, value: str, form: Form) -> None:
        if form is Form.LONG and self.too_long is None and float(value) != int(value):
            self.too_long = value
        elif form in (Form.CODE, Form.INEXACT) and self.rounded is None and _is_rounded(value):
            self.rounded = value
        elif form is Form.WORDS and self.word is None and not _LIKE_CODE(value):
            self.word = value
        elif form is Form.WORDS and value != self.word:
            self.has_other_words = True

    @property
    def version(self) -> str | None:
        """A value such as 3.10 beside 3.9, if all values could be versions."""
        found = (self._versions or {}).items()
        longer = (f"{whole}.{padded}" for whole, (fewest, padded) in found if len(padded) > fewest)
        return min(longer, default=None)

    @property
    def has_fractions(self) -> bool:
        """Whether some values have decimals or a unit."""
        return bool(self._count(Form.REAL, Form.COMMA, Form.AMOUNT))

    def _count(self, *forms: Form) -> int:
        return sum(self._counts[form] for form in forms)

    @property
    def is_empty(self) -> bool:
        """Whether the column has no values."""
        return self._counts.total() == self._counts[Form.MISSING]

    @property
    def is_boolean(self) -> bool:
        """Whether the column has values, and all of them are `true` or `false`."""
        return self._may_be_boolean and set(+self._counts) - {Form.MISSING} == {Form.WORDS}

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
