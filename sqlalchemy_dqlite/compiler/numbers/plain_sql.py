"""Rewrites a compiled statement without `numeric_*()` and `unicode_*()`.

That is for a schema, or for a member that lacks them. The statement keeps its parameters, in their
order. Decimals become floats. Where the places of an exact result are known, it is rounded to them,
so ordinary amounts are still right.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import pairwise
from typing import NamedTuple

from dqlite_dbapi.sql import Token, single_tokens
from dqlite_dbapi.sql.identifiers import closing, items, operands, replaced
from dqlite_dbapi.sql.member_functions import IN_VIEW, LETTER_FUNCTIONS, NUMERIC_FUNCTIONS
from dqlite_dbapi.sql.rounding import MAX_PLACES, SAFE_PLACES, places_of_literal
from dqlite_dbapi.sql.tokenizer import Tokens, used_names

from ...types.decimals import DEFAULT_PLACES

#: Begins one side of `ilike()`. The comment tells it from the program's own call.
FOLD = "unicode_fold(/* ilike */ "
#: Follows the name of a function for `lower()` and `upper()`, unlike in a call of the program.
CASE = "(/* case */ "
#: Opens a text whose letters beyond ASCII, if it has any, SQLite's own functions would get wrong.
ANY_LETTERS = "(/* any letters */ "
#: The problem that SQL reports for such a text, in the way of `microseconds.checked`.
OTHER_LETTERS = "letters beyond ASCII"
#: The ranges of Unicode that have letters with a case.
_HAS_CASE = (
    "*[\xb5\xc0-\u058f\u10a0-\u10ff\u1e00-\u1fff\u2126-\u2184\u24b6-\u24e9\u2c00-\u2d2f"
    "\ua640-\ua7ff\uff21-\uff5a\U00010400-\U0001044f]*"
)
_ONLY_ASCII = (
    f"(SELECT iif(t GLOB '{_HAS_CASE}', json_type('0', '{OTHER_LETTERS} ' || t), t) FROM (SELECT "  # noqa: S608
)
#: Encloses an operand whose places are not known. In SQLite, this `+` has no effect.
ANY_PLACES = "(+{})"
#: A parameter's position among the `?`, or its name.
Key = int | str

#: What a pattern may pass without gaining a letter. A type can have parentheses too.
_KEEP_LETTERS = {"CAST", "COALESCE", "LOWER", "REPLACE", "TRIM", "UPPER", "VARCHAR"}
_KEEP_LETTERS |= {"UNICODE_LOWER", "UNICODE_UPPER"}
_SIGNS = {"add": "+", "sub": "-", "mul": "*"}
#: Keeps 15 digits, without the errors of a float. `printf()` would take NULL for 0.
_SHORTENED = "nullif(CAST(printf('%0.15g', ifnull({}, 1e-300)) AS NUMERIC), 1e-300)"


class _Value(NamedTuple):
    """SQL for a float, and the places of the exact value; None if they are not known."""

    sql: str
    places: int | None


def with_lower(sql: str) -> str:
    """Return a statement whose `ilike()` uses `lower()`."""
    tokens = single_tokens(sql)
    changes = [(tokens[at].start, tokens[at + 2].start, "lower(") for at in _folds(sql, tokens)]
    return replaced(sql, changes)


def with_own_case(sql: str, *, is_checked: bool) -> str:
    """Return a statement with the members' `lower()` and `upper()`.

    `is_checked`: it fails where it meets a letter that SQLite's own do not know.
    """
    if CASE not in sql:
        return sql
    tokens = single_tokens(sql)
    changes: list[tuple[int, int, str]] = []
    for at, token in enumerate(tokens):
        if token.text in LETTER_FUNCTIONS and sql.startswith(CASE, token.end):
            name = token.text.removeprefix("unicode_") if "unicode" in token.text else ""
            changes.append((token.start, token.end + len(CASE), f"{name}("))
        elif is_checked and sql.startswith(ANY_LETTERS, token.start):
            end = closing(tokens, at)
            if any(each.upper == "OVER" for each in tokens[at:end]):
                return sql  # a subquery would change its window
            changes.append((token.start, token.start + len(ANY_LETTERS), _ONLY_ASCII))
            changes.append((tokens[end].start, tokens[end].end, " AS t))"))
    return replaced(sql, changes)


def for_view(sql: str) -> str:
    """Return a CREATE VIEW with the names that our functions have there."""
    ours = (
        token
        for token in single_tokens(sql)
        if (token.text in NUMERIC_FUNCTIONS and sql.startswith("(", token.end))
        or (token.text in LETTER_FUNCTIONS and sql.startswith(CASE, token.end))
        or sql.startswith(FOLD, token.start)
    )
    return replaced(sql, [(token.start, token.start, IN_VIEW) for token in ours])


def lower_can_fold(text: str) -> bool:
    """Whether only A to Z have a case in a text, as in `tea €` or `東京`."""
    return all(each.isascii() or each.lower() == each.upper() for each in text)


def pattern_keys(sql: str) -> Collection[Key] | None:
    """Return the parameters in the patterns of `ilike()`; None if more may need Unicode."""
    tokens, found = single_tokens(sql), []
    keys = _keys(tokens)
    for at in _folds(sql, tokens):
        before = (t for t in reversed(tokens[:at]) if t.text not in ("(", "|", "'%'"))
        if next((token.upper for token in before), "") != "LIKE":
            continue
        pattern = tokens[at + 2 : closing(tokens, at + 1)]
        calls = {name.upper for name, after in pairwise(pattern) if after.text == "("} - {""}
        has_other_text = any(operands(pattern)) or not calls <= _KEEP_LETTERS
        if has_other_text or not all(lower_can_fold(token.text) for token in pattern):
            return None
        found += [keys[token] for token in pattern if token in keys]
    return found


def with_floats(sql: str, given: Mapping[Key, int | None] | None = None) -> str:
    """Return a statement without `numeric_*()`.

    `given` has the places of those parameters that have any. It is None for a schema.
    """
    if used_names(sql)[0].isdisjoint(NUMERIC_FUNCTIONS):
        return sql
    tokens = single_tokens(sql)
    value = _Rewriter(sql, tokens, given).rewritten(tokens, is_result=True)
    return sql[: tokens[0].start] + value.sql + sql[tokens[-1].end :]


def _folds(sql: str, tokens: Tokens) -> list[int]:
    return [at for at, token in enumerate(tokens) if sql.startswith(FOLD, token.start)]


def _keys(tokens: Tokens) -> dict[Token, Key]:
    parameters = (token for token in tokens if token.kind == "parameter")
    return {token: token.text[1:] or at for at, token in enumerate(parameters)}


class _Rewriter:
    def __init__(self, sql: str, tokens: Tokens, given: Mapping[Key, int | None] | None) -> None:
        self._sql = sql
        self._keys = _keys(tokens)
        self._given = given

    def rewritten(self, tokens: Tokens, *, is_result: bool = False) -> _Value:
        """Replace the calls in some tokens. Their value has the most places that any part has."""
        parts, places, at, done = [], [], 0, tokens[0].start
        while at < len(tokens):
            name, arguments = _call_at(tokens, at)
            if not name:
                places.append(self._places_at(tokens, at))
                at += 1
                continue
            value = self._call(name, [*map(self.rewritten, arguments)])
            start, at = tokens[at].start, closing(tokens, at + 1) + 1
            if window := _window_at(tokens, at):
                text = f"{value.sql} {self.rewritten(window, is_result=True).sql}"
                value, at = _Value(text, value.places), at + len(window)
            is_open = is_result and name not in ("value", "carry", "low", "high", "store")
            parts += [self._sql[done:start], self._finished(value) if is_open else value.sql]
            places.append(value.places)
            done = tokens[at - 1].end
        return _Value("".join(parts) + self._sql[done : tokens[-1].end], _most(places))

    def _places_at(self, tokens: Tokens, at: int) -> int | None:
        token = tokens[at]
        if token.kind == "number":
            return places_of_literal(token.text)
        if token.kind == "parameter":
            return (self._given or {}).get(self._keys[token], 0)
        if token.kind == "string" and len(tokens) == 1:  # a long number
            return None
        return None if token.text == "+" and at and tokens[at - 1].text == "(" else 0

    def _call(self, name: str, values: list[_Value]) -> _Value:
        first, last = values[0], values[-1]
        if name in _SIGNS:
            places = _most([first.places, last.places])
            if name == "mul" and places is not None:
                places = (first.places or 0) + (last.places or 0)
            return _Value(f"(({first.sql}) {_SIGNS[name]} ({last.sql}))", places)
        if name in ("div", "floordiv"):
            quotient = f"(({first.sql}) / (({last.sql}) + 0.0))"
            floor = _Value(f"floor({_SHORTENED.format(quotient)})", 0)
            return _Value(quotient, None) if name == "div" else floor
        if name == "mod":
            return _remainder(first, last)
        if name in ("abs", "sum", "avg"):
            first = self._call("read", values) if values[1:] else first
            return _Value(f"{name}({first.sql})", None if name == "avg" else first.places)
        if name == "round":
            return _Value(self._rounded(first, last.sql), first.places)
        if name in ("value", "carry"):
            return _Value(self._finished(first), first.places)
        return self._with_scale(name, first, int(last.sql) if last.sql.isdigit() else None)

    def _with_scale(self, name: str, value: _Value, scale: int | None) -> _Value:
        """Replace a call whose last argument is the scale of a type."""
        if name == "read":  # without a scale, programs get 10 places; a view keeps them all
            places = DEFAULT_PLACES if scale is None and self._given is not None else scale
            return _Value(f"round({value.sql}, {scale})" if scale else f"({value.sql})", places)
        fits = scale is not None and value.places is not None and value.places <= scale
        if name in ("low", "high"):  # half a unit, for rows that floats have left inexact
            margin = f" - 5e-{scale + 1}" if scale and fits else ""
            margin = margin if name == "low" else margin.replace("- 5", "+ 4.999")
            return _Value(f"({self._finished(value)}{margin})", None)

        if name == "cast":
            value = _Value(f"CAST({value.sql} AS NUMERIC)", value.places)
        if scale is None:
            return _Value(f"({value.sql})", value.places)
        if fits:
            return _Value(self._finished(value), value.places)
        rounded = _Value(self._rounded(value, str(scale)), scale)
        return _Value(self._finished(rounded), scale) if scale > SAFE_PLACES else rounded

    def _rounded(self, value: _Value, places: str) -> str:
        """Round the next greater float, since that of 0.475 is below the half."""
        greater = "" if value.places == 0 else " * 1.0000000000000002"
        return f"round({self._finished(value)}{greater}, {places})"

    def _finished(self, value: _Value) -> str:
        """Return the SQL of a result, without the errors of floats."""
        if value.places == 0:
            return f"({value.sql})"
        is_known = value.places is not None and value.places <= MAX_PLACES
        sql = f"round({value.sql}, {value.places})" if is_known else f"({value.sql} + 0)"
        is_safe = value.places is not None and value.places <= SAFE_PLACES
        return sql if is_safe or self._given is None else _SHORTENED.format(sql)


def _call_at(tokens: Tokens, at: int) -> tuple[str, list[list[Token]]]:
    """Return the name after `numeric_` and the arguments, if such a call begins at a token."""
    is_call = tokens[at].text in NUMERIC_FUNCTIONS and _opens(tokens, at + 1)
    if not is_call or tokens[at].end < tokens[at + 1].start:  # a table's name has a space after it
        return "", []
    arguments = items(tokens[at + 2 : closing(tokens, at + 1)])
    return (tokens[at].text.removeprefix("numeric_"), arguments) if all(arguments) else ("", [])


def _window_at(tokens: Tokens, start: int) -> Tokens:
    """Return the FILTER and the OVER that follow a call."""
    end = start
    while _opens(tokens, end + 1) and tokens[end].upper in ("FILTER", "OVER"):
        end = closing(tokens, end + 1) + 1
    return tokens[start:end]


def _opens(tokens: Tokens, at: int) -> bool:
    return at < len(tokens) and tokens[at].text == "("


def _remainder(first: _Value, second: _Value) -> _Value:
    """Replace `numeric_mod()`. SQLite's `%` first cuts its operands to integers."""
    places = _most([first.places, second.places])
    if places == 0:
        return _Value(f"(({first.sql}) % ({second.sql}))", 0)
    if places is None or places > MAX_PLACES:
        return _Value(f"mod({first.sql}, {second.sql})", None)
    whole = ", ".join(f"round(({each.sql}) * 1e{places})" for each in (first, second))
    return _Value(f"(mod({whole}) / 1e{places})", places)


def _most(places: Collection[int | None]) -> int | None:
    return None if None in places else max((each or 0 for each in places), default=0)
