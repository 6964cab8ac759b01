"""Compiles `||`, `%`, XOR, and the flags of a regular expression."""

from __future__ import annotations

from sqlalchemy import types
from sqlalchemy.sql import operators
from sqlalchemy.sql.elements import ExpressionClauseList, OperatorExpression

from ..inference.elements import ARITHMETIC, Element
from ..inference.kinds import UNTYPED
from ..inference.scope import Scope
from .encodings import BYTES, encoding_of

_LOOSER = {
    *ARITHMETIC,
    operators.floordiv,
    operators.mod,
    operators.bitwise_and_op,
    operators.bitwise_or_op,
    operators.bitwise_lshift_op,
    operators.bitwise_rshift_op,
}
#: A remainder is exact if its operands have at most this many places, or their scale.
_PLACES = 4
_MAX_PLACES = 8  # with more, ordinary amounts would not fit a float's integers


def concatenation(scope: Scope, element: Element) -> str | None:
    """Compile `||`. In SQLite it gives a text for bytes, and binds more tightly than `+`."""
    parts = (
        element.clauses
        if isinstance(element, ExpressionClauseList)
        else (element.left, element.right)
    )
    typed = [part for part in parts if scope.kind(part) is not UNTYPED]
    if typed and all(encoding_of(scope, part) is BYTES for part in typed):
        return f"CAST({' || '.join(map(scope.operand, parts))} AS BLOB)"
    if not any(isinstance(part, OperatorExpression) and part.operator in _LOOSER for part in parts):
        return None
    return " || ".join(map(scope.operand, parts))


def remainder(scope: Scope, binary: Element) -> str | None:
    """Compile `%` of decimals, which SQLite first cuts to integers."""
    sides = binary.left, binary.right
    plain = [scope.inference.plain_type(each.type) for each in sides]
    scales = [
        each.scale
        for each in plain
        if isinstance(each, types.Numeric) and not isinstance(each, types.Float) and each.scale != 0
    ]
    if not scales:
        return None
    left, right = map(scope.operand, sides)
    unit = 10 ** min(max(_PLACES, *(scale or _MAX_PLACES for scale in scales)), _MAX_PLACES)
    are_whole = f"typeof({left}) = 'integer' AND typeof({right}) = 'integer'"
    scaled = f"mod(round({left} * {unit}.0), round({right} * {unit}.0)) / {unit}"
    return f"iif({are_whole}, {left} % {right}, {scaled})"


def exclusive_or(scope: Scope, binary: Element) -> str:
    """Compile XOR, which SQLite lacks. Its dialect's substitute lacks parentheses."""
    left, right = scope.operand(binary.left), scope.operand(binary.right)
    return f"(({left} | {right}) - ({left} & {right}))"


def regexp_match(scope: Scope, binary: Element, keyword: str) -> str | None:
    """Compile REGEXP or NOT REGEXP with those of its flags that members know."""
    flags = "".join(flag for flag in "imsx" if flag in (binary.modifiers["flags"] or ""))
    if not flags:
        return None
    return f"{scope.sql(binary.left)} {keyword} ('(?{flags})' || {scope.operand(binary.right)})"
