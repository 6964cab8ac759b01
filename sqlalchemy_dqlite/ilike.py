"""Compiles `ilike()` and its relatives for the URL option `ilike=unicode`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import ColumnElement
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler

if TYPE_CHECKING:
    from .typing_aliases import DialectArg


class IlikeCompiler(SQLiteCompiler):
    """SQLite's statement compiler, extended to ignore the case of letters beyond ASCII."""

    dialect: DialectArg

    def visit_ilike_case_insensitive_operand(self, element: Any, **kw: Any) -> str:
        """Compile one side of the comparison. SQL that may be stored in a schema keeps `lower`."""
        # DDL has no statement here, and Alembic compiles the expressions of its DDL one by one.
        is_for_schema = self.statement is None or isinstance(self.statement, ColumnElement)
        function = (
            "unicode_fold" if self.dialect.ilike == "unicode" and not is_for_schema else "lower"
        )
        return f"{function}({self.process(element.element, **kw)})"
