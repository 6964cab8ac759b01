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

    @property
    def is_lower_bound(self) -> bool:
        """Whether equal values count as lying above the parameter."""
        return self.sign in ("<", ">=")


@lru_cache(maxsize=128)
def comparisons_in(encoded: bytes) -> dict[int, Comparison | None]:
    """Return the comparison of each slot, given the encoded text. One that has several has none."""
    tokens = single_tokens(encoded.rstrip(b"\0").decode())
    found: dict[int, Comparison | None] = {}
    slots: dict[str, int] = {}
    count = 0
    for at, token in enumerate(tokens):
        if token.kind != "parameter":
            continue
        if token.text[0] == "?":
            slot = count if token.text == "?" else int(token.text[1:]) - 1
        else:
            slot = slots.setdefault(token.text, count)
        count = max(count, slot + 1)
        comparison = _comparison(tokens, at)
        found[slot] = comparison if found.get(slot, comparison) == comparison else None
    return found


def _comparison(tokens: Tokens, at: int) -> Comparison | None:
    before, after = tokens[max(at - 3, 0) : at][::-1], tokens[at + 1 : at + 4]
    if len(before) > 1 and before[0].upper == "BETWEEN":
        return Comparison(before[1].name, ">=")
    if (sign := _signs(before)) and len(sign) < len(before):
        return Comparison(before[len(sign)].name, sign[::-1])
    if (sign := _signs(after)) and len(sign) < len(after):
        return Comparison(after[len(sign)].name, sign.translate(_MIRROR))
    return None


def _signs(tokens: Tokens) -> str:
    return "".join(takewhile(_SIGNS.__contains__, (token.text for token in tokens)))
