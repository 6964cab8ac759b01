"""The tables of docs/reference/errors.md say what the classes and the codes do."""

from __future__ import annotations

import re
from pathlib import Path

import dqlite_dbapi
from dqlite_dbapi import errors

PAGE = (Path(__file__).resolve().parents[2] / "docs/reference/errors.md").read_text("utf-8")


def test_documented_error_classes_match_their_real_bases_and_flags() -> None:
    rows = re.findall(r"^\| `(\w+)` \| `(\w+)` \|(.*?)\|", PAGE, re.M)
    for name, base, flags in rows:
        kind = getattr(dqlite_dbapi, name)
        assert kind.__base__.__name__ == base, name
        for flag in ("retryable", "ambiguous", "disconnect"):
            assert getattr(kind, f"is_{flag}") == (flag in flags), (name, flag)
    public = [getattr(dqlite_dbapi, name) for name in dqlite_dbapi.__all__]
    kinds = [each for each in public if isinstance(each, type) and issubclass(each, errors.Error)]
    assert {each.__name__ for each in kinds} == {"Error", "DatabaseError", *(r[0] for r in rows)}


def test_documented_error_codes_match_their_real_names_and_classes() -> None:
    rows = re.findall(r"^\| (\d+) \| `(\w+)` \| `(\w+)` \|", PAGE, re.M)
    assert rows
    for code, name, kind in rows:
        error = errors.from_failure(int(code), "")
        public = next(each for each in type(error).__mro__ if each.__name__ in dqlite_dbapi.__all__)
        assert (error.name, public.__name__) == (name, kind), code
