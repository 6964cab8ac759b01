"""Loads CSV files into tables, for the shell and `dqlite-py load`.

A file is read twice: to check it and to find types, then to insert its rows. They are inserted in
batches by `loading.resumable`, each exactly once. The table `dqlite_csv_load` records the progress,
in a row for each file and target table.
"""

# ruff: noqa: S608 - names cannot be parameters; they are quoted
from __future__ import annotations

import gc
import marshal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from hashlib import blake2b
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

import click

import dqlite_dbapi
from dqlite_dbapi import Connection, Error, IntegrityError, Options
from dqlite_dbapi.cli.csv_load.boolean_words import check_names_words, stored_words
from dqlite_dbapi.cli.csv_load.columns import (
    Column,
    converter,
    match_header,
    needed_width,
    unique_names,
)
from dqlite_dbapi.cli.csv_load.declared_types import TypeCheck
from dqlite_dbapi.cli.csv_load.inference import ColumnStats, is_grouped, with_point
from dqlite_dbapi.cli.csv_load.load_warnings import Target, kept_types, names_as_row, row_as_names
from dqlite_dbapi.cli.csv_load.reader import CsvFile, Report, Row, RowReader
from dqlite_dbapi.loading.resumable import START, LoadState, ResumableLoad, StateTable
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.internal_tables import CSV_LOAD_TABLE
from dqlite_dbapi.util.escaping import shortened

#: Maximum rows and characters of one transaction. Members refuse too large ones.
_MAX_ROWS = 10_000
_MAX_TEXT = 1 << 20
#: Rows that are scanned together to infer types.
_CHUNK_ROWS = 1000
_LARGE_ROW = 16 << 20  #: characters of a row that may be too much for one transaction
_MAX_COLUMNS = 2000  #: SQLite's limit for a table
_MIN_TITLE_WIDTH = 3  #: columns from which a first line with one name is taken for a title
_MAX_NOTES = 20  #: on values; one more names the other columns
_CREATE_STATE = (
    f"CREATE TABLE IF NOT EXISTS {CSV_LOAD_TABLE} (target TEXT, file TEXT, rows INTEGER NOT NULL,"
    " digest TEXT NOT NULL, PRIMARY KEY (target, file)) WITHOUT ROWID"
)
_OWN_ROW = f"FROM {CSV_LOAD_TABLE} WHERE target = ? AND file = ?"
_READ_STATE = f"SELECT rows, digest {_OWN_ROW}"
_WRITE_STATE = f"REPLACE INTO {CSV_LOAD_TABLE} (rows, digest, target, file) VALUES (?, ?, ?, ?)"


class CsvOptions(NamedTuple):
    """How to read a file: None recognises the `separator`, and means UTF-8 as the `encoding`.

    `types`: declared types of new columns by name. `null`: a text that stands for NULL.
    `decimal_comma`: 1,5 is a number. `resume`: continue an interrupted load of the file; False:
    insert all of its rows. `has_quotes`: False if quotation marks belong to the values. `skip`:
    number of lines above the table. `pad`: rows may lack their last values, which are then empty.
    """

    separator: str | None = None
    encoding: str | None = None
    types: Mapping[str, str] = {}
    null: str | None = None
    decimal_comma: bool = False
    resume: bool = True
    has_quotes: bool = True
    skip: int = 0
    pad: bool = False


class Imported(NamedTuple):
    """The result: number of rows, how many an earlier load had inserted, and notes."""

    rows: int
    resumed: int
    notes: list[str]


def import_csv(
    options: Options,
    path: Path,
    table: str,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - it cannot be changed
    report: Report = lambda done, total, title: None,
) -> Imported:
    """Insert the rows of a file into a table.

    A missing table gets its columns from the first line, with types that fit all values. If the
    table exists, the first line is a header if it names columns of the table, otherwise a row. An
    empty text is NULL, except in a column of text. `report` is called with the number of bytes that
    were read and that of all, first while the file is checked, then while its rows are inserted.

    Raises `ClickException` for a line that is wrong; nothing was inserted then. The driver's errors
    name the lines that a member refuses, and say how many rows before them are in the table.
    """
    file = CsvFile(path, csv.separator, csv.encoding, report, csv.has_quotes, csv.skip, pad=csv.pad)
    load_options = dqlite_dbapi.parse_options(
        options, autocommit=True, consistency="leader", transaction_timeout=None
    )
    with closing(dqlite_dbapi.connect(load_options)) as connection, _gc_disabled():
        return _Import(connection, file, table, csv).run()


@contextmanager
def _gc_disabled() -> Iterator[None]:
    """Switch Python's garbage collector off, which would traverse each row several times."""
    is_on = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if is_on:
            gc.enable()


class _Batches:
    """Reads the rows that are to be inserted, and hashes them."""

    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._hash = blake2b(digest_size=16)
        self.state = START

    def take(self, count: int = _MAX_ROWS) -> list[list[str]]:
        """Return up to `count` rows, or an empty list at the end."""
        rows = self._rows.take(count, _MAX_TEXT)
        if rows:
            # A list is written as 5 bytes with its length, and then its items. Without these bytes
            # the hash does not depend on where batches end.
            self._hash.update(memoryview(marshal.dumps(rows, 2))[5:])
            self.state = LoadState(self.state.position + len(rows), self._hash.hexdigest())
        return rows

    def skip(self, count: int) -> int:
        """Read up to `count` rows without using them, and return how many there were."""
        return len(self.take(count))


class _Import:
    """One load of a file into a table."""

    def __init__(
        self, connection: Connection[Any], file: CsvFile, table: str, options: CsvOptions
    ) -> None:
        self._connection = connection
        self._file = file
        self._table = table
        self._options = options
        self._key = (table.lower(), file.path.name)
        record = StateTable(CSV_LOAD_TABLE, _READ_STATE, _WRITE_STATE, self._key)
        self._load = ResumableLoad(connection.executor, record, self._conflict)

        self._header = 0  # rows before the first to be inserted
        self._accepted = 0  # rows of the last batch before the one that a member has refused
        self._notes: list[str] = []
        self._grouped: list[bool] = []  # for each column: whether its points may separate thousands
        self._type_checks: list[TypeCheck] = []  # for each column

    def run(self) -> Imported:
        """Check the file, make the table if it is missing, and insert what it lacks."""
        columns, has_header = self._check()
        columns = list(map(self._check_boolean_words, columns, self._type_checks))

        rows = self._file.rows("load")
        self._header = len(rows.take(int(has_header), _MAX_TEXT))
        batches = _Batches(rows)
        resumed = self._connection._run(self._resume(batches))

        self._insert_all(batches, columns)
        self._connection._run(self._load.transaction(self._clear_state))
        return Imported(self._load.state.position, resumed, self._notes)

    # -- the file and the table

    def _check(self) -> tuple[list[Column], bool]:
        """Read the whole file. Return the columns for its values, and whether it has a header."""
        written = next(self._file.numbered_rows(), None)
        if written is None:
            raise click.ClickException(f"{self._file.path} is empty")

        columns = self._columns()
        self._file.drop_empty_last_columns(keep=needed_width(written.values, columns))
        rows = self._file.rows("check")
        first = rows.take(1, _MAX_TEXT)
        header = first[0]
        line = written.line
        if len(header) > _MAX_COLUMNS:
            raise click.ClickException(
                f"{self._file.path}, line {line}: {len(header):,} columns, but a table has at most"
                f" {_MAX_COLUMNS:,}; split the file, or transpose it"
            )

        is_new = not columns
        has_header = True
        if is_new:
            types = {name.lower(): kind for name, kind in self._options.types.items()}
            names = unique_names(written.values)[: len(header)]
            columns = [Column(name, types.pop(name.lower(), "")) for name in names]
            if types:
                raise click.ClickException(f"{self._file.path} has no column {', '.join(types)}")
            self._notes += row_as_names(header, names, line)
        else:
            self._notes += kept_types(self._options.types, columns)
            columns, has_header = self._match_columns(header, written, columns)

        chunks = iter(lambda: rows.take(_CHUNK_ROWS, _MAX_TEXT), [])
        if has_header:
            scans = self._scan(chunks, columns, header)
        else:
            self._notes += names_as_row(header, columns, line)
            scans = self._scan(chain([first], chunks), columns, None)

        is_inferred = [is_new and not column.declared for column in columns]
        if is_new:
            columns = self._create(columns, scans, written)

        # Where the decimal sign is a comma, semicolons usually separate the values.
        has_commas = self._file.separator == ";" or any(s.has_decimal_comma for s in scans)
        targets = [
            Target(
                column, stats, is_new, inferred, self._options.decimal_comma, has_commas and grouped
            )
            for column, stats, inferred, grouped in zip(
                columns, scans, is_inferred, self._grouped, strict=True
            )
        ]

        self._notes += self._file.notes()
        self._notes += self._value_notes(targets, has_header)
        return columns, has_header

    def _scan(
        self, chunks: Iterator[list[list[str]]], columns: list[Column], header: list[str] | None
    ) -> list[ColumnStats]:
        """Collect statistics for each column, and detect a repeated header line."""
        scans = [ColumnStats(column.converts) for column in columns]
        self._grouped = [True] * len(columns)
        self._type_checks = [TypeCheck(column) for column in columns]
        for chunk in chunks:
            if header in chunk:
                rows = islice(self._file.numbered_rows(), 1, None)
                line = next(row.line for row in rows if row.values == header)
                self._notes.append(
                    f"line {line} repeats the names of the columns, and became a row; if the file"
                    " was joined from several files, load each one separately"
                )
                header = None

            for number, values in enumerate(zip(*chunk, strict=True)):
                self._grouped[number] = self._grouped[number] and is_grouped(values)
                normalized = self._normalize(values)
                scans[number].add(normalized)
                self._type_checks[number].add(normalized)
        return scans

    def _normalize(self, values: Sequence[str]) -> Sequence[str]:
        """Return the values as the options say: "" for NULL, numbers with a decimal point."""
        null = self._options.null
        if null is not None:
            values = ["" if value == null else value for value in values]
        return list(map(with_point, values)) if self._options.decimal_comma else values

    def _create(self, columns: list[Column], scans: list[ColumnStats], first: Row) -> list[Column]:
        """Create the table, and return its columns. Those without a type get one that fits."""
        pairs = list(zip(columns, scans, strict=True))
        unnamed = [stats for column, stats in pairs if column.name.startswith("?")]
        width = len(first.values)  # with the empty columns that were left out
        may_be_title = len(unnamed) == len(columns) - 1 and width >= _MIN_TITLE_WIDTH
        if may_be_title and not all(each.is_empty for each in unnamed):
            raise click.ClickException(
                f"{self._file.path}, line {first.line} names only one of {width} columns; if it"
                " is a title, use --skip with the number of lines above the column names"
            )

        declared = [f"{quoted(col.name)} {col.declared or stats.inferred}" for col, stats in pairs]
        self._connection.execute(f"CREATE TABLE {quoted(self._table)} ({', '.join(declared)})")
        created = {column.name: column for column in self._columns()}
        return [created[column.name] for column in columns]

    def _value_notes(self, targets: list[Target], has_header: bool) -> Iterator[str]:
        """Yield the notes on values. The file is read once more, as far as their lines."""
        notices = [
            (at, notice)
            for at, target in enumerate(targets)
            for notice in self._type_checks[at].notices() + target.notices()
        ]
        shown = notices[:_MAX_NOTES]
        pending = {(at, notice.value) for at, notice in shown}
        examples: dict[tuple[int, str], tuple[str, int]] = {}

        for row in islice(self._file.numbered_rows(), has_header, None):
            if not pending:
                break
            for at, value in pending:
                if self._normalize([row.values[at]])[0] == value:
                    examples[at, value] = (row.values[at], row.line)
            pending.difference_update(examples)

        for at, notice in shown:
            yield notice.note(targets[at].column, *examples[at, notice.value])
        if others := dict.fromkeys(targets[at].column.name for at, _ in notices[_MAX_NOTES:]):
            yield f"{len(others)} more columns have such values: {_listed(others)}"

    def _check_boolean_words(self, column: Column, values: TypeCheck) -> Column:
        """Return the column with `keeps_words` decided, and add a note if it will hold words."""
        if not values.has_boolean_words:
            return column

        if check_names_words(self._connection, self._table, column):
            self._notes.append(
                f"column {column.name} keeps true and false as words, since its CHECK names them;"
                " SQLAlchemy's Boolean reads every word as True"
            )
            return column._replace(keeps_words=True)

        self._notes += stored_words(self._connection, self._table, column)
        return column

    def _columns(self) -> list[Column]:
        """Return the table's columns, or an empty list if there is no table."""
        query = "SELECT name, type FROM pragma_table_info(?)"
        return [Column(*row) for row in self._connection.execute(query, (self._table,))]

    def _match_columns(
        self, first: list[str], written: Row, columns: list[Column]
    ) -> tuple[list[Column], bool]:
        """Return the columns that a first line names and True, or all columns and False.

        `written` is that line with its empty last columns, which count for names such as `?_3`.
        """
        matches = match_header(written.values, columns)[: len(first)]
        has_header = any(matches)
        chosen = list(filter(None, matches)) if has_header else columns
        if len(set(chosen)) == len(first):
            return chosen, has_header

        names = _listed(column.name for column in columns)
        unknown = [
            first[at].strip() or f"for the unnamed column {at + 1}"
            for at, column in enumerate(matches)
            if column is None
        ]
        if has_header and unknown:
            reason = (
                f"{self._table} has no column {_listed(unknown)} (its columns are {names});"
                " correct the names, or add the columns to the table"
            )
        else:
            reason = (
                f"it has {len(first)} values, but {self._table} has the columns {names}; begin the"
                " file with a line that names the columns of its values"
            )
        raise click.ClickException(f"{self._file.path}, line {written.line}: {reason}")

    # -- progress

    def _resume(self, batches: _Batches) -> Flow[int]:
        """Skip the rows that an interrupted load has inserted already, and return their number."""
        load = self._load
        state = yield from load.recorded()
        if state is None:
            return 0

        [(count,)] = yield from load.query(f"SELECT count(*) FROM {quoted(self._table)}")
        if not count or not self._options.resume:
            yield from load.transaction(self._clear_state)
            return 0

        is_same = yield from load.resume(batches, state)
        if not is_same or count < state.position:
            raise click.ClickException(
                f"an interrupted load of {self._file.path.name} has inserted {state.position} rows"
                f" into {self._table}, and {'the table' if is_same else 'the file'} was changed"
                " since; use --no-resume to insert all rows of the file"
            )
        return state.position

    def _clear_state(self) -> Flow[None]:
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

    def _insert_all(self, batches: _Batches, columns: list[Column]) -> None:
        names = ", ".join(quoted(column.name) for column in columns)
        placeholders = ", ".join("?" * len(columns))
        insert = f"INSERT INTO {quoted(self._table)} ({names}) VALUES ({placeholders})"
        conversions = [
            converter(column, self._options.null, self._options.decimal_comma, has_groups)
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
                    self._load.advance(batches.state, partial(self._insert, insert, values))
                )
            except Error as error:
                self._explain(error, batch)
                raise

        if empty and len(columns) > 1:
            self._notes.append(f"{empty} of the rows have no values, as spreadsheets write them")

    def _insert(self, insert: str, values: list[Any]) -> Flow[None]:
        yield from self._load.execute(_CREATE_STATE)
        before = self._connection.total_changes
        try:
            yield from self._load.execute_many(insert, values)
        finally:
            self._accepted = self._connection.total_changes - before

    def _explain(self, error: Error, batch: list[list[str]]) -> None:
        """Name the line that a member has refused, or those that are not committed."""
        loaded = self._load.state.position
        count = len(batch)
        begin = self._header + loaded
        hint = ""
        size = sum(map(len, batch[-1]))  # a large row ends its batch
        if isinstance(error, IntegrityError) and self._accepted < count:
            begin = begin + self._accepted
            count = 1
            hint = "correct the file, and "
        elif size > _LARGE_ROW:
            begin = begin + count - 1
            count = 1
            hint = f"shorten this row of {size / 1e6:.0f} MB if it is too large, and "
        elif not (error.is_retryable or error.is_disconnect):
            advice = f" ({error.hint})" if error.hint else ""
            hint = f"remove the cause{advice}, and "

        rows = islice(self._file.numbered_rows(), begin, begin + count)
        # The list is doubled, so that a single row is both the first and the last.
        first, *_, last = [row.line for row in rows] * 2
        lines = f"line {first}" if first == last else f"lines {first} to {last}"
        error.message = f"{self._file.path}, {lines}: {error.message}"
        # The notes may name the cause, and the next run finds a table and has other notes.
        error.hint = ". Also, ".join((
            f"{loaded or 'no'} rows of the file are in {self._table}; to add the others,"
            f" {hint}run the same command again",
            *self._notes[:3],
        ))  # fmt: skip


def _listed(names: Iterable[str]) -> str:
    return shortened(", ".join(names), 300)
