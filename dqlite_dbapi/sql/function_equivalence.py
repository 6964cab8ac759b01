"""Checks whether a program's SQL function behaves like SQLite's function of the same name.

Many programs define functions that SQLite has since added, such as `sqrt` or `median`. If the name
does not decide, the function is tested on samples.
"""

from __future__ import annotations

import math
import string
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise, product
from typing import Any

_SAME_NAME = (
    *("acos", "acosh", "asin", "asinh", "atan", "atan2", "atanh", "ceil", "cos", "cosh", "degrees"),
    *("exp", "floor", "log10", "log2", "pow", "radians", "sin", "sinh", "sqrt", "tan", "tanh"),
    "trunc",
)
#: The Python equivalents of SQLite's functions, by SQL name.
_EQUIVALENTS: dict[str, object] = {
    **{name: getattr(math, name) for name in _SAME_NAME},
    **{"abs": math.fabs, "ceiling": math.ceil, "ln": math.log, "mod": math.fmod, "power": math.pow},
    **{"log": math.log10, "max": max, "min": min},
}
#: Patterns and texts for which the functions that programs call `regexp` differ, and whether the
#: members' one matches: some take the text first, match at its beginning only, or ignore case.
SEARCHES = {("a.c", "abc"): True, ("b", "abc"): True, ("B", "abc"): False}
#: The same for those that differ in texts of several lines only.
SEARCHES_IN_LINES = {("^b", "a\nb"): False, ("a.b", "a\nb"): False}
#: Values of a group of rows, and the second arguments of an aggregate that has two.
_GROUPS = (
    *((3, 1, 10), (40, 10, 10, 25, 70, 55), (2.5, -1.0, 8.0, 0.25), (0.1, 0.2, 0.0), (7,)),
    *((4, None, 0, 9), ("b", "Ä", "a", "b", "", "C"), ("b", None, "a"), ("1.50", "2.25")),
    *(("a", "B"), ("10", "9")),
)
_SECOND_ARGUMENTS = (0.5, 0.25, 25, 50, "; ")
_LETTERS = f"{string.ascii_letters} "
_ASCII = "".join(map(chr, range(1, 128)))
#: Stands for all other characters in an alphabet; their order among each other is never known.
_NON_ASCII = "Äé²Жω東Ａ"
#: Characters for which a program's NOCASE may be SQLite's, largest set first. One that compares
#: upper case has the six signs between Z and a in another place.
_ALPHABETS = (_ASCII, _ASCII[:90] + _ASCII[96:], _LETTERS + string.digits, _LETTERS)
_WORDS = ("", "a", "A", "ab", "aB", "b", "a b", "a ", "aa", "ch", "ci", "d", "z", "the b", "Ab c")
_NUMBERED = ("2", "10", "a2", "a10", "a02")
_SORT_KEYS: dict[str, Callable[[str], bytes]] = {
    "binary": str.encode,
    "nocase": lambda text: text.encode().lower(),
    "rtrim": lambda text: text.encode().rstrip(b" "),
}


def is_equivalent(name: str, function: object) -> bool:
    """Whether SQLite's function `name` computes what this one of Python's does."""
    return name in _EQUIVALENTS and _EQUIVALENTS[name] is function


def finds(regexp: Any, searches: dict[tuple[str, str], bool]) -> bool:
    """Whether a program's `regexp` gives the results of `searches`."""
    try:
        return all(bool(regexp(*each)) is expected for each, expected in searches.items())
    except Exception:  # it expects other arguments
        return False


def aggregated(aggregate: Any, parameters: int) -> Iterator[tuple[list[tuple[Any, ...]], Any]]:
    """Yield samples: rows of arguments, and what the program's class makes of them."""
    extras: list[tuple[object, ...]] = [()] if parameters in (1, -1) else []
    if parameters in (2, -1):
        extras += [(each,) for each in _SECOND_ARGUMENTS]

    for group, extra in product(_GROUPS, extras):
        rows = [(value, *extra) for value in group]
        try:
            state = aggregate()
            for row in rows:
                state.step(*row)
            yield rows, state.finalize()
        except Exception:  # noqa: S112 - the program has no such rows
            continue


def is_same_value(one: object, other: object, *, is_exact: bool) -> bool:
    """Whether two results are equal; without `is_exact`, up to the last digits of a float."""
    if not is_exact and isinstance(one, (int, float)) and isinstance(other, (int, float)):
        return math.isclose(one, other, rel_tol=1e-12)
    return one == other


def is_same_order(name: str, compare: Any) -> bool:
    """Whether a program's collation orders all texts as SQLite's of that name does."""
    others = (*_NON_ASCII, *_NON_ASCII.swapcase(), "ß", "ss", "é", "e\u0301")
    return _sorts_alike(name, compare, (*_ASCII, *_WORDS, *_NUMBERED, *others))


def known_alphabet(name: str, compare: Any) -> str:
    """Return the characters that a program's NOCASE orders as SQLite's does; "" for others."""
    if name != "nocase":
        return ""

    for alphabet in _ALPHABETS:
        numbered = _NUMBERED if "0" in alphabet else ()
        words = (*alphabet, *_WORDS, *numbered)
        if _sorts_alike(name, compare, words):
            is_after = all(_sorts_alike(name, compare, ("z", "~", each)) for each in _NON_ASCII)
            return alphabet + (_NON_ASCII[0] if is_after else "")
    return ""


def _sorts_alike(name: str, compare: Any, texts: Sequence[str]) -> bool:
    """Whether `compare` puts each of the texts before or beside the next, as SQLite does."""
    key = _SORT_KEYS[name]
    texts = sorted(texts, key=key)
    try:
        return all(
            compare(one, other) == 0 if key(one) == key(other) else compare(one, other) < 0
            for one, other in pairwise(texts)
        )
    except Exception:  # it expects other arguments
        return False
