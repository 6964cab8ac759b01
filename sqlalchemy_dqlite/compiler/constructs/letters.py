"""Compiles `lower()` and `upper()` for all alphabets, by the members' functions.

No index can have those. But they change ASCII as SQLite's own do, and nothing else into ASCII. So
beside `=` and IN stands a range that follows from them, and that an index on `lower(x)` serves.
"""

from __future__ import annotations

import json
import re
from typing import Any

from sqlalchemy import BindParameter, Dialect, ScalarSelect, types
from sqlalchemy.sql import operators, visitors
from sqlalchemy.sql.elements import ClauseList
from sqlalchemy.sql.functions import Function

from dqlite_dbapi.sql.identifiers import literal

from ...common import internals
from ...types.decimals import Processor
from ..inference.elements import Element, bare, call_of, origins_of, typed_text
from ..inference.kinds import Type
from ..inference.scope import Scope
from ..numbers.plain_sql import ANY_LETTERS, CASE

NAMES = ("lower", "upper")
_CALL = re.compile(r"\s*(lower|upper)\([^()]*(?:\([^()]*\)[^()]*)*\)\s*", re.IGNORECASE)
_NEGATIONS = {
    operators.eq: "",
    operators.in_op: "",
    operators.ne: "NOT ",
    operators.not_in_op: "NOT ",
}


class _JsonList(types.UserDefinedType[Any]):
    """Sends the list of an IN as JSON."""

    cache_ok = True

    def __init__(self, item: Type) -> None:
        self.item = item

    def bind_processor(self, dialect: Dialect) -> Processor:
        """Return the function that serializes a list."""
        convert = self.item.dialect_impl(dialect).bind_processor(dialect)
        return lambda items: json.dumps([*(map(convert, items) if convert else items)], default=str)

    def literal_processor(self, dialect: Dialect) -> Processor:
        """Return the function that writes a list into the SQL."""
        serialize = self.bind_processor(dialect)
        return lambda items: literal(serialize(items))


def call(scope: Scope, element: Element) -> str | None:
    """Compile a call, unless its SQL is typed, or part of a schema."""
    if not _is_ours(scope, element):
        return None
    name, (text,) = call_of(element)
    return f"unicode_{name}{CASE}{ANY_LETTERS}{scope.sql(text)}))"


def is_searched(scope: Scope, element: Element) -> bool:
    """Whether an expression is such a call of what may be stored."""
    return _is_ours(scope, element) and not isinstance(call_of(element)[1][0], BindParameter)


def search(scope: Scope, value: Element, sign: str, other: str) -> str:
    """Compare a call with a text. If that is ASCII, SQLite's own function gives the same."""
    return f"{_of_any_row(scope, value)} {sign} {ANY_LETTERS}{other})"


def beside(scope: Scope, value: Element, other: Element) -> Element:
    """Return a column that is computed by `lower()` in that call again, if `other` has one.

    What it stores has kept its letters beyond ASCII.
    """
    name = _computed_by(value)
    if name and any(_is_ours(scope, each) for each in visitors.iterate(other)):
        return Function(name, value, type_=value.type)
    return value


def _computed_by(value: Element) -> str | None:
    computed = getattr(origins_of(value)[0], "computed", None)
    found = computed is not None and _CALL.fullmatch(
        typed_text(computed.sqltext) or f"{call_of(computed.sqltext)[0]}()"
    )
    return found[1].lower() if found else None


def comparison(scope: Scope, binary: Element) -> str | None:
    """Compile `=`, IN and their opposites, with the range for an index."""
    left, right, negation = bare(binary.left), bare(binary.right), _NEGATIONS.get(binary.operator)
    left, right = beside(scope, left, right), beside(scope, right, left)
    pairs = [(a, b) for a, b in ((left, right), (right, left)) if is_searched(scope, a)]
    if not pairs or negation is None:
        return None
    if binary.operator in (operators.in_op, operators.not_in_op):
        found = _membership(scope, left, right)
        return found and f"({negation}{found})"

    value, other = pairs[0]
    if negation:
        return search(scope, value, "!=", scope.sql(other))
    ranges = (_range(scope, a, *_bounds(a, scope.sql(b))) for a, b in pairs)
    return f"({search(scope, value, '=', scope.sql(other))} AND {' AND '.join(ranges)})"


def _membership(scope: Scope, value: Element, items: Element) -> str | None:
    if isinstance(items, BindParameter) and not _is_shared(scope, items):
        # As one parameter, since the SQL has it four times.
        whole = internals.with_other_type(items, _JsonList(items.type))
        whole.expanding = False
        rows = f"FROM json_each({scope.sql(whole)})"
    elif isinstance(items, ScalarSelect):
        rows = f"FROM (SELECT NULL AS value WHERE 0 UNION ALL SELECT * FROM {scope.sql(items)})"  # noqa: S608
    elif isinstance(items, ClauseList):
        listed = ", ".join(f"({scope.sql(each)})" for each in items.clauses)
        rows = f"FROM (SELECT column1 AS value FROM (VALUES {listed}))"  # noqa: S608
    else:
        return None
    low, high = _bounds(value, "value")
    beyond_ascii = f"{rows} WHERE {low} < {high}"
    wide = _range(
        scope, value, f"(SELECT min({low}) {beyond_ascii})", f"(SELECT max({high}) {beyond_ascii})"
    )
    exact = f"{_of_any_row(scope, value)} IN (SELECT {ANY_LETTERS}value) {rows})"
    near = f"{_own(scope, value)} IN (SELECT value {rows}) OR {wide}"
    return f"(likelihood({near}, 0.0001) AND {exact})"


def _is_shared(scope: Scope, items: Element) -> bool:
    """Whether another IN has a list of that name, which SQLAlchemy can send in only one way."""
    parts = () if items.unique else visitors.iterate(scope.compiler.statement)
    return sum(isinstance(each, BindParameter) and each.key == items.key for each in parts) > 1


def _bounds(value: Element, other: str) -> tuple[str, str]:
    text = f"{call_of(value)[0]}({ANY_LETTERS}{other}))"
    return f"ascii_from{CASE}{text})", f"ascii_to{CASE}{text})"


def _range(scope: Scope, value: Element, low: str, high: str) -> str:
    """Without `likelihood`, SQLite would prefer any other index to a range."""
    own = _own(scope, value)
    return f"(likelihood({own} >= {low}, 0.0001) AND likelihood({own} <= {high}, 0.0001))"


def _own(scope: Scope, element: Element) -> str:
    name, (text,) = call_of(element)
    return scope.sql(text) if _computed_by(text) == name else f"{name}({scope.sql(text)})"


def _of_any_row(scope: Scope, element: Element) -> str:
    name, (text,) = call_of(element)
    return f"unicode_{name}{CASE}{scope.sql(text)})"


def _is_ours(scope: Scope, element: Element) -> bool:
    name, arguments = call_of(element)
    if name not in NAMES or len(arguments) != 1 or scope.is_in_schema:
        return False
    dialect: Element = scope.compiler.dialect
    return bool(dialect.ilike != "ascii")
