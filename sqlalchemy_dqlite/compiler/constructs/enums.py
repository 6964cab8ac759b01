"""Compares and sorts a native `Enum` in its declared order; SQLite stores its labels as texts."""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import BindParameter, ColumnClause, UnaryExpression, literal_column

from ..inference.aggregates import aggregate
from ..inference.elements import Element, bare, call_of, sort_value
from ..inference.kinds import ENUM, UNTYPED, is_ordinary
from ..inference.scope import Scope


def labels_of(scope: Scope, values: Sequence[Element]) -> list[str] | None:
    """Return the labels in their order, if the values are of one such enum or stand for one."""
    found = None
    for value in values:
        kind, type_ = scope.inference.infer(value)
        if kind is ENUM:
            labels: list[str] = scope.inference.plain_type(type_).enums
            if found not in (None, labels):
                return None
            found = labels
        elif kind is not UNTYPED and not isinstance(bare(value), BindParameter):
            return None  # PostgreSQL cannot compare an enum with a column of text
    return found


def position(scope: Scope, value: Element, labels: list[str]) -> str:
    """Compile a value as the position of its label. An unknown label gives NULL."""
    branches = (f"WHEN {scope.literal(label)} THEN {at}" for at, label in enumerate(labels))
    return f"CASE {scope.sql(value)} {' '.join(branches)} END"


def label(scope: Scope, sql: str, labels: list[str]) -> str:
    """Return the label at the position that `sql` computes."""
    branches = (f"WHEN {at} THEN {scope.literal(label)}" for at, label in enumerate(labels))
    return f"CASE {sql} {' '.join(branches)} END"


def extreme(scope: Scope, call: Element) -> str | None:
    """Compile the aggregates `min` and `max` of such an enum."""
    _, arguments = call_of(call)
    labels = labels_of(scope, arguments) if len(arguments) == 1 else None
    if labels is None:
        return None
    found = aggregate(scope, call, lambda value: position(scope, value, labels))
    return label(scope, found, labels)


def sort_keys(scope: Scope, keys: Sequence[Element], by_name: bool = False) -> list[Element] | None:
    """Return the keys of ORDER BY, with positions for such enums; None if it has none.

    With `by_name`, a key that refers to a column of the result keeps its name, as a UNION needs.
    """
    changed = [_sort_key(scope, key, by_name) for key in keys]
    if all(each is None for each in changed):
        return None
    return [key if new is None else new for key, new in zip(keys, changed, strict=True)]


def _sort_key(scope: Scope, key: Element, by_name: bool) -> Element:
    value, directions = sort_value(scope.compiler, key)
    labels = None if is_ordinary(value) else labels_of(scope, (value,))
    if labels is None:
        return None

    if by_name:
        value = ColumnClause(value.name)
    sorted_by: Element = literal_column(position(scope, value, labels))
    for direction in reversed(directions):
        sorted_by = UnaryExpression(sorted_by, modifier=direction)
    return sorted_by
