"""Finds out how a column of a CSV file spells its numbers, and rewrites them for SQLite."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from dqlite_dbapi.cli.csv_load.inference import (
    CURRENCY,
    is_code,
    is_literal,
    is_missing,
    unclear_values,
)

#: Typographic minus signs, and the wide forms of ASCII's digits and signs.
_TO_ASCII = {0x2212: "-", 0x2013: "-"} | {0xFEE0 + code: chr(code) for code in range(0x24, 0x3A)}
_WRITTEN = re.compile(
    rf"([-+(]?)\s*({CURRENCY})?\s*([-+(]?)([0-9.,](?:[0-9.,'\u2019\s]*[0-9])?\.?)([eE][-+][0-9]+)?"
    rf"\s*([-)]?)\s*({CURRENCY})?\s*([-)]?)"
).fullmatch
_SIGNS = {"": "", "+": "", "-": "-", "()": "-"}
_WHOLE = r"[0-9]*|[1-9][0-9]{{0,2}}([{0}'\u2019\s])[0-9]{{3}}(?:\2[0-9]{{3}})*"
_INDIAN = r"[1-9][0-9]?(?:,[0-9]{2})+,[0-9]{3}"
#: For each decimal sign: the whole part, the separator of its groups, and the decimals.
_DIGITS = {
    ".": re.compile(rf"({_WHOLE.format(',')}|{_INDIAN})(?:\.([0-9]*))?").fullmatch,
    ",": re.compile(rf"({_WHOLE.format('.')})(?:,([0-9]+))?").fullmatch,
}
_NO_DIGITS = re.compile("[^0-9]").sub
#: Groups that keys and network addresses have too: `552 100 554`, `192.168.100.101`.
_LIKE_KEY = re.compile(
    r"[0-9]{3} [0-9]{3}|[0-9]{2,}(?: [0-9]{3}){2,}|[0-9]+(?:[ .][0-9]{3}){3,}"
).fullmatch
#: Numbers in a list or a point: `1,2`, `255,255,255`, `(1,2)`. None has a leading zero.
_LIST = re.compile(r"\(?-?(?:0|[1-9][0-9]*)(?:,(?:0|[1-9][0-9]*))+\)?").fullmatch
_CENTS = re.compile("-?[0-9]+,[0-9]{2}").fullmatch
#: A dash for no cents, as in `12.-`, and for an amount of zero, as in `$ -`.
_NO_CENTS = re.compile(r"(?<=[0-9][.,])--?").sub
_NOTHING = re.compile(rf"(?:{CURRENCY})\s*-|-\s*(?:{CURRENCY})").fullmatch
_MAX_LENGTH = 400
# These search the plain numbers among all values at once; a NUL stands around each value.
_EITHER = r"-?[1-9][0-9]{0,2}\.[0-9]{3}"
_PLAIN_EITHER = re.compile(rf"\0({_EITHER})\0").search
_PLAIN_POINT = re.compile(rf"\0(?!{_EITHER}\0)(-?[0-9]*\.[0-9]+)\0").search
_PLAIN_COORDINATE = re.compile(r"\0(-?[0-9]{1,3}\.[0-9]{4,})\0").search
_PLAIN = re.compile(r"\0(-?[0-9]+)\0").search


class Trait(Enum):
    """What a value shows of its column."""

    POINT = auto()  #: it is a number only with a decimal point: 1.5, 1,234,567
    COMMA = auto()  #: it is one only with a decimal comma: 1,5, 1.234,50
    EITHER_POINT = auto()  #: 1.234
    EITHER_COMMA = auto()  #: 1,234
    NUMBER = auto()  #: it has decimals, a currency or a minus, so it is not a key
    WHOLE = auto()  #: 12
    LIKE_KEY = auto()  #: 552 100 554
    LIKE_LIST = auto()  #: 1,2 or 101,102,103
    CENTS = auto()  #: 12,50, which may be a list too
    NO_LIST = auto()  #: 3,05 or 1,234.5
    COORDINATE = auto()  #: 52.5201
    ODD_SIGN = auto()  #: +49, (1), 5-
    REWRITTEN = auto()  #: SQLite does not read it as it is written
    WORDS = auto()  #: it is not a number


class Written(NamedTuple):
    """A number as people write it. `readings`: its literal for each decimal sign that fits."""

    readings: dict[str, str]
    currency: str
    trait: Trait


def parse(value: str) -> Written | None:
    """Return the parts of a number such as `(1.234,50 EUR)`, or None for another text."""
    if len(value) >= _MAX_LENGTH:
        return None
    text = value.strip().translate(_TO_ASCII)
    if "-" in text:
        text = text.replace("-", "0") if _NOTHING(text) else _NO_CENTS("00", text)
    match = _WRITTEN(text)
    if match is None:
        return None
    first, before, second, digits, exponent, third, after, fourth = match.groups("")
    sign = first + second + third + fourth
    if sign not in _SIGNS or (before and after):
        return None

    readings = {}
    for decimal_sign, read in _DIGITS.items():
        if (parts := read(digits)) and (parts[1] or parts[3]):
            fraction = f".{parts[3]}" if parts[3] else ""
            readings[decimal_sign] = _SIGNS[sign] + _NO_DIGITS("", parts[1]) + fraction + exponent
    if not readings:
        return None

    currency = before or after
    if currency or first == "-":
        trait = Trait.NUMBER
    elif _LIKE_KEY(digits):
        trait = Trait.LIKE_KEY
    elif digits.removesuffix(".").isdigit():
        trait = Trait.WHOLE if not sign and digits.isdigit() else Trait.ODD_SIGN
    else:
        trait = Trait.NUMBER
    return Written(readings, currency, trait)


def rewritten(values: Sequence[str], decimal_sign: str) -> Sequence[str]:
    """Write numbers as SQLite reads them; `decimal_sign` decides for those such as 1.234."""
    literals = {}
    for value in set(values):
        if written := parse(value):
            readings = written.readings
            literal = readings.get(decimal_sign) or next(iter(readings.values()))
            # A telephone number keeps its plus, by which it is recognised later.
            literals[value] = value if value == f"+{literal}" and is_code(value) else literal
    return [literals.get(value, value) for value in values]


class Spelling:
    """The traits of a column's values so far, in bounded memory.

    `is_declared`: the column's type says that its values are numbers.
    """

    def __init__(self, is_declared: bool) -> None:
        self.is_declared = is_declared
        self.first: dict[Trait, str] = {}  #: the first value with each trait
        self.currencies: dict[str, str] = {}  #: the first value with each currency

    def add(self, values: Sequence[str]) -> None:
        """Look at more values."""
        if Trait.WORDS in self.first and not self.is_declared:
            return

        text = "\0".join(("", *values, ""))
        for search, traits in (
            (_PLAIN_POINT, (Trait.POINT, Trait.NUMBER, Trait.NO_LIST)),
            (_PLAIN_COORDINATE, (Trait.COORDINATE,)),
            (_PLAIN_EITHER, (Trait.EITHER_POINT, Trait.NUMBER, Trait.NO_LIST)),
            (_PLAIN, (Trait.WHOLE,)),
        ):
            if traits[0] not in self.first and (match := search(text)):
                self._note(match[1], traits)
        if Trait.NUMBER not in self.first and (match := re.search(r"\0(-[0-9]+)\0", text)):
            self._note(match[1], [Trait.NUMBER])

        for value in dict.fromkeys(unclear_values(text)):
            if not is_missing(value):
                self._note(value, self._traits(value))

    def _note(self, value: str, traits: Iterable[Trait]) -> None:
        for trait in traits:
            self.first.setdefault(trait, value)

    def _traits(self, value: str) -> list[Trait]:
        written = parse(value)
        if written is None:
            return [] if is_literal(value) else [Trait.WORDS]

        traits = [written.trait]
        if not is_literal(value) or value.strip()[0] == "+":
            traits.append(Trait.REWRITTEN)
        if written.currency:
            self.currencies.setdefault(written.currency, value)
        if Trait.NO_LIST not in self.first:
            like = Trait.CENTS if _CENTS(value) else Trait.LIKE_LIST
            traits.append(like if _LIST(value) else Trait.NO_LIST)

        readings = written.readings
        if len(readings) == 1:
            traits.append(Trait.POINT if "." in readings else Trait.COMMA)
        elif readings["."] != readings[","]:
            traits.append(Trait.EITHER_POINT if "." in readings["."] else Trait.EITHER_COMMA)
        return traits

    @property
    def has_numbers(self) -> bool:
        """Whether the column is declared to have numbers, or all its values are clearly some."""
        first = self.first
        if self.is_declared or Trait.WORDS in first:
            return self.is_declared
        return Trait.NUMBER in first or (Trait.WHOLE in first and not self.odd)

    @property
    def odd(self) -> str | None:
        """A value such as (15) or 552 100 554, which a whole number beside it does not explain."""
        return self.first.get(Trait.ODD_SIGN) or self.first.get(Trait.LIKE_KEY)

    @property
    def possible_list(self) -> str | None:
        """A value such as 1,2, if all values may be lists, and not all have two decimals."""
        first = self.first
        if self.is_declared or Trait.NO_LIST in first:
            return None
        cents = first.get(Trait.CENTS) if Trait.WHOLE in first else None
        return first.get(Trait.LIKE_LIST) or cents

    @property
    def decimal_signs(self) -> set[str]:
        """The decimal signs that some of the column's numbers prove."""
        signs = {".": Trait.POINT, ",": Trait.COMMA}
        return {sign for sign, trait in signs.items() if trait in self.first and self.has_numbers}
