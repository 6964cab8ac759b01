"""Loads CSV files into tables, for the shell and `dqlite-py load`.

A file is read twice: to check it and to find types, then to insert its rows. They are inserted in
batches by `core.resumable`, each exactly once. The table `dqlite_csv_load` records the progress, in
a row for each file and target table.
"""

# ruff: noqa: S608 - names cannot be parameters; they are quoted
from __future__ import annotations

import gc
import marshal
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import click

import dqlite_dbapi
from dqlite_dbapi import Connection, Error, IntegrityError, Options
from dqlite_dbapi.cli.csv_file import CsvFile, Report, RowReader
from dqlite_dbapi.cli.csv_types import MISSING, ColumnTypes, as_blob, is_grouped, with_point
from dqlite_dbapi.core.own_tables import CSV_LOAD_TABLE
from dqlite_dbapi.core.resumable import BEGINNING, Place, Record, ResumableLoad
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import quoted

#: The most rows and characters of one transaction. Members refuse too large ones.
_MOST_ROWS, _MOST_TEXT = 10_000, 1 << 20
#: Rows that are looked at together to find types.
_PIECE = 1000
#: Types that SQLite stores as text.
_TEXT = re.compile("CHAR|CLOB|TEXT", re.IGNORECASE)
#: What is a value rather than a name: a number, a date or a time. Years are names in many tables.
_VALUE = re.compile("(?!(?:19|20)[0-9]{2}$)[-+]?[0-9][-+0-9.:/ ]*").fullmatch
#: Types of columns that have numbers.
_NUMERIC = re.compile("INT|REAL|FLOA|DOUB|NUM|DEC", re.IGNORECASE)
_CREATE_STATE = (
    f"CREATE TABLE IF NOT EXISTS {CSV_LOAD_TABLE} (target TEXT, file TEXT, rows INTEGER NOT NULL,"
    " digest TEXT NOT NULL, PRIMARY KEY (target, file)) WITHOUT ROWID"
)
_OWN_ROW = f"FROM {CSV_LOAD_TABLE} WHERE target = ? AND file = ?"
_READ_STATE = f"SELECT rows, digest {_OWN_ROW}"
_WRITE_STATE = f"REPLACE INTO {CSV_LOAD_TABLE} (rows, digest, target, file) VALUES (?, ?, ?, ?)"


class CsvOptions(NamedTuple):
    """How to read a file: None recognises the `separator` and the `encoding`.

    `types`: declared types of new columns by name. `null`: a text that stands for NULL.
    `decimal_comma`: 1,5 is a number. `resume`: go on with an interrupted load of the file; False:
    insert all of its rows. `has_quotes`: False if quotation marks belong to the values. `skip`:
    number of lines above the table.
    """

    separator: str | None = None
    encoding: str | None = None
    types: Mapping[str, str] = {}
    null: str | None = None
    decimal_comma: bool = False
    resume: bool = True
    has_quotes: bool = True
    skip: int = 0


class Imported(NamedTuple):
    """The result: number of rows, how many an earlier load had inserted, and what to tell."""

    rows: int
    resumed: int
    notes: list[str]


def import_csv(
    options: Options,
    path: Path,
    table: str,
    wanted: CsvOptions = CsvOptions(),  # noqa: B008 - it cannot be changed
    report: Report = lambda done, total, title: None,
) -> Imported:
    """Insert the rows of a file into a table.

    A missing table gets its columns from the first line, with types that fit all values. If the
    table exists, the first line is a header if it names columns of the table, otherwise a row. An
    empty text is NULL, except in a column of text. `report` is called with the number of bytes that
    were read and that of all, first while the file is checked, then while its rows are inserted.

    `ClickException` names a line that is wrong; nothing was inserted then. The errors of the driver
    name the lines that a member refuses, and say how many rows before them are in the table.
    """
    file = CsvFile(path, wanted.separator, wanted.encoding, report, wanted.has_quotes, wanted.skip)
    steady = dqlite_dbapi.parse_options(
        options, autocommit=True, consistency="leader", transaction_timeout=None
    )
    with closing(dqlite_dbapi.connect(steady)) as connection, _uncollected():
        return _Import(connection, file, table, wanted).run()


@contextmanager
def _uncollected() -> Iterator[None]:
    """Switch Python's garbage collector off, which would look at each row several times."""
    is_on = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if is_on:
            gc.enable()


class _Column(NamedTuple):
    name: str
    declared: str


class _Batches:
    """Reads the rows that are to be inserted, and hashes them."""

    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._hash = blake2b(digest_size=16)
        self.place = BEGINNING

    def take(self, count: int = _MOST_ROWS) -> list[list[str]]:
        """Return up to `count` rows; none at the end."""
        rows = self._rows.take(count, _MOST_TEXT)
        if rows:
            # A list is written as 5 bytes with its length, and then its items. Without these bytes
            # the hash does not depend on where batches end.
            self._hash.update(memoryview(marshal.dumps(rows, 2))[5:])
            self.place = Place(self.place.position + len(rows), self._hash.hexdigest())
        return rows

    def skip(self, count: int) -> int:
        """Read up to `count` rows without using them; returns how many there were."""
        return len(self.take(count))


class _Import:
    """One load of a file into a table."""

    def __init__(
        self, connection: Connection[Any], file: CsvFile, table: str, wanted: CsvOptions
    ) -> None:
        self._connection = connection
        self._file = file
        self._table = table
        self._wanted = wanted
        self._key = (table.lower(), file.path.name)
        record = Record(CSV_LOAD_TABLE, _READ_STATE, _WRITE_STATE, self._key)
        self._load = ResumableLoad(connection.executor, record, self._conflict)
        self._header = 0  # rows before the first to be inserted
        self._taken = 0  # rows of the last batch before the one that a member has refused
        self._notes: list[str] = []
        self._grouped: list[bool] = []  # whether points separate thousands, for each column

    def run(self) -> Imported:
        """Check the file, make the table if it is missing, and insert what it lacks."""
        header, found = self._read()
        names = distinct(header)
        columns = self._columns()
        is_new = not columns
        if is_new:
            self._create(names, found)
            self._notes = _notes(header, names)
            columns = self._columns()
        else:
            self._notes = _kept_types(self._wanted.types, columns)
        as_written = {name.lower() for name in header}
        has_header = not columns.keys().isdisjoint(as_written | {name.lower() for name in names})
        if not has_header:
            names = list(columns)
            self._notes += _doubts(header, columns.values())
        elif len(as_written) == len(header) and columns.keys() >= as_written:
            names = header
        chosen = [columns[name.lower()] for name in names if name.lower() in columns]
        if len(set(chosen)) != len(header):
            self._refuse_names(header, columns, has_header)
        self._notes += self._number_notes(chosen, found, is_new)
        rows = self._file.rows("load")
        self._header = len(rows.take(int(has_header), _MOST_TEXT))
        batches = _Batches(rows)
        resumed = self._connection._run(self._begin(batches))
        self._insert_all(batches, chosen)
        self._connection._run(self._load.transaction(self._forget))
        return Imported(self._load.place.position, resumed, self._notes)

    # -- the file and the table

    def _read(self) -> tuple[list[str], ColumnTypes]:
        """Read the whole file; return its first row, and the types of the others."""
        rows = self._file.rows("check")
        first = rows.take(1, _MOST_TEXT)
        if not first:
            raise click.ClickException(f"{self._file.path} is empty")
        found = ColumnTypes(len(first[0]))
        as_written = self._wanted.null is None and not self._wanted.decimal_comma
        # Where the decimal sign is a comma, semicolons separate the values.
        self._grouped = [self._wanted.decimal_comma or self._file.separator == ";"] * len(first[0])
        while piece := rows.take(_PIECE, _MOST_TEXT):
            if any(self._grouped):
                pairs = zip(self._grouped, zip(*piece, strict=True), strict=True)
                self._grouped = [so_far and is_grouped(column) for so_far, column in pairs]
            found.see(piece if as_written else map(self._known, piece))
        return first[0], found

    def _known(self, values: list[str]) -> list[str]:
        """Return the values as the options say: "" for NULL, numbers with a decimal point."""
        null = self._wanted.null
        if null is not None:
            values = ["" if value == null else value for value in values]
        return list(map(with_point, values)) if self._wanted.decimal_comma else values

    def _create(self, names: list[str], found: ColumnTypes) -> None:
        unnamed = [number for number, name in enumerate(names) if name.startswith("?")]
        is_used = not all(found.is_empty[number] for number in unnamed)
        if len(unnamed) == len(names) - 1 > 1 and is_used:
            raise click.ClickException(
                f"{self._file.path}, line 1 names only one of {len(names)} columns; if it is a"
                " title, use --skip with the number of lines above the column names"
            )
        wanted = {name.lower(): kind for name, kind in self._wanted.types.items()}
        declared = [
            f"{quoted(name)} {wanted.pop(name.lower(), kind)}"
            for name, kind in zip(names, found.chosen(), strict=True)
        ]
        if wanted:
            raise click.ClickException(f"{self._file.path} has no column {', '.join(wanted)}")
        self._connection.execute(f"CREATE TABLE {quoted(self._table)} ({', '.join(declared)})")

    def _number_notes(
        self, columns: list[_Column], found: ColumnTypes, is_new: bool
    ) -> Iterator[str]:
        """Yield notes on numbers that are stored as something else."""
        again = f"delete the {'table' if is_new else 'new rows'} and use --decimal-comma"
        with_commas, with_points = [], []
        for column, kind, has_commas, has_groups in zip(
            columns, found.chosen(), found.has_commas, self._grouped, strict=True
        ):
            is_numeric = _NUMERIC.search(column.declared) is not None
            if has_commas and (is_new or is_numeric):
                with_commas.append(column.name)
            elif kind == "REAL" and is_numeric and has_groups and not self._wanted.decimal_comma:
                with_points.append(column.name)
        if with_commas:
            yield (
                f"{_having(with_commas)} numbers with a comma, which are stored as text; to store"
                f" numbers, {again} for 1,5, or write 1,500 as 1500 in the file"
            )
        if with_points:
            yield (
                f"{_having(with_points)} numbers such as 1.500, which are stored as 1.5; if they"
                f" are thousands, {again}"
            )

    def _columns(self) -> dict[str, _Column]:
        """Return the table's columns by their names in lower case; none if there is no table."""
        query = "SELECT name, type FROM pragma_table_info(?)"
        found = self._connection.execute(query, (self._table,))
        return {name.lower(): _Column(name, kind) for name, kind in found}

    def _refuse_names(
        self, header: list[str], columns: dict[str, _Column], has_header: bool
    ) -> None:
        names = ", ".join(column.name for column in columns.values())
        unknown = [name for name in header if name.strip().lower() not in columns]
        if has_header and unknown:
            reason = (
                f"{self._table} has no column {', '.join(unknown)}, but {names}; correct the names,"
                " or add the columns to the table"
            )
        else:
            reason = (
                f"it has {len(header)} values, and {self._table} the columns {names}; begin the"
                " file with a line that names the columns of its values"
            )
        raise click.ClickException(f"{self._file.path}, line 1: {reason}")

    # -- progress

    def _begin(self, batches: _Batches) -> Flow[int]:
        """Skip the rows that an interrupted load has inserted already, and return their number."""
        load = self._load
        state = yield from load.recorded()
        if state is None:
            return 0
        [(count,)] = yield from load.query(f"SELECT count(*) FROM {quoted(self._table)}")
        if not count or not self._wanted.resume:
            yield from load.transaction(self._forget)
            return 0
        is_same = yield from load.resume(batches, state)
        if not is_same or count < state.position:
            raise click.ClickException(
                f"an interrupted load of {self._file.path.name} has inserted {state.position} rows"
                f" into {self._table}, and {'the table' if is_same else 'the file'} was changed"
                " since; use --no-resume to insert all rows of the file"
            )
        return state.position

    def _forget(self) -> Flow[None]:
        """Delete the record of the progress, and its table if no other load uses it."""
        load = self._load
        if (yield from load.recorded()) is None:
            return
        yield from load.execute(f"DELETE {_OWN_ROW}", self._key)
        if not (yield from load.query(f"SELECT 1 FROM {CSV_LOAD_TABLE} LIMIT 1")):
            yield from load.execute(f"DROP TABLE {CSV_LOAD_TABLE}")

    def _conflict(self) -> click.ClickException:
        return click.ClickException(
            f"another load of {self._file.path.name} is writing to {self._table}"
        )

    # -- rows

    def _insert_all(self, batches: _Batches, columns: list[_Column]) -> None:
        names = ", ".join(quoted(column.name) for column in columns)
        places = ", ".join("?" * len(columns))
        insert = f"INSERT INTO {quoted(self._table)} ({names}) VALUES ({places})"
        conversions = [
            _conversion(column.declared, self._wanted, has_groups)
            for column, has_groups in zip(columns, self._grouped, strict=True)
        ]
        empty = 0
        while batch := batches.take():
            empty += len(batch) - sum(map(any, batch))
            # By columns, since most of them need no conversion.
            pairs = zip(conversions, zip(*batch, strict=True), strict=True)
            values = list(zip(*(convert(texts) for convert, texts in pairs), strict=True))
            try:
                self._connection._run(
                    self._load.advance(batches.place, partial(self._insert, insert, values))
                )
            except Error as error:
                self._explain(error, len(batch))
                raise
        if empty and len(columns) > 1:
            self._notes.append(f"{empty} of the rows have no values, as spreadsheets write them")

    def _insert(self, insert: str, values: list[Any]) -> Flow[None]:
        yield from self._load.execute(_CREATE_STATE)
        before = self._connection.total_changes
        try:
            yield from self._load.execute_many(insert, values)
        finally:
            self._taken = self._connection.total_changes - before

    def _explain(self, error: Error, count: int) -> None:
        """Name the line that a member has refused, or those that are not committed."""
        loaded = self._load.place.position
        begin, remedy = self._header + loaded, ""
        if isinstance(error, IntegrityError) and self._taken < count:
            begin, count, remedy = begin + self._taken, 1, "correct the file, and "
        rows = islice(self._file.numbered_rows(), begin, begin + count)
        first, *_, last = [row.line for row in rows] * 2
        lines = f"line {first}" if first == last else f"lines {first} to {last}"
        error.message = f"{self._file.path}, {lines}: {error.message}"
        error.hint = (
            f"{loaded or 'no'} rows of the file are in {self._table}; to add the others,"
            f" {remedy}run the same command again"
        )


def _conversion(
    declared: str, wanted: CsvOptions, has_groups: bool
) -> Callable[[Sequence[str]], Sequence[object]]:
    """Return the function that makes of texts what a column of this type stores."""
    is_text = _TEXT.search(declared) is not None
    missing = {wanted.null} if is_text else {wanted.null, ""}
    change: Callable[[str], object] | None = None
    if "BLOB" in declared.upper():
        change = as_blob
    elif wanted.decimal_comma and not is_text:
        change = partial(with_point, is_grouped=has_groups)

    def convert(column: Sequence[str]) -> Sequence[object]:
        if change is not None:
            return [None if value in missing else change(value) for value in column]
        if missing.isdisjoint(column):
            return column
        return [None if value in missing else value for value in column]

    return convert


def _having(names: list[str]) -> str:
    return f"column {names[0]} has" if len(names) == 1 else f"columns {', '.join(names)} have"


def distinct(header: Iterable[str]) -> list[str]:
    """Make column names different, as sqlite3's shell does.

    An equal name gets its position: the second of three columns `x` is `x_2`. An empty one is `?`.
    """
    names = [name.strip() or "?" for name in header]
    folded = [name.lower() for name in names]
    return [
        f"{name}_{number}" if folded.count(name.lower()) > 1 else name
        for number, name in enumerate(names, 1)
    ]


def _kept_types(types: Mapping[str, str], columns: Mapping[str, _Column]) -> list[str]:
    """Return notes on columns that have another type than is wanted, since the table exists."""
    pairs = [
        (columns[name.lower()], kind) for name, kind in types.items() if name.lower() in columns
    ]
    return [
        f"column {column.name} keeps its type {column.declared or 'BLOB'}, as the table exists"
        for column, kind in pairs
        if column.declared.upper() != kind.upper()
    ]


def _doubts(first: list[str], columns: Iterable[_Column]) -> list[str]:
    """Return a note if the first line of a file has words where its table has numbers."""
    has_words = any(
        _NUMERIC.search(column.declared) and value.strip(" -.").isalpha() and value not in MISSING
        for value, column in zip(first, columns, strict=False)
    )
    note = (
        "the first line names no column of the table, so it became a row; if it has names, delete"
        " that row, and write them as in the table"
    )
    return [note] * has_words


def _notes(header: list[str], names: list[str]) -> list[str]:
    """Return what the user should know about the column names of a new table."""
    from_row = [
        f"the first line became the names of the columns, such as {name}; if it is a row, delete"
        " the table, and put a line with names above it"
        for name in list(filter(_VALUE, header))[:1]
    ]
    renamed = [
        f"column {number} is called {new}, as its name is {'there twice' if old else 'empty'}"
        for number, (old, new) in enumerate(zip(header, names, strict=True), 1)
        if old.strip() != new
    ]
    return from_row + renamed
