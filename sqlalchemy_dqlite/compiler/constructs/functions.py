"""Compiles calls: PostgreSQL's functions for reports, and aggregates of intervals and enums."""

from __future__ import annotations

from typing import Any

from sqlalchemy import BindParameter, type_coerce
from sqlalchemy.sql.functions import Function

from ...common.clock import NOW, TIME_NOW
from ..inference.aggregates import EXTREMES, extreme
from ..inference.elements import Element, alternatives_of, arguments_of, call_of
from ..inference.kinds import BOOLEAN_AGGREGATES, UNTYPED, are_ordinary
from ..inference.scope import Scope
from ..numbers import decimals
from ..times import formats, time_fields
from ..times.arithmetic import NUMERIC_FUNCTIONS, computation, keep_numbers, timezone
from . import encodings, enums, letters, unsupported

#: The functions that SQLite lacks, and this module supplies.
SUPPLIED = {"date_trunc", "make_interval", "timezone", "to_char", *EXTREMES, *BOOLEAN_AGGREGATES}
#: From 0 to below 1. SQLite's own is any integer of 64 bits.
_RANDOM = f"((random() & {2**53 - 1}) / {2**53}.0)"
#: A schema keeps SQLite's keywords for these: Alembic writes them into revisions, for any database.
_CLOCKS = {
    "now": NOW,
    "current_timestamp": NOW,
    "localtimestamp": NOW.replace("'now'", "'now', 'localtime'"),
    "current_time": TIME_NOW,
}
_OWN = {*SUPPLIED, *_CLOCKS, *letters.NAMES, "random"}


def may_change(function: Function[Any]) -> bool:
    """Whether `call` has to see a function. Most are SQLite's own, with ordinary arguments."""
    name = function.name.lower()
    if name in _OWN or unsupported.construct_of(function):
        return True
    return name != "count" and not are_ordinary(arguments_of(function))


def call(scope: Scope, element: Element) -> str | None:
    """Compile a call, which may have OVER and FILTER."""
    if isinstance(element, Function) and (construct := unsupported.construct_of(element)):
        raise unsupported.refusal(construct)
    if text := decimals.computation(scope, element):
        return text
    name, arguments = call_of(element)
    if name in letters.NAMES:
        return letters.call(scope, element)
    if name in _CLOCKS and not (scope.is_in_schema or scope.is_like_file):
        return _CLOCKS[name]
    if name == "random" and not arguments:
        return _RANDOM
    if name in ("sum", "avg", "make_interval"):
        return computation(scope, element)
    if name in ("min", "max"):
        encodings.check_extreme(scope, arguments)
        if found := enums.extreme(scope, element):
            return found
    if name in NUMERIC_FUNCTIONS:
        keep_numbers(scope, arguments, needs_number=True)
    else:
        keep_numbers(scope, alternatives_of(element))

    is_supplied = name in SUPPLIED and arguments and isinstance(element, Function)
    return _supplied(scope, element) if is_supplied else None


def _supplied(scope: Scope, element: Function[Any]) -> str | None:
    name, arguments = call_of(element)
    if name == "date_trunc":
        return time_fields.date_trunc(scope, arguments)
    if name == "timezone":
        return timezone(scope, element)
    if name == "to_char":
        return formats.to_char(scope, arguments)
    if name in BOOLEAN_AGGREGATES:
        return f"{BOOLEAN_AGGREGATES[name]}{scope.sql(element.clause_expr)}"
    if labels := enums.labels_of(scope, arguments):
        type_ = scope.inference.infer(element)[1]
        values = [
            type_coerce(each, type_)  # a member of a Python enum has no type of its own
            if isinstance(each, BindParameter) and scope.kind(each) is UNTYPED
            else each
            for each in arguments
        ]
        positions = [enums.position(scope, each, labels) for each in values]
        return enums.label(scope, extreme(name, positions), labels)
    return extreme(name, [scope.sql(each) for each in arguments])
