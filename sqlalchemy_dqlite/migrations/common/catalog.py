"""Reads a schema's objects from `sqlite_master`, and executes DDL on them."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

from sqlalchemy.engine import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.schema import ExecutableDDLElement

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Definition, Index
from dqlite_dbapi.sql.identifiers import fold, literal, names_in
from dqlite_dbapi.sql.virtual_tables import is_virtual

if TYPE_CHECKING:
    from sqlalchemy.sql.compiler import DDLCompiler

#: A full-text table differs from its content. The driver has no name for this extended code.
_SQLITE_CORRUPT_VTAB = 267

_HEAD = re.compile(r"CREATE (?:UNIQUE )?(?:INDEX|TRIGGER|VIEW) ")


class Verbatim(ExecutableDDLElement):
    """A statement that is sent as it is; `text()` takes `:name` in a string for a parameter."""

    def __init__(self, sql: str) -> None:
        self.sql = sql


@compiles(Verbatim)
def _compile(element: Verbatim, compiler: DDLCompiler, **kw: object) -> str:
    return element.sql


class SchemaRow(NamedTuple):
    """A row of `sqlite_master`."""

    kind: str
    name: str
    table: str
    sql: str


class Catalog:
    """One schema of a database. Without a connection, statements go into an offline script."""

    def __init__(
        self, connection: Connection | None, send: Callable[[Verbatim], object], schema: str | None
    ) -> None:
        self.connection = connection
        self.schema = schema
        self._send = send
        self._prefix = f"{quoted(schema)}." if schema else ""
        #: Objects by table (None: all tables). Each statement clears it.
        self._cache: dict[str | None, list[SchemaRow]] = {}

    def qualified(self, name: str) -> str:
        """Quote the name of an object of this schema."""
        return self._prefix + quoted(name)

    def execute(self, sql: str) -> None:
        """Send a statement."""
        self._cache.clear()
        self._send(Verbatim(sql))

    def rows(self, sql: str) -> list[Any]:
        """Return the rows of a query. Offline there are none."""
        if self.connection is None:
            return []
        return [tuple(row) for row in self.connection.exec_driver_sql(sql)]

    def has_rows(self, table: str) -> bool:
        """Whether a table has a row. Offline none has."""
        return bool(self.rows(f"SELECT 1 FROM {self.qualified(table)} LIMIT 1"))

    def objects(self, *kinds: str, table: str | None = None) -> list[SchemaRow]:
        """Return the objects of some kinds, or those of one table, in the order of creation."""
        if table not in self._cache:
            self._cache[table] = self._read(None if table is None else [table])
        return [entry for entry in self._cache[table] if entry.kind in kinds]

    def prefetch(self, tables: Collection[str]) -> None:
        """Read the objects of these tables with one query."""
        found: dict[str, list[SchemaRow]] = {}
        for entry in self._read(tables):
            found.setdefault(fold(entry.table), []).append(entry)
        self._cache.update((table, found.get(fold(table), [])) for table in tables)

    def _read(self, tables: Collection[str] | None) -> list[SchemaRow]:
        where = "sql IS NOT NULL"
        if tables is not None:
            where += f" AND tbl_name COLLATE NOCASE IN ({', '.join(map(literal, tables))})"
        query = f"SELECT type, name, tbl_name, sql FROM {self._prefix}sqlite_master"
        return [SchemaRow(*row) for row in self.rows(f"{query} WHERE {where} ORDER BY rowid")]

    def definition(self, table: str) -> Definition | None:
        """Return the stored definition of a table, or None if it is missing or virtual."""
        for entry in self.objects("table", table=table):
            if entry.sql.upper().startswith("CREATE TABLE"):
                return Definition.parse(entry.name, entry.sql)
        return None

    def indexes(self, table: str) -> list[Index]:
        """Return the indexes of a table, without those of its constraints."""
        return [Index(entry.name, entry.sql) for entry in self.objects("index", table=table)]

    def virtual_tables_on(self, table: str) -> list[SchemaRow]:
        """Return the virtual tables that name a table, as a full-text index names its content."""
        virtual = [entry for entry in self.objects("table") if is_virtual(entry.sql)]
        return [entry for entry in virtual if fold(table) in names_in(entry.sql)]

    def create(self, sql: str) -> None:
        """Create an index, trigger or view from its stored text, which lacks the schema."""
        self.execute(_HEAD.sub(lambda head: head[0] + self._prefix, sql, count=1))

    def drop(self, kind: str, name: str) -> None:
        """Drop an object."""
        self.execute(f"DROP {kind.upper()} {self.qualified(name)}")

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Undo the statements of the block if it fails. Outside a transaction, this is one."""
        if self.connection is None:
            yield
            return
        self.execute("SAVEPOINT dqlite_batch")
        try:
            yield
        except Exception:
            if self.is_in_transaction:
                self.execute("ROLLBACK TO dqlite_batch")
                self.execute("RELEASE dqlite_batch")
            raise
        self.execute("RELEASE dqlite_batch")

    @property
    def is_in_transaction(self) -> bool:
        """False after an error that has ended the transaction or the connection."""
        if self.connection is None or self.connection.invalidated:
            return False
        driver: Any = self.connection.connection.driver_connection
        return bool(driver.control.transaction.is_open)  # `in_transaction` also counts a lost one


def is_refusal(error: BaseException | None) -> bool:
    """Whether SQLite rejected the statement itself, leaving the transaction usable."""
    name = getattr(error, "sqlite_errorname", None) or ""
    is_index_stale = getattr(error, "code", None) == _SQLITE_CORRUPT_VTAB
    return is_index_stale or name.startswith(("SQLITE_ERROR", "SQLITE_AUTH"))


def message_of(error: DBAPIError) -> str:
    """Return SQLite's original error message."""
    return str(getattr(error.orig, "message", error.orig))
