"""Finds the comparisons in which the parameters of a statement stand."""

from __future__ import annotations

from functools import lru_cache
from itertools import takewhile
from typing import NamedTuple

from dqlite_dbapi.sql.tokenizer import Tokens, single_tokens

_SIGNS = frozenset({"<", ">", "=", "!"})
_MIRROR = str.maketrans("<>", "><")


class Comparison(NamedTuple):
    """The name and the sign before a parameter, as `at` and `<` in `at < ?` and in `? > at`."""

    name: str
    sign: str
    #: Whether the other side is a call such as `datetime(at)`, whose time has no fraction.
    is_cut: bool = False

    @property
    def needs_short_time(self) -> bool:
        """Whether a full second has to lack its fraction, to meet a time that lacks it."""
        return self.sign in ("<", ">=") or self.is_cut


@lru_cache(maxsize=128)
def comparisons_in(encoded: bytes) -> dict[int, Comparison | None]:
    """Return the comparison of each slot, given the encoded text. One that has several has none."""
    tokens = single_tokens(encoded.rstrip(b"\0").decode())
    found: dict[int, Comparison | None] = {}
    slots: dict[str, int] = {}
    count = start = 0
    for at, token in enumerate(tokens):
        if token.kind != "parameter":
            continue
        if token.text[0] == "?":
            slot = count if token.text == "?" else int(token.text[1:]) - 1
        else:
            slot = slots.setdefault(token.text, count)
        count = max(count, slot + 1)
        if tokens[at - 1].text != "," or tokens[at - 2].kind != "parameter":
            start = at
        comparison = _comparison(tokens, start, at)
        found[slot] = comparison if found.get(slot, comparison) == comparison else None
    return found


def _comparison(tokens: Tokens, start: int, at: int) -> Comparison | None:
    """`start`: the first of the parameters with which it stands in a list."""
    words = [token.upper or token.text for token in tokens[max(start - 3, 0) : start]]
    if words[-1:] == ["BETWEEN"]:
        return _with_left(tokens, start - 2, ">=")
    if words[::2] == ["BETWEEN", "AND"]:
        return _with_left(tokens, start - 4, "<=")
    if words[-2:] == ["IN", "("]:
        return _with_left(tokens, start - 3, "=")
    if sign := _signs(tokens[max(at - 2, 0) : at][::-1]):
        return _with_left(tokens, at - len(sign) - 1, sign[::-1])
    if (sign := _signs(tokens[at + 1 : at + 3])) and at + len(sign) + 1 < len(tokens):
        right = tokens[at + len(sign) + 1 : at + len(sign) + 4]
        return Comparison(right[0].name, sign.translate(_MIRROR), _is_cut(right))
    return None


def _with_left(tokens: Tokens, last: int, sign: str) -> Comparison:
    """Return the comparison whose left side ends with the token at `last`."""
    last -= tokens[last].upper == "NOT"
    first = last
    while first > 0 and tokens[last].text == ")" and tokens[first].kind != "word":
        first -= 1
        while first > 0 and tokens[first].depth > tokens[last].depth:
            first -= 1
    return Comparison(tokens[last].name, sign, _is_cut(tokens[first : last + 1]))


def _is_cut(tokens: Tokens) -> bool:
    """Whether tokens begin with a call that gives a time in whole seconds."""
    match [token.text.lower() for token in tokens[:3]]:
        case ["datetime" | "strftime", "(", first]:
            return "%f" not in first
    return False


def _signs(tokens: Tokens) -> str:
    return "".join(takewhile(_SIGNS.__contains__, (token.text for token in tokens)))
