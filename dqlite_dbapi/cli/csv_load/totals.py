"""Recognises the rows of totals that a spreadsheet has below its table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import NamedTuple

from dqlite_dbapi.cli.csv_load.inference import is_missing
from dqlite_dbapi.cli.csv_load.spelling import parse

_LABEL = re.compile(
    r"\s*(?:(?:sub-?|\w+ )?total(?:[es]| result| amount)?|totaal|sum|(?:zwischen)?summe|somme|suma"
    r"|gesamt\w*)\s*:?\s*",
    re.IGNORECASE,
).fullmatch
_MIN_ROWS = 2  #: with one row, each copy of it would be its total
_ROUNDING = Decimal("0.005")  #: of each amount, which a spreadsheet adds with all its digits


class Total(NamedTuple):
    """A row that says Total, and has a sum. `is_certain`: it has nothing else, and is alone."""

    line: int
    is_certain: bool


def has_label(values: Sequence[str]) -> bool:
    """Whether a row says Total, Sum or the like."""
    return any(map(_LABEL, values))


def find_total(
    tail: Sequence[Sequence[str]], rows: Iterable[tuple[int, Sequence[str]]]
) -> Total | None:
    """Judge the last row with numbers. `rows`: all, with their lines; `tail`: the last of them."""
    last = next((row for row in reversed(tail) if any(map(parse, row))), ())
    if not has_label(last):
        return None

    keys = [(at, sign) for at, text in enumerate(last) if parse(text) for sign in ".,"]
    sums = {is_labelled: dict.fromkeys(keys, Decimal(0)) for is_labelled in (False, True)}
    counts = dict.fromkeys(sums, 0)
    line = 0
    for number, row in rows:
        is_labelled = has_label(row)
        counts[is_labelled] += any(row)
        line = number if row == last else line
        for at, sign in keys:
            sums[is_labelled][at, sign] += _number(row[at], sign) or 0

    # Other rows with a label may be subtotals or data, so the sum may lack or include them.
    added = {
        at
        for (at, sign), plain in sums[False].items()
        if (total := _number(last[at], sign)) is not None
        for found in (plain, plain + sums[True][at, sign] - total)
        if _is_near(total, found, counts[False])
    }
    label = next(at for at, text in enumerate(last) if _LABEL(text))
    others = {at for at, text in enumerate(last) if not is_missing(text)} - added - {label}
    # A row that begins with a key is data, even if that is the 3 below 1 and 2.
    has_key = min(others, default=label) < label or str(sum(counts.values())) in last[:label]
    has_sum = any(_number(last[at], sign) for at, sign in keys if at in added)
    if has_key or not has_sum or counts[False] < _MIN_ROWS:
        return None
    return Total(line, is_certain=not others and counts[True] == 1 and min(added) > label)


def _is_near(total: Decimal, found: Decimal, count: int) -> bool:
    rounding = min(count * _ROUNDING, abs(total) / 100) if "." in str(total) else 0
    return abs(found - total) <= rounding


def _number(text: str, decimal_sign: str) -> Decimal | None:
    """Return the number that a text has with this decimal sign, if it has no exponent."""
    written = parse(text)
    literal = written and written.readings.get(decimal_sign)
    return Decimal(literal) if literal and "e" not in literal.lower() else None
