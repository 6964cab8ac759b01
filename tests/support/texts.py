"""Texts made of what shells, terminals, Markdown, CSV, SQL and spreadsheets give a meaning."""

from __future__ import annotations

import random

_PARTS = [
    *" \t\n\r!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~\x07\x7f\x85\xa0\u2028\u202e\u200d",
    *("\r\n", "\x1b[31m", "[/b]", "[red]", "__", "&amp;", "&#65;", "<1@a.example>", "--", "/*"),
    *("a", "b", "n", "17", "é", "山", "😀", "$HOME", "<b>", "[a](b)", "  "),
]


def odd_texts(count: int, seed: int = 0) -> list[str]:
    """Return the same texts for the same seed; none is empty."""
    chance = random.Random(seed)
    return ["".join(chance.choices(_PARTS, k=chance.randint(1, 6))) for _ in range(count)]
