"""Rows that have arrived, while one thread fetches them and another reads ahead."""

from __future__ import annotations

from dqlite_dbapi.core.rows import RowBuffer


def test_appending_rows_does_not_shift_the_fetch_position():
    rows = RowBuffer(("a",), [(1,), (2,), (3,)], more=True)
    rows.take(1)
    index = rows.index  # as a thread has read it that fetches a row
    rows.extend([(4,), (5,)])
    assert rows.rows[index] == (2,)
    assert (rows.take(1), rows.take_all()) == ([(2,)], [(3,), (4,), (5,)])
