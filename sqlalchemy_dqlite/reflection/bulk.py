"""Reads what reflection asks about many tables with one request for each kind of question.

SQLAlchemy's methods for one table still interpret the rows, and send their own statements for all
that is not answered here. So results do not depend on how many tables are reflected together.
"""

# ruff: noqa: S608 - names are parameters, or quoted
from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from sqlalchemy.dialects.sqlite.base import SQLiteDialect
from sqlalchemy.engine import Connection, reflection
from sqlalchemy.exc import DBAPIError

from dqlite_dbapi.errors import SQLITE_ERROR
from dqlite_dbapi.options import FROM_COPIES
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import literal

from ..common import internals
from ..transactions.active_migrations import run_on_database_of
from ..transactions.execution_options import read_consistency

#: The parameters are JSON arrays of schemas and of names.
_FOR_EACH_NAME = "FROM json_each(?) AS place CROSS JOIN json_each(?) AS item"
_IN_ARRAY = "SELECT value FROM json_each(?)"
_EXISTING = (
    f"SELECT item.key {_FOR_EACH_NAME}"
    " WHERE EXISTS (SELECT 1 FROM pragma_table_info(item.value, place.value))"
)


class _Tables:
    """What the database says about some tables of one schema. Each part is read on first use."""

    def __init__(self, connection: Connection, schema: str | None, names: Iterable[str]) -> None:
        self._connection = connection
        self._schema = schema
        self._schemas = ["main", "temp"] if schema is None else [schema]
        self._names = list(dict.fromkeys(names))
        self._pragmas: dict[str, dict[str, list[Any]]] = {}

    @cached_property
    def exist(self) -> dict[str, bool]:
        """The results of `has_table`.

        Like that, this looks for columns: sqlite_master lacks built-in tables such as `dbstat`.
        """
        dialect = self._connection.dialect
        if self._schema is not None and not dialect.has_schema(self._connection, self._schema):
            return dict.fromkeys(self._names, False)

        rows = _read_like_pragma(self._connection, _EXISTING, self._schemas, self._names)
        if rows is None:
            return {}
        found = {number for (number,) in rows}  # names would pass through `text_factory`
        return {name: number in found for number, name in enumerate(self._names)}

    def pragma(self, pragma: str) -> dict[str, list[Any]]:
        """Return the rows of a PRAGMA for each table, or for each index if it is `index_info`."""
        if pragma not in self._pragmas:
            names = [row[1] for row in self._indexes] if pragma == "index_info" else self._names
            self._pragmas[pragma] = self._read_pragma(pragma, names)
        return self._pragmas[pragma]

    @cached_property
    def definitions(self) -> dict[str, str]:
        """The stored SQL of the tables and views."""
        query = _sql_by_name(self._schema, "'table', 'view'", _IN_ARRAY)
        return _first_of_each(_read(self._connection, query, [self._names], {}) or ())

    @cached_property
    def index_definitions(self) -> dict[str, str]:
        """The stored SQL of the tables' indexes."""
        query = _sql_by_name(self._schema, "'index'", _IN_ARRAY)
        names = [row[1] for row in self._indexes if row[3] == "c"]  # by CREATE INDEX
        return _first_of_each(_read_like_pragma(self._connection, query, names) or ())

    @property
    def _indexes(self) -> list[Any]:
        return [row for rows in self.pragma("index_list").values() for row in rows]

    def _read_pragma(self, pragma: str, names: list[str]) -> dict[str, list[Any]]:
        query = (
            f"SELECT place.value, item.value, answer.* {_FOR_EACH_NAME}"
            f" CROSS JOIN pragma_{pragma}(item.value, place.value) AS answer"
        )
        names = list(dict.fromkeys(names))
        rows = _read_like_pragma(self._connection, query, self._schemas, names)
        if rows is None:
            return {}

        found = defaultdict(list)
        for schema, name, *row in rows:
            found[schema, name].append(row)
        # SQLAlchemy takes the rows of `temp` wherever `main` has none.
        first, last = self._schemas[0], self._schemas[-1]
        return {name: found[first, name] or found[last, name] for name in names}


def _sql_by_name(schema: str | None, kinds: str, names: str) -> str:
    """Return the query for the names and the SQL of some objects; temporary ones come last."""
    source = f"{quoted(schema or 'main')}.sqlite_master"
    if schema is None:
        source = f"(SELECT * FROM {source} UNION ALL SELECT * FROM sqlite_temp_master)"
    return f"SELECT name, sql FROM {source} WHERE type IN ({kinds}) AND name IN ({names})"


def _first_of_each(rows: Sequence[Any]) -> dict[str, str]:
    return dict(reversed(rows))


#: For each connection and schema, the tables of the call that is under way.
_current: dict[tuple[Connection, str | None], _Tables] = {}


@contextmanager
def _together(connection: Connection, schema: str | None, names: list[str]) -> Iterator[None]:
    """Answer questions about these tables together, until the block ends."""
    key = connection, schema
    if len(names) <= 1 or key in _current:
        yield
        return
    _current[key] = _Tables(connection, schema, names)
    try:
        yield
    finally:
        del _current[key]


class BulkReflection(SQLiteDialect):
    """Gives SQLAlchemy's methods for one table the rows that were read for many."""

    def _default_multi_reflect(
        self, single_tbl_method: Any, connection: Connection, *args: Any, **kw: Any
    ) -> Any:
        """Run a `get_multi_*()`. A first pass only lets SQLAlchemy choose the tables."""
        for_each_table: Any = super()._default_multi_reflect
        chosen = for_each_table(lambda *_, **__: None, connection, *args, **kw)
        with _together(connection, kw.get("schema"), [name for (_, name), _ in chosen]):
            return list(for_each_table(single_tbl_method, connection, *args, **kw))

    def has_multi_table(
        self,
        connection: Connection,
        table_names: Sequence[str],
        schema: str | None = None,
        **kw: Any,
    ) -> Iterable[tuple[tuple[str | None, str], bool]]:
        """Answer `has_table` for all names at once."""
        names = list(table_names)
        with _together(connection, schema, names):
            return [
                ((schema, each), self.has_table(connection, each, schema, **kw)) for each in names
            ]

    @reflection.cache
    def has_table(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> bool:
        """Return whether a table or view exists."""
        tables = _current.get((connection, schema))
        if tables and table_name in tables.exist:
            return tables.exist[table_name]
        return bool(super().has_table(connection, table_name, schema, **kw))  # type: ignore[no-untyped-call]

    def _get_index_sql(
        self, connection: Connection, names: list[str], schema: str | None
    ) -> dict[str, str]:
        """Return the stored SQL of these indexes, and maybe of others, by their names."""
        tables = _current.get((connection, schema))
        if tables and tables.index_definitions.keys() >= set(names):
            return tables.index_definitions
        query = _sql_by_name(schema, "'index'", ", ".join(map(literal, names)))
        with _like_pragma(connection) as options:
            return _first_of_each(connection.exec_driver_sql(query, (), options).all())

    def _get_table_pragma(
        self, connection: Connection, pragma: str, table_name: str, schema: str | None = None
    ) -> Any:
        tables = _current.get((connection, schema))
        if tables is None or (rows := tables.pragma(pragma).get(table_name)) is None:
            return super()._get_table_pragma(connection, pragma, table_name, schema)  # type: ignore[no-untyped-call]
        return rows

    @reflection.cache
    def _get_table_sql(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        tables = _current.get((connection, schema))
        if tables and table_name in tables.definitions:
            return tables.definitions[table_name]
        return super()._get_table_sql(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]


@contextmanager
def _like_pragma(connection: Connection) -> Iterator[dict[str, str]]:
    """Let a SELECT with the yielded options run as a PRAGMA: at the leader, and without BEGIN.

    Else a copy could miss a new table, and `begin=immediate` would take the write lock.
    """
    internals.autobegin(connection)  # first, since that looks at the driver's begin policy
    driver: Any = connection.connection.dbapi_connection
    requested = read_consistency(connection.get_execution_options())
    consistency = requested[0] if requested else driver.options.consistency
    with driver.control.autocommit_reads():
        yield {"dqlite_consistency": "leader"} if consistency in FROM_COPIES else {}


def _read_like_pragma(
    connection: Connection, query: str, *arrays: list[str]
) -> Sequence[Any] | None:
    with _like_pragma(connection) as options:
        return _read(connection, query, arrays, options)


def _read(
    connection: Connection, query: str, arrays: Sequence[list[str]], options: dict[str, str]
) -> Sequence[Any] | None:
    """Return the rows of a query about many tables, or None if each has to be asked by itself."""
    # A migration looks for the names of tables in a second connection's SQL, to decide who answers.
    driver: Any = connection.connection.dbapi_connection
    run = run_on_database_of(driver)
    if run is not None and run.driver.control is not driver.control:
        return None

    parameters = tuple(json.dumps(names, ensure_ascii=False) for names in arrays)
    try:
        return connection.exec_driver_sql(query, parameters, options).all()
    except DBAPIError as error:
        # One broken view fails the whole query, and so does a table named like a function in it.
        if getattr(error.orig, "code", None) == SQLITE_ERROR:
            return None
        raise
