"""Reads a text as a time, where it is cast to one or compared with one."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import BindParameter, Tuple, type_coerce, types
from sqlalchemy.sql import operators

from ...common import internals
from ...types.times import parse_time
from ..inference.elements import Element, bare
from ..inference.kinds import DATE, DATETIME, TIME, TIMES, Type
from ..inference.scope import Scope

#: A year or a month. As a text, it sorts just before the first time that begins with it.
_START = re.compile(r"(?!000[01])(\d{4})(?:-(0[1-9]|1[0-2]))?-?")
#: Microseconds from that time, by the operator that has such a text on its right.
_SHIFTS = {operators.ge: 0, operators.lt: 0, operators.gt: -1, operators.le: -1}
_MIRRORED = {0: -1, -1: 0}
_RANGES = (operators.between_op, operators.not_between_op)


class TextOrTime(types.TypeDecorator[Any]):
    """Takes a text in ISO format too. With a `shift`, that may be just a year or a month."""

    impl: Any = types.NullType
    cache_ok = True

    def __init__(self, impl: Type, shift: int | None = None) -> None:
        """Convert as the type `impl` does."""
        self.impl = impl
        self.shift = shift

    def process_bind_param(self, value: object, dialect: object) -> object:
        """Return a time; raises `DataError` for a text that is none."""
        if not isinstance(value, str):
            return value
        if self.shift is not None and (start := _START.fullmatch(value)):
            first = datetime(int(start[1]), int(start[2] or 1), 1)
            value = str(first + timedelta(microseconds=self.shift))
        return parse_time(value, self.impl)


def with_times(scope: Scope, binary: Element) -> Element:
    """Return a comparison in which the texts beside a time are times."""
    left, right, shift = binary.left, binary.right, _SHIFTS.get(binary.operator)
    if scope.is_like_file or scope.is_in_schema:  # an index keeps its words
        return binary
    if binary.operator in _RANGES:
        low, high = right.clauses
        bounds = (_as_time(scope, low, left, 0), _as_time(scope, high, left, -1))
        is_same = bounds[0] is low and bounds[1] is high
        right = right if is_same else internals.changed(right, clauses=bounds)
    elif isinstance(left, Tuple) and isinstance(right, Tuple) and len(left) == len(right):
        pairs = zip(right.clauses, left.clauses, strict=True)
        right = internals.changed(right, clauses=[_as_time(scope, *pair, None) for pair in pairs])
    else:
        right = _as_time(scope, right, left, shift)
        left = _as_time(scope, left, binary.right, None if shift is None else _MIRRORED[shift])
    is_same = left is binary.left and right is binary.right
    return binary if is_same else internals.changed(binary, left=left, right=right)


def _as_time(scope: Scope, value: Element, other: Element, shift: int | None) -> Element:
    given = bare(value)
    if not (isinstance(given, BindParameter) and isinstance(given.type, types.String)):
        return value
    inferred = scope.inference.infer(other)
    if inferred[0] not in (DATETIME, DATE, TIME):
        return value
    type_ = types.DateTime(True) if scope.inference.is_aware(inferred) else TIMES[inferred[0]]
    shift = None if inferred[0] is TIME else shift
    return type_coerce(given, TextOrTime(type_, shift)).typed_expression
