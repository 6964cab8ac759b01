"""Row and row factories: beside `sqlite3.Row` on sqlite3's own cursors, then on a real member."""

from __future__ import annotations

import copy
import pickle
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import product, starmap

import pytest

from dqlite_dbapi.errors import ProgrammingError
from dqlite_dbapi.rowfactory import (
    Row,
    class_row,
    dataclass_row,
    dict_row,
    make_maker,
    namedtuple_row,
    scalar_row,
    tuple_row,
)

pytestmark = pytest.mark.versions

MADE_BY_MAKER = "maker"
TEXT = "Österreich"


@pytest.fixture
def library():
    """A connection of sqlite3, whose cursors our factories serve as well."""
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


@pytest.fixture(params=[sqlite3.Row, Row, MADE_BY_MAKER], ids=["sqlite3", "ours", "maker"])
def fetch(request, library):
    """The first row of a SELECT: as `sqlite3.Row`, as `Row(cursor, row)`, or by `Row.maker`."""

    def run(sql, *values):
        if request.param is not MADE_BY_MAKER:
            library.row_factory = request.param
            return library.execute(sql, values).fetchone()
        cursor = library.execute(sql, values)
        return Row.maker(tuple(column[0] for column in cursor.description))(cursor.fetchone())

    return run


class TestRow:
    def test_row_supports_indexes_and_slices(self, fetch):
        row = fetch("SELECT 1 AS a, 2 AS b, 3 AS c")
        assert [row[0], row[-1], row[1], row[-3], row[True]] == [1, 3, 2, 1, 2]
        ends = [None, *range(-2, 6)]
        for part in starmap(slice, product(ends, ends, [None, 2, -1, -2])):
            assert row[part] == (1, 2, 3)[part]

    def test_row_lookup_by_name_ignores_case(self, fetch):
        row = fetch("SELECT 1 AS a_1, 2 AS B, 3 AS 'ÿ'")
        assert [row["a_1"], row["A_1"], row["b"], row["B"], row["ÿ"]] == [1, 1, 2, 2, 3]

    def test_duplicate_name_returns_the_first_column(self, fetch):
        assert fetch("SELECT 1 AS a, 2 AS A, 3 AS a")["a"] == 1

    @pytest.mark.parametrize(
        "key",
        [
            *("c", "a ", "a\x11", "b1", "", "Ÿ", "ß", "a_\x11", "a\x7f1"),
            *(3, -4, 2**100, 2**1000, 1.0, 1j, None),
        ],
    )
    def test_unknown_keys_raise_index_error(self, fetch, key):
        with pytest.raises(IndexError):
            fetch("SELECT 1 AS a, 2 AS 'ÿ', 3 AS a_1")[key]

    def test_row_is_a_sequence_with_keys(self, fetch):
        row = fetch("SELECT 1 AS a, 'x' AS b, NULL AS c")
        assert isinstance(row, Sequence)
        assert (len(row), tuple(row), list(reversed(row))) == (3, (1, "x", None), [None, "x", 1])
        assert list(row) == list(row) == [1, "x", None]
        assert "x" in row
        assert "a" not in row
        assert row.keys() == ["a", "b", "c"]
        assert dict(row) == {"a": 1, "b": "x", "c": None}

    def test_rows_are_equal_by_names_and_values_and_hashable(self, fetch):
        row, same = fetch("SELECT 1 AS a, 2 AS b"), fetch("SELECT 1 AS a, 2 AS b")
        assert row == same
        assert hash(row) == hash(same)
        others = ("1 AS a, 3 AS b", "1 AS a, 2 AS c", "1 AS b, 2 AS a", "2 AS b, 1 AS a")
        for other in (*(fetch(f"SELECT {each}") for each in others), (1, 2), object()):
            assert (row == other, row != other) == (False, True)
        for compare in (row.__lt__, row.__le__, row.__gt__, row.__ge__):
            assert compare(same) is NotImplemented
        with pytest.raises(TypeError):
            _ = row < same

    def test_repr_shows_names_and_values(self):
        shown = repr(Row.maker(("id", "name"))((7, "x")))
        assert all(part in shown for part in ("id", "7", "name", "'x'"))

    def test_row_can_be_copied_and_pickled(self):
        row = Row.maker(("id", "name"))((7, "x"))
        for other in (copy.copy(row), copy.deepcopy(row), pickle.loads(pickle.dumps(row))):  # noqa: S301
            assert other == row
            assert other["NAME"] == "x"

    def test_row_refuses_new_attributes(self):
        with pytest.raises(AttributeError):
            Row.maker(("a",))((1,)).other = 1

    def test_row_without_columns_is_empty(self):
        row = Row.maker(())(())
        assert (len(row), row.keys()) == (0, [])


@dataclass
class Point:
    x: int
    y: int = 0


class Loose:
    def __init__(self, x, **others):
        self.x, self.others = x, others


class Shouting(Row):
    """A subclass with a constructor of its own, in sqlite3's style."""

    def __init__(self, cursor, values):
        super().__init__(cursor, tuple(str(value).upper() for value in values))


class Plain(Row):
    @property
    def first(self):
        return self[0]


class Summing:
    """A factory of the user's that looks at names once."""

    def maker(self, names):
        return lambda values: (len(names), sum(values))


def listed(cursor, row):
    return [column[0] for column in cursor.description], list(row)


FACTORIES = [
    (tuple_row, (1, 2)),
    (dict_row, {"x": 1, "y": 2}),
    (namedtuple_row, (1, 2)),
    (scalar_row, 1),
    (class_row(Point), Point(1, 2)),
    (dataclass_row(Point), Point(1, 2)),
    (Row, Row.maker(("x", "y"))((1, 2))),
    (listed, (["x", "y"], [1, 2])),
    (lambda cursor, row: type(cursor).__name__, "Cursor"),
]
QUERY = "SELECT 1 AS x, 2 AS y"


@pytest.mark.parametrize(("factory", "row"), FACTORIES)
def test_row_factories_work_with_sqlite3_and_with_the_driver(library, factory, row):
    library.row_factory = factory
    assert library.execute(QUERY).fetchone() == row
    library.row_factory = None
    cursor = library.execute(QUERY)
    maker = make_maker(factory, cursor, ("x", "y"))
    assert (maker or tuple)(cursor.fetchone()) == row


@pytest.mark.parametrize("factory", [None, tuple_row])
def test_tuple_rows_need_no_conversion(library, factory):
    assert make_maker(factory, library.cursor(), ("x",)) is None


def test_factory_with_a_maker_method_gets_the_column_names():
    maker = make_maker(Summing(), None, ("a", "b"))
    assert [maker((1, 2)), maker((3, 4))] == [(2, 3), (2, 7)]


@pytest.mark.parametrize(("factory", "values"), [(Shouting, ["A", "B"]), (Plain, ["a", "b"])])
def test_row_subclasses_work_as_factories(library, factory, values):
    cursor = library.execute("SELECT 1 AS x, 2 AS y")
    row = make_maker(factory, cursor, ("x", "y"))(("a", "b"))
    assert type(row) is factory
    assert list(row) == values
    assert row["Y"] == values[1]


def test_sqlite3_row_as_a_factory_gives_the_drivers_row(library):
    row = make_maker(sqlite3.Row, library.execute(QUERY), ("x", "y"))((1, 2))
    assert isinstance(row, Row)
    assert row["X"] == 1


def test_row_maker_does_not_keep_the_cursor_alive(library):
    class Watched(sqlite3.Cursor):
        gone = False

        def __del__(self):
            Watched.gone = True

    cursor = library.cursor(Watched)
    cursor.maker = make_maker(listed, cursor, ())
    del cursor
    assert Watched.gone


@pytest.mark.parametrize(
    ("name", "field"),
    [
        ("id", "id"),
        ("count(*)", "count___"),
        ("t.id", "t_id"),
        ("1", "f1"),
        ("_x", "f_x"),
        ("class", "class_"),
        ("", "_0"),
        ("\u00e9t\u00e9", "\u00e9t\u00e9"),
        ("\u00b2", "_0"),
        ("a b", "a_b"),
    ],
)
def test_column_names_become_valid_namedtuple_fields(name, field):
    assert namedtuple_row.maker((name,))((5,))._fields == (field,)


def test_namedtuple_rows_allow_duplicate_column_names():
    row = namedtuple_row.maker(("id", "id", "name"))((1, 2, "x"))
    assert (row.id, row[1], row.name) == (1, 2, "x")
    assert type(namedtuple_row.maker(("id", "id", "name"))((3, 4, "y"))) is type(row)


@pytest.mark.parametrize(
    ("cls", "names", "named"),
    [
        (Point, ("x", "z"), "z"),
        (Point, ("y",), "x"),
        (Point, ("x", "y", "x"), "x"),
        (Loose, ("other",), "x"),
    ],
)
def test_class_row_error_names_the_mismatched_column(cls, names, named):
    with pytest.raises(ProgrammingError) as caught:
        class_row(cls).maker(names)((1,) * len(names))
    assert repr(named) in str(caught.value)


def test_class_row_needs_no_annotation_of_the_class():
    scope = {}
    exec(compile("def make(id: Unknown): return id", "", "exec", dont_inherit=True), scope)  # noqa: S102
    assert class_row(scope["make"]).maker(("id",))((1,)) == 1
    with pytest.raises(ProgrammingError, match="'id'"):
        class_row(scope["make"]).maker(())(())


def test_class_row_supports_defaults_and_extra_keywords():
    assert class_row(Point).maker(("x",))((5,)) == Point(5)
    assert class_row(Loose).maker(("x", "z"))((1, 2)).others == {"z": 2}
    assert class_row(dict).maker(("x", "z"))((1, 2)) == {"x": 1, "z": 2}


@pytest.mark.parametrize("wrong", [int, Point(1), Loose])
def test_dataclass_row_refuses_anything_but_a_dataclass(wrong):
    with pytest.raises(TypeError):
        dataclass_row(wrong)


# -- on a member


@pytest.mark.parametrize(
    ("factory", "row"),
    [*FACTORIES[:-1], (None, (1, 2)), (sqlite3.Row, Row.maker(("x", "y"))((1, 2)))],
)
def test_factory_can_be_set_as_an_option_or_an_attribute(connect, factory, row):
    connection = connect()
    own = connection.cursor()
    own.row_factory = connection.row_factory = factory
    for owner in (connect(row_factory=factory), connection, own):
        assert owner.execute(QUERY).fetchone() == row
        cursor = owner.execute(f"{QUERY} UNION ALL SELECT 1, 2")
        assert [*cursor.fetchmany(1), *cursor.fetchall()] == [row, row]
        assert list(owner.execute(QUERY)) == [row]


def test_a_factory_can_be_set_later(connection):
    connection.row_factory = scalar_row
    assert connection.execute(QUERY).fetchall() == [1]
    cursor = connection.cursor()
    cursor.row_factory = None
    assert cursor.execute(QUERY).fetchall() == [(1, 2)]
    cursor.row_factory = dict_row
    assert cursor.execute(QUERY).fetchone() == {"x": 1, "y": 2}


def test_cursor_factory_overrides_only_that_cursor(connect):
    connection = connect(row_factory=scalar_row)
    cursor = connection.cursor(row_factory=dict_row)
    assert cursor.execute(QUERY).fetchone() == {"x": 1, "y": 2}
    assert connection.cursor().execute(QUERY).fetchone() == 1


def test_a_factory_makes_every_row_of_a_long_result(connect):
    connection = connect(row_factory=scalar_row)
    count = "WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 2999)"
    assert list(connection.execute(f"{count} SELECT i FROM n")) == list(range(3000))


def test_a_class_that_does_not_fit_leaves_the_connection_usable(connect):
    connection = connect(row_factory=class_row(Point))
    with pytest.raises(ProgrammingError):
        connection.execute("SELECT 1 AS z").fetchall()
    assert connection.execute(QUERY).fetchone() == Point(1, 2)


def test_a_cursor_keeps_the_factory_it_was_made_with(connection):
    old = connection.cursor()
    connection.row_factory = dict_row
    assert old.execute("SELECT 1").fetchone() == (1,)
    assert connection.execute("SELECT 1 AS a").fetchone() == {"a": 1}


def test_factory_error_is_raised_by_fetch(connection):
    connection.row_factory = lambda cursor, row: 1 // 0
    cursor = connection.execute("SELECT 1")
    with pytest.raises(ZeroDivisionError):
        cursor.fetchone()
    connection.row_factory = None
    assert connection.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.parametrize(
    ("factory", "expected"),
    [
        (str, TEXT),
        (bytes, TEXT.encode()),
        (bytearray, bytearray(TEXT.encode())),
        (lambda data: data, TEXT.encode()),
        (lambda data: str(data, "ascii", "ignore"), "sterreich"),
    ],
)
def test_text_factory_converts_only_text_values(connection, factory, expected):
    assert connection.text_factory is str
    connection.text_factory = factory
    (text, blob, number, null) = connection.execute("SELECT ?, x'00', 1, NULL", (TEXT,)).fetchone()
    assert (text, type(text)) == (expected, type(expected))
    assert (blob, number, null) == (b"\0", 1, None)
