"""Compiles an aggregate over other values than those that are stored."""

from __future__ import annotations

from collections.abc import Callable

from sqlalchemy import literal_column
from sqlalchemy.sql.functions import Function

from .elements import Element, bare, call_of, is_distinct, with_call
from .scope import Scope


def aggregate(scope: Scope, call: Element, convert: Callable[[Element], str]) -> str:
    """Compile a call, with its DISTINCT, FILTER and OVER; `convert` compiles its one argument."""
    name, (argument,) = call_of(call)
    argument = bare(argument)
    text = f"DISTINCT {convert(argument.element)}" if is_distinct(argument) else convert(argument)
    return scope.sql(with_call(call, Function(name, literal_column(text))))
