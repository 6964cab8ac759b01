"""Compiles `to_char()` of a time, for patterns that give digits."""

from __future__ import annotations

import re
from collections.abc import Sequence

from sqlalchemy import BindParameter, type_coerce, types
from sqlalchemy.exc import CompileError

from dqlite_dbapi.sql.identifiers import literal

from ..inference.elements import Element, bare, typed_text
from ..inference.kinds import DATE, DATETIME, TIME
from ..inference.scope import Scope
from .arithmetic import epoch_seconds, microseconds
from .microseconds import SECOND, remainder

#: The patterns with those of `strftime()`. A longer one precedes its beginning.
_PATTERNS = {
    "YYYY": "%Y", "YY": "\ufdd0", "Q": "\ufdd1", "MM": "%m", "DDD": "%j", "DD": "%d",
    "HH24": "%H", "HH12": "%I", "HH": "%I", "MI": "%M", "SS": "%S", "MS": "\ufdd2", "US": "\ufdd3",
    "IYYY": "%G", "IW": "%V", "ID": "%u",
}  # fmt: skip
#: What `strftime()` lacks, by the character that stands for it; from the seconds and the fraction.
_FILLED = {
    "\ufdd0": "substr(strftime('%Y', {0}), 3)",
    "\ufdd1": "(strftime('%m', {0}) + 2) / 3",
    "\ufdd2": "printf('%03d', {1} / 1000)",
    "\ufdd3": "printf('%06d', {1})",
}
_KNOWN = _PATTERNS | {name.lower(): each for name, each in _PATTERNS.items()}
_PART = re.compile(rf'"([^"\\]*)"|(?i:SSSS|IDDD|YYY(?!Y))|{"|".join(_KNOWN)}|[A-Za-z]+|["\\%]')


class _Format(types.TypeDecorator[str]):
    """Translates a format that a cached statement gets at each execution."""

    impl = types.String
    cache_ok = True

    def process_bind_param(self, value: str | None, dialect: object) -> str | None:
        """Return the format for `strftime()`. An empty one gives NULL."""
        return _PART.sub(_translated, value) if value else None


def _translated(part: re.Match[str]) -> str:
    if part[1] is not None or part[0] == "%":
        return part[0].strip('"').replace("%", "%%")
    if part[0] not in _KNOWN:
        raise CompileError(
            f"to_char() has no pattern {part[0]!r}: use {', '.join(_PATTERNS)}, and put other"
            " letters in double quotes; or format the time in Python"
        )
    return _KNOWN[part[0]]


def to_char(scope: Scope, arguments: Sequence[Element]) -> str | None:
    """Compile `to_char(time, format)`. For other values, the members may have a function."""
    value, given = bare(arguments[0]), bare(arguments[-1])
    if scope.kind(value) not in (DATETIME, DATE, TIME) or not arguments[1:]:
        return None
    if isinstance(given, BindParameter):
        pattern = scope.sql(type_coerce(given, _Format))
    elif found := re.fullmatch(r"'((?:[^']|'')+)'", typed_text(given)):
        pattern = literal(_PART.sub(_translated, found[1].replace("''", "'")))
    else:
        raise CompileError(f'the format of to_char() must be a text such as "YYYY-MM", not {given}')

    seconds = f"{epoch_seconds(scope, value)}, 'unixepoch'"
    plain = filled = f"strftime({pattern}, {seconds})"
    for mark, sql in _FILLED.items():
        part = sql.format(seconds, remainder(microseconds(scope, value), SECOND))
        filled = f"replace({filled}, char({ord(mark)}), {part})"
    return f"iif({pattern} GLOB char(42, 91, {0xFDD0}, 45, {0xFDD3}, 93, 42), {filled}, {plain})"
