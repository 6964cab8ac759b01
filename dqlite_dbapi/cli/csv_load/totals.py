"""Recognises the row of totals that a spreadsheet has below its table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Decimal

from dqlite_dbapi.cli.csv_load.spelling import parse

_LABEL = re.compile(
    r"\s*(?:grand )?(?:total[es]?|totaal|sum|summe|somme|suma|gesamt\w*)\s*:?\s*", re.IGNORECASE
).fullmatch
_MIN_ROWS = 2  #: with one row, each copy of it would be its total
_ROUNDING = Decimal("0.005")  #: of each amount, which a spreadsheet adds with all its digits


def is_total(last: Sequence[str], rows: Iterable[Sequence[str]]) -> bool:
    """Whether the last of `rows` says Total, and has the sum of the numbers above it."""
    if not any(map(_LABEL, last)):
        return False

    totals = {
        (at, sign): _number(text, sign)
        for at, text in enumerate(last)
        for sign in ".,"
        if _number(text, sign)
    }
    sums = dict.fromkeys(totals, Decimal(0))
    count = 0
    for row in rows:
        count += 1
        for at, sign in sums:
            sums[at, sign] += _number(row[at], sign)

    # Each sum includes the total itself.
    return count > _MIN_ROWS and any(
        abs(sums[key] - 2 * total) <= (count * _ROUNDING if total != int(total) else 0)
        for key, total in totals.items()
    )


def _number(text: str, decimal_sign: str) -> Decimal:
    """Return the number that a text has with this decimal sign, or else 0."""
    written = parse(text)
    literal = written.readings.get(decimal_sign, "0") if written else "0"
    return Decimal(0 if "e" in literal.lower() else literal)
