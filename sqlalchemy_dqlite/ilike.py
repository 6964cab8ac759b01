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
    #: Whether the present clause is part of a schema, or has to match one; None: by the statement.
    is_for_schema: bool | None = None

    def visit_ilike_case_insensitive_operand(self, element: Any, **kw: Any) -> str:
        """Compile one side of the comparison. SQL that may be stored in a schema keeps `lower`."""
        is_for_schema = self.is_for_schema
        if is_for_schema is None:
            # DDL has no statement here, and Alembic compiles the expressions of its DDL one by one.
            is_for_schema = self.statement is None or isinstance(self.statement, ColumnElement)
        function = (
            "unicode_fold" if self.dialect.ilike == "unicode" and not is_for_schema else "lower"
        )
        return f"{function}({self.process(element.element, **kw)})"

    def _on_conflict_target(self, clause: Any, **kw: Any) -> str:
        """Compile the target of an upsert, which has to repeat the expressions of its index."""
        previous, self.is_for_schema = self.is_for_schema, True
        text: str = super()._on_conflict_target(clause, **kw)  # type: ignore[no-untyped-call]
        self.is_for_schema = previous
        return text
