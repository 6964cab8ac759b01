"""Makes the sums and products of a CHECK or a generated column exact, in SQLite's own SQL.

A schema must work without our functions. But the declared scales tell how many places an exact
result has, so rounding to those removes the errors of floats:

    CHECK (round(/* scale */ (total), 2) = round(/* scale */ (net + tax), 2))

The mark tells our rounding from the program's own, so that it can follow a change of the scales.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby, pairwise

from .ddl import Column
from .identifiers import closing, replaced
from .tokenizer import Token, Tokens, fold, single_tokens

MARK = "/* scale */"
#: Rounding a float to more places has no effect on ordinary numbers.
MAX_PLACES = 15
#: The places of a table's decimals and integers, by their folded names.
Scales = Mapping[str, int]

_LITERAL = re.compile(r"\d*\.?(\d*)")
_SIGNS = ("+", "-", "*")
_BORDERS = {
    "AND", "OR", "NOT", "IS", "IN", "BETWEEN", "CASE", "WHEN", "THEN", "ELSE", "END", *"<>=!,",
}  # fmt: skip
#: What may stand before parentheses whose contents are rounded. Other functions keep their floats.
_OPENERS = {"", "CHECK", "ABS"}
_CHOICES = {"ABS", "COALESCE", "IFNULL", "MAX", "MIN"}


def scales_of(columns: Iterable[Column]) -> dict[str, int]:
    """Return the places of the columns that are integers, or decimals with a scale."""
    scales = {}
    for column in columns:
        words = [token.upper or token.text for token in single_tokens(column.type)]
        if words[:1] in (["NUMERIC"], ["DECIMAL"]) and words[3:4] == [","] and words[4].isdigit():
            scales[fold(column.name)] = int(words[4])
        elif any(word.endswith(("INT", "INTEGER")) for word in words):
            scales[fold(column.name)] = 0
    return scales


def with_rounding(check: str, scales: Scales) -> str:
    """Return a CHECK whose sums and products of decimals are exact, whatever rounding it had."""
    check = without_rounding(check)
    parts = [each for each in _sums(single_tokens(check), scales) if 0 < each[1] <= MAX_PLACES]
    computes = any(token.text in _SIGNS for part, _ in parts for token in part[1:])
    if not computes or not any(scales.get(token.name) for part, _ in parts for token in part):
        return check
    changes = (
        (part[0].start, part[-1].end, _rounded(check[part[0].start : part[-1].end], places, places))
        for part, places in parts
        if part[0].kind != "number" or part[1:]  # a literal is exact enough
    )
    return replaced(check, changes)


def with_rounded_result(generated: str, scales: Scales, column: str) -> str:
    """Return the clause `AS (...)` of a column, with the value rounded to that column's scale."""
    generated = without_rounding(generated)
    tokens = single_tokens(generated)
    value = [token for token in tokens if token.depth > 0]
    scale, places = scales.get(fold(column)), _places(value, scales)
    if scale is None or places is None or not 0 < places <= MAX_PLACES:
        return generated
    start, end = value[0].start, value[-1].end
    return replaced(generated, [(start, end, _rounded(generated[start:end], places, scale))])


def without_rounding(sql: str) -> str:
    """Return SQL as the program wrote it, without the rounding that this module has added."""
    if MARK not in sql:
        return sql
    tokens, changes = single_tokens(sql), []
    for at, (opening, following) in enumerate(pairwise(tokens)):
        if opening.text != "(" or sql[opening.end : following.start].strip() != MARK:
            continue
        inner = at + 1
        while tokens[inner].upper == "ROUND":
            inner += 2
        if tokens[at - 1].upper == "ROUND" and tokens[inner].text == "(":
            value = sql[tokens[inner].end : tokens[closing(tokens, inner)].start]
            changes.append((tokens[at - 1].start, tokens[closing(tokens, at)].end, value))
    return replaced(sql, changes)


def rounded(value: str, places: int, scale: int, mark: str = "") -> str:
    """Return SQL that rounds a float to `scale`, if its exact value has so many `places`."""
    if places > scale:  # by way of a whole number, since 0.475 as a float is below the half
        value = f"round(round(({value}) * 1e{places}) / 1e{places - scale}) / 1e{scale}"
        return f"round({mark}{value}, {scale})"
    return f"round({mark}({value}), {places})"


def places_of_literal(text: str) -> int | None:
    """Return the places of a number such as 0.19; None for other forms, such as 1e-3."""
    literal = _LITERAL.fullmatch(text)
    return len(literal[1]) if literal else None


def _rounded(value: str, places: int, scale: int) -> str:
    return rounded(value, places, scale, f"{MARK} ")


def _sums(tokens: Tokens, scales: Scales) -> Iterator[tuple[Tokens, int]]:
    """Yield the longest expressions of only `+ - *` and known numbers, with their places."""
    for is_border, group in groupby(tokens, lambda token: _is_border(token, tokens[0].depth)):
        part = [*group]
        is_list = part[0].text == "(" and closing(part, 0) == len(part) - 1  # as after IN
        if not (is_border or is_list) and (places := _places(part, scales)) is not None:
            yield part, places
            continue
        for at, token in enumerate(part):
            is_open = at == 0 or part[at - 1].upper in _OPENERS
            if token.text == "(" and token.depth == part[0].depth and is_open:
                yield from _sums(part[at + 1 : closing(part, at)], scales)


def _is_border(token: Token, depth: int) -> bool:
    return token.depth == depth and (token.upper or token.text) in _BORDERS


def _places(tokens: Tokens, scales: Scales) -> int | None:
    """Return the places of an expression's exact result; None if it is not that simple.

    Of a list, that is the most that any of its values has.
    """
    most = product = at = 0
    while at < len(tokens):
        token = tokens[at]
        places: int | None = 0
        follows_value = at > 0 and tokens[at - 1].text not in (*_SIGNS, ",")
        is_choice = token.upper in _CHOICES and [t.text for t in tokens[at + 1 : at + 2]] == ["("]
        if token.text in (*_SIGNS, ","):
            product = 0 if follows_value and token.text != "*" else product
        elif follows_value:
            return None
        elif token.text == "(" or is_choice:
            start, at = at + is_choice, closing(tokens, at + is_choice)
            places = _places(tokens[start + 1 : at], scales)
        elif token.kind == "number":
            places = places_of_literal(token.text)
        else:
            places = scales.get(token.name) if token.kind in ("word", "quoted") else None
        if places is None:
            return None
        product += places
        most, at = max(most, product), at + 1
    return most
