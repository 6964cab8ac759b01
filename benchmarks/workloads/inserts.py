"""A client that runs one INSERT with each commit."""

from __future__ import annotations

from types import ModuleType

from benchmarks.workloads.database import Database


class Inserter:
    """`table` is a module with the statement `INSERT`, and `new_row(database)` for its values.

    For several `rows`, the statement's list of values is repeated, with the same row.
    """

    def __init__(
        self,
        table: ModuleType,
        database: Database,
        _number: int,
        *,
        autocommit: bool = False,
        rows: int = 1,
    ) -> None:
        self._table = table
        self._database = database
        self._autocommit = autocommit
        self._rows = rows
        marks = table.INSERT.partition("VALUES")[2]
        self._sql = database.translate(table.INSERT + f",{marks}" * (rows - 1))
        self._connection = database.driver.connect(database.url, autocommit=autocommit)
        self._cursor = self._connection.cursor()

    def __call__(self) -> None:
        """Insert the rows, and commit."""
        self._cursor.execute(self._sql, self._table.new_row(self._database) * self._rows)
        if not self._autocommit:
            self._connection.commit()
        self._database.confirmed["rows"] += self._rows

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
