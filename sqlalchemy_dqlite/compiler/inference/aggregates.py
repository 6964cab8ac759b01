"""Compiles an aggregate over other values than those that are stored, and an extreme of a row."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sqlalchemy import literal_column
from sqlalchemy.sql.functions import Function

from .elements import Element, bare, call_of, is_distinct, with_call
from .scope import Scope

#: PostgreSQL's functions for the extremes of a row, with those of SQLite.
EXTREMES = {"greatest": "max", "least": "min"}


def aggregate(
    scope: Scope, call: Element, convert: Callable[[Element], str], name: str = ""
) -> str:
    """Compile a call, with its DISTINCT, FILTER and OVER, and perhaps with another `name`.

    `convert` compiles its one argument.
    """
    given, (argument,) = call_of(call)
    argument = bare(argument)
    text = f"DISTINCT {convert(argument.element)}" if is_distinct(argument) else convert(argument)
    return scope.sql(with_call(call, Function(name or given, literal_column(text))))


def extreme(name: str, values: Sequence[str]) -> str:
    """Return the `greatest` or `least` of those values that are not NULL."""
    if len(values) == 1:
        return f"({values[0]})"
    # SQLite's own function is NULL if one argument is. So another value stands in for a NULL.
    filled = (", ".join([*values[at:], *values[:at]]) for at in range(len(values)))
    return f"{EXTREMES[name]}({', '.join(f'coalesce({each})' for each in filled)})"
