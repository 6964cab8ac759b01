"""Compiles the clock of a named time zone, by the members' `zone_local()` and `zone_utc()`."""

from __future__ import annotations

from sqlalchemy import BindParameter, ColumnClause, TextClause
from sqlalchemy.exc import CompileError

from ..inference.elements import Element, bare
from ..inference.kinds import DATE, DATETIME
from ..inference.scope import Scope


def is_utc(scope: Scope, zone: Element) -> bool:
    """Whether the SQL itself names UTC, which needs no function."""
    zone = bare(zone)
    is_written = isinstance(zone, BindParameter) and scope.options.get("literal_binds")
    is_text = is_written or isinstance(zone, ColumnClause | TextClause)
    return bool(is_text) and scope.sql(zone).lower() == "'utc'"


def shifted(scope: Scope, zone: Element, seconds: str, *, to_local: bool) -> str:
    """Return the seconds that a zone's clock shows at a time, or the time at which it shows them.

    Raises `CompileError` in a schema.
    """
    if is_utc(scope, zone):
        return seconds
    if scope.is_in_schema or scope.options.get("in_view"):
        raise CompileError(
            "an index, a view or a table cannot have a named time zone, whose rules may change:"
            " convert the time in the query, or store the local time in a column"
        )
    return f"zone_{'local' if to_local else 'utc'}({scope.sql(zone)}, {seconds})"


def require_time(scope: Scope, function: str, time: Element) -> None:
    """Raise `CompileError` unless a value is known to be a date with or without a time."""
    if scope.kind(time) not in (DATETIME, DATE):
        raise CompileError(
            f"{function}() with a time zone needs a DateTime, not {time}: give it that type, as"
            " with type_coerce()"
        )
