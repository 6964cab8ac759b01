"""The C codec runs on each Python, whichever has compiled it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

SOURCES = sorted((Path(__file__).resolve().parents[3] / "native" / "rows").glob("*.[ch]"))


@pytest.mark.parametrize(
    "pattern",
    [
        # With the headers of 3.13 and later, Pythons before that raise a SystemError.
        r'"[^"\n]*[syzuUZt]#[^"\n]*"',
        # With those of 3.12, these take no reference, which Pythons before that still count.
        r"Py_RETURN_\w+",
    ],
    ids=["a format with a length", "a macro that returns a constant"],
)
def test_c_sources_avoid_constructs_that_break_older_pythons(pattern):
    assert SOURCES
    found = {path.name: re.findall(pattern, path.read_text(encoding="utf-8")) for path in SOURCES}
    assert {name: uses for name, uses in found.items() if uses} == {}
