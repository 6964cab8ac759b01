"""Compiles CAST to the types that SQLite does not know, for which it would cast to a number."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy import BindParameter, Cast, Null, type_coerce, types
from sqlalchemy.exc import CompileError

from ..inference.elements import Element
from ..inference.kinds import (
    DATE,
    DATETIME,
    INTEGER,
    INTERVAL,
    NUMBERS,
    TIME,
    TIMES,
    Kind,
    is_ordinary,
)
from ..inference.scope import Scope
from ..numbers.decimal_assignments import can_round, to_integer
from ..schema.default_constants import TRUE_WORDS
from ..times.arithmetic import microseconds, whole_seconds, witness
from ..times.microseconds import DAY, checked, from_text, remainder, to_text
from .time_texts import TextOrTime
from .uuids import has_digits

Conversion = Callable[[Scope, Element], str]
_DOCUMENTS = (types.JSON, types.ARRAY)


def is_plain(cast: Cast[Any]) -> bool:
    """Whether a cast is certainly among numbers and texts, for which SQLite's own is right."""
    is_known = not isinstance(cast.type, types.Boolean | types.Uuid)
    if isinstance(cast.type, types.Integer) or isinstance(cast.clause.type, types.Uuid):
        is_known = isinstance(cast.clause.type, types.String | types.Boolean)
    return is_known and is_ordinary(cast) and is_ordinary(cast.clause)


def conversion(scope: Scope, cast: Cast[Any]) -> Conversion | None:
    """Return the function that compiles a cast's value, unless SQLite's own CAST is right."""
    kind, source_kind = scope.inference.kind_of_type(cast.type), scope.kind(cast.clause)
    if isinstance(cast.clause, Null):
        return None
    if kind in TIMES:
        is_kept = source_kind in NUMBERS and kind is not INTERVAL
        return None if is_kept else partial(_to_time, kind=kind)
    if scope.is_like_file:
        return None
    is_given = isinstance(cast.clause, BindParameter) and not scope.is_in_schema  # maybe a float
    if kind is INTEGER and (is_given or can_round(scope, cast.clause)):
        return lambda scope, value: f"CAST({to_integer(scope, value)} AS INTEGER)"
    return _between_encodings(scope, cast)


def _between_encodings(scope: Scope, cast: Cast[Any]) -> Conversion | None:
    target = scope.inference.plain_type(cast.type)
    source = scope.inference.plain_type(scope.inference.infer(cast.clause)[1])
    if isinstance(target, types.Boolean) and isinstance(source, types.String | types.JSON):
        return lambda scope, value: to_boolean(scope.sql(value))
    if isinstance(target, types.Boolean) and isinstance(source, types.Integer):
        return lambda scope, value: f"({scope.operand(value)} != 0)"
    if isinstance(target, types.Uuid) and isinstance(source, types.String):
        return lambda scope, value: f"lower(replace({scope.sql(value)}, '-', ''))"
    if isinstance(target, types.String) and has_digits(scope.compiler.dialect, cast.clause.type):
        return _with_hyphens
    if isinstance(target, _DOCUMENTS) and isinstance(source, _DOCUMENTS):
        return _unchanged
    if isinstance(target, types.ARRAY):
        raise CompileError(f"cannot cast {cast.clause.type!r} to an ARRAY: pass a list")
    if isinstance(target, types.JSON) and scope.kind(cast.clause) not in NUMBERS:
        return lambda scope, value: f"json({scope.sql(value)})"
    return None


def to_boolean(text: str) -> str:
    """Return SQL that reads PostgreSQL's words for a Boolean, and numbers as SQLite does."""
    return f"(lower(trim({text})) IN {TRUE_WORDS} OR CAST({text} AS NUMERIC))"


def _with_hyphens(scope: Scope, uuid: Element) -> str:
    text = f"replace({scope.sql(uuid)}, '-', '')"  # which another writer may have stored
    groups = (f"substr({text}, {at})" for at in ("1, 8", "9, 4", "13, 4", "17, 4", "21"))
    return f"CAST(lower({" || '-' || ".join(groups)}) AS TEXT)"


def _unchanged(scope: Scope, value: Element) -> str:
    return f"({scope.sql(value)})"


def _to_time(scope: Scope, value: Element, kind: Kind) -> str:
    source = scope.kind(value)
    if source is kind and kind is not INTERVAL and isinstance(value, BindParameter):
        is_bare = not isinstance(value.type, types.TypeDecorator)
        value = type_coerce(value, TextOrTime(value.type)) if is_bare else value
    if source is kind:
        return _unchanged(scope, value)
    if INTERVAL in (kind, source) and {kind, source} != {INTERVAL, TIME}:
        raise CompileError(
            f"cannot cast {value.type!r} to {TIMES[kind]!r}: write an interval as a timedelta, such"
            " as days * timedelta(days=1), and read its parts with extract()"
        )

    if kind is DATE and source is DATETIME:
        return checked(f"date({whole_seconds(scope, value)})", witness(scope, value))
    if kind is DATE:  # as on PostgreSQL, the date of a text is the one that it shows
        return checked(f"date(substr({scope.sql(value)}, 1, 10))", scope.operand(value))
    if kind is TIME and source not in TIMES:
        text = scope.sql(value)  # with or without a date
        clock = f"substr({text}, instr(replace({text}, 'T', ' '), ' ') + 1)"
        return to_text(from_text(clock, TIME), TIME)
    number = microseconds(scope, value)
    return to_text(remainder(number, DAY) if source is INTERVAL else number, kind)
