"""PRAGMA dqlite_program, with values that no driver sends."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.support.raw import Refused

WRONG = [
    *("", "zone", "zone ", "zone 1 2", "zone 99999999999999999999", "zone 0 5 x", "lines"),
    *("zone 0" + " 1 1" * 600, "function f -7", f"function {'f' * 300} 1", "collation other -2 a"),
]


@pytest.mark.parametrize("value", WRONG, ids=lambda value: value[:20])
def test_invalid_value_of_pragma_dqlite_program_is_refused(raw, value):
    with pytest.raises(Refused, match="dqlite_program needs"):
        raw.execute(f"PRAGMA dqlite_program = '{value}'")
    assert raw.query("SELECT * FROM t") == [(1, "x")]


def test_connection_can_declare_at_most_200_placeholder_functions(raw):
    with pytest.raises(Refused, match="at most 200"):
        raw.execute(";".join(f"PRAGMA dqlite_program = 'function f{n} 1'" for n in range(300)))


def test_placeholder_collation_cannot_corrupt_an_index(raw, connect):
    raw.execute("INSERT INTO t (a) VALUES ('b'), ('A'), ('b ')")
    for name in ("nocase", "rtrim", "binary"):
        raw.execute(f"CREATE INDEX by_{name} ON t (a COLLATE {name})")
    for name in ("nocase", "rtrim", "binary"):
        raw.execute(f"PRAGMA dqlite_program = 'collation {name} -2'")
        with pytest.raises(Refused, match="collation"):
            raw.execute("INSERT INTO t (a) VALUES ('c')")
        with suppress(Refused):
            raw.execute("REINDEX")
    assert connect().query("PRAGMA integrity_check") == [("ok",)]
    connect().execute("INSERT INTO t (a) VALUES ('c')")
    assert connect().query("SELECT count(*) FROM t") == [(5,)]
