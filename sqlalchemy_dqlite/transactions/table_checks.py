"""Lets `create_all` and `drop_all` of SQLAlchemy 2.0 check all tables at once, as 2.1 does."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from sqlalchemy import Connection, MetaData, Table
from sqlalchemy.engine import Dialect

_CHECKS_AT_ONCE = hasattr(Dialect, "has_multi_table")


class _CheckedDialect:
    """The dialect as one DDL visitor sees it: `has_table` gives the results of one request.

    The visitor checks all tables before it calls a listener or sends DDL. Listeners see the real
    dialect, and each result is used only once.
    """

    def __init__(self, connection: Connection, tables: list[Table]) -> None:
        self._dialect: Any = connection.dialect
        self._results: dict[tuple[str | None, str], bool] = {}
        self._unchecked: dict[str | None, list[str]] = defaultdict(list)
        for table in tables:
            self._unchecked[connection.schema_for_object(table)].append(table.name)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._dialect, name)

    def has_table(self, connection: Connection, name: str, schema: str | None = None) -> bool:
        """Return whether a table exists."""
        if names := self._unchecked.pop(schema, None):
            self._results.update(self._dialect.has_multi_table(connection, names, schema))
        if (schema, name) in self._results:
            return self._results.pop((schema, name))
        return bool(self._dialect.has_table(connection, name, schema=schema))


def checking_at_once(visitor_class: Any, element: object) -> Any:
    """Return what makes the DDL visitor for `element`, in place of `visitor_class`."""
    if _CHECKS_AT_ONCE or not isinstance(element, MetaData):
        return visitor_class

    def make(*args: Any, **kwargs: Any) -> Any:
        visitor = visitor_class(*args, **kwargs)
        chosen = element.tables.values() if visitor.tables is None else visitor.tables
        visitor.tables = list(chosen)
        visitor.dialect = _CheckedDialect(visitor.connection, visitor.tables)
        return visitor

    return make
