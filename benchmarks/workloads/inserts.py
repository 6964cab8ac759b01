"""A client that inserts one row with each commit."""

from __future__ import annotations

from types import ModuleType

from benchmarks.workloads.database import Database


class Inserter:
    """`table` is a module with the statement `INSERT`, and `new_row(database)` for its values."""

    def __init__(
        self, table: ModuleType, database: Database, _number: int, *, autocommit: bool = False
    ) -> None:
        self._table = table
        self._database = database
        self._autocommit = autocommit
        self._sql = database.translate(table.INSERT)
        self._connection = database.driver.connect(database.url, autocommit=autocommit)
        self._cursor = self._connection.cursor()

    def __call__(self) -> None:
        """Insert a row, and commit."""
        self._cursor.execute(self._sql, self._table.new_row(self._database))
        if not self._autocommit:
            self._connection.commit()
        self._database.confirmed["rows"] += 1

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
