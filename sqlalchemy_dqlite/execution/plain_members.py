"""Keeps our SQL functions out of tables and triggers, and away from members that lack them.

Plain libdqlite has neither `unicode_*()` nor `numeric_*()`, and an application can replace the
latter. The leader's description tells which it has, so no request is needed to find out. Only after
a change of the leader may one statement be refused, and is then sent again.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from decimal import Decimal
from enum import Enum, auto
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from dqlite_dbapi import NotSupportedError
from dqlite_dbapi.protocol.session import SessionState
from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.member_functions import IN_VIEW, LETTER_FUNCTIONS, NUMERIC_FUNCTIONS

from ..common.warn import warn_once
from ..compiler.numbers.plain_sql import (
    CASE,
    FOLD,
    OTHER_LETTERS,
    Key,
    for_view,
    lower_can_fold,
    pattern_keys,
    with_floats,
    with_lower,
    with_own_case,
)

if TYPE_CHECKING:
    from dqlite_dbapi import Error as DriverError
    from dqlite_dbapi.protocol.session import Session

    from ..common.typing_aliases import DialectArg

_NUMERIC = "numeric_"
_LONG_NUMBER = re.compile(r"-?[\d.]{16,}(E[-+]\d+)?")
_pattern_keys = lru_cache(maxsize=500)(pattern_keys)
_with_lower = lru_cache(maxsize=500)(with_lower)
_with_own_case = lru_cache(maxsize=500)(with_own_case)
_FOR_ASCII = (
    "run members of dqlite-python 0.9 or later, or add ilike=ascii to the URL to change the case of"
    " only A to Z"
)


class _Change(Enum):
    """What a member needs to have changed in a statement."""

    FLOATS = auto()
    LOWER_FOR_ASCII = auto()
    CASE_FOR_ASCII = auto()
    LOWER = auto()  #: the application has given the members a `lower()` of its own


_PLAIN = {_Change.FLOATS, _Change.LOWER_FOR_ASCII, _Change.CASE_FOR_ASCII}


class PlainMembers:
    """Fits the statements of one engine to the members that run them."""

    def __init__(self, dialect: DialectArg) -> None:
        """Begin without knowing any member."""
        self._dialect = dialect
        #: The descriptions of the members that take all statements as they are.
        self.complete: set[str] = set()

    def fitted(self, session: Session, sql: str, rows: Sequence[Any]) -> str:
        """Return a statement for the leader of a session; `rows` are its sets of parameters."""
        if session.state not in (SessionState.READY, SessionState.BUSY):
            return sql  # the next leader is not known yet
        changes = _changes(session.description, self._dialect.ilike)
        if not changes:
            self.complete.add(session.description)
        return self._changed(changes, sql, rows)

    def after_refusal(self, error: DriverError, sql: str, rows: Sequence[Any]) -> str | None:
        """Return a statement to send instead, if a member has lacked one of our functions.

        Raises `NotSupportedError` for a search that `lower()` could get wrong.
        """
        missing = error.message.removeprefix("no such function: ")
        if missing == "unicode_fold" or missing in NUMERIC_FUNCTIONS | LETTER_FUNCTIONS:
            change = _Change.FLOATS if missing in NUMERIC_FUNCTIONS else _Change.CASE_FOR_ASCII
            plain = self._changed(_PLAIN if missing == "unicode_fold" else {change}, sql, rows)
            if plain != sql:
                return plain
            if FOLD in sql or CASE in sql:
                raise _refusal_of_letters(sql, error.address) from error
        elif f"'{OTHER_LETTERS} " in missing:
            raise _refusal_of_letters(CASE, error.address) from error
        return None

    def fitted_view(self, session: Session, sql: str) -> str:
        """Return a CREATE VIEW for the leader; raises `NotSupportedError` if it has none."""
        changes = _changes(session.description, self._dialect.ilike)
        is_old = _Change.CASE_FOR_ASCII in changes  # its views can use none of our functions
        changes = {*changes, *(_PLAIN if is_old else ())}
        sql = self._changed(changes - {_Change.FLOATS}, sql.replace(IN_VIEW, ""), ())
        if is_old and (FOLD in sql or CASE in sql):
            raise _refusal_of_letters(sql, session.address)
        return for_view(with_floats(sql) if _Change.FLOATS in changes else sql)

    def _changed(self, changes: Collection[_Change], sql: str, rows: Sequence[Any]) -> str:
        if FOLD in sql and (
            _Change.LOWER in changes
            or (_Change.LOWER_FOR_ASCII in changes and _lower_is_enough(sql, rows))
        ):
            sql = _with_lower(sql)
        if CASE in sql and (_Change.LOWER in changes or _Change.CASE_FOR_ASCII in changes):
            sql = _with_own_case(sql, is_checked=_Change.LOWER not in changes)
        if _NUMERIC not in sql or _Change.FLOATS not in changes:
            return sql
        plain = _with_floats(sql, frozenset(_places(rows).items()))
        if plain != sql:
            message = (
                "the leader computes Numeric with floats, which are exact only to 15 digits, and"
                " does not check a computed value's size: run members of dqlite-python, and give"
                " them no function of your own that has the name of our numeric_*()"
            )
            warn_once(self._dialect, message, topic="decimals")
        return plain


def for_schema(sql: str) -> str:
    """Return a CREATE or ALTER whose stored SQL has our functions only if it is a view.

    A program may have compiled a query to text, and made a view or a trigger of it.
    """
    if "unicode_" not in sql and _NUMERIC not in sql:
        return sql
    words = [token.upper for token in single_tokens(sql) if token.depth == 0]
    if words[:1] == ["CREATE"] and "VIEW" in words[1:3]:
        return for_view(sql)
    is_copy = "TABLE" in words[1:3] and words[0] == "CREATE" and "AS" in words
    is_stored = words[:1] in (["CREATE"], ["ALTER"]) and not is_copy
    return with_floats(with_lower(with_own_case(sql, is_checked=False))) if is_stored else sql


def _refusal_of_letters(sql: str, address: str | None) -> NotSupportedError:
    if FOLD in sql:
        problem = "ilike() takes only patterns that are values with ASCII letters, since the leader"
        return NotSupportedError(
            f"{problem} cannot use unicode_fold()", address=address, hint=_FOR_ASCII
        )
    problem = "the leader's lower() and upper() know only A to Z, and may meet other letters here"
    return NotSupportedError(problem, address=address, hint=_FOR_ASCII)


@lru_cache(maxsize=64)
def _changes(description: str, ilike: str | None) -> Collection[_Change]:
    if not description:
        return _PLAIN
    member = json.loads(description)
    changes = set() if member.get("numeric") else {_Change.FLOATS}
    changes |= set() if member.get("letters") else {_Change.CASE_FOR_ASCII}
    has_own_lower = ilike is None and "lower" in member.get("functions", ())
    return changes | {_Change.LOWER} if has_own_lower else changes


@lru_cache(maxsize=500)
def _with_floats(sql: str, places: frozenset[tuple[Key, int | None]]) -> str:
    return with_floats(sql, dict(places))


def _values(rows: Sequence[Any]) -> Iterator[tuple[Key, object]]:
    for row in rows:
        yield from row.items() if isinstance(row, Mapping) else enumerate(row or ())


def _lower_is_enough(sql: str, rows: Sequence[Any]) -> bool:
    """Whether `lower()` certainly finds the same as `unicode_fold()`, for each pattern."""
    keys = _pattern_keys(sql)
    patterns = (value for key, value in _values(rows) if key in (keys or ()))
    return keys is not None and all(lower_can_fold(v) for v in patterns if isinstance(v, str))


def _places(rows: Sequence[Any]) -> dict[Key, int | None]:
    """Return the most places that each parameter has in any row; None if they are too many."""
    found: dict[Key, int | None] = {}
    for key, value in _values(rows):
        if isinstance(value, str) and _LONG_NUMBER.fullmatch(value):
            found[key] = None
        elif isinstance(value, float) and (most := found.get(key, 0)) is not None:
            exponent = Decimal(float.__repr__(value)).as_tuple().exponent
            found[key] = max(most, -exponent) if isinstance(exponent, int) else None
    return found
