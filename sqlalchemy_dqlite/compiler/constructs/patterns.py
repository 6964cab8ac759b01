"""Compiles LIKE as PostgreSQL has it: case counts, and a backslash escapes.

SQLite's LIKE ignores the case of A to Z, so the pattern becomes one for GLOB. That needs none of
our functions.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import BindParameter, types
from sqlalchemy.sql import operators

from dqlite_dbapi import DataError

from ...common import internals
from ..inference.elements import Element, bare, is_untyped_sql, typed_text
from ..inference.scope import Scope
from ..schema.indexes import is_in_condition
from . import letters
from .encodings import STAND_IN, encoding_of

#: Unicode reserves these for a program's own use. They stand in for escaped characters.
_ESCAPE, _PERCENT, _UNDERSCORE = "\ufdd0\ufdd1\ufdd2"
_TO_GLOB = {"[": "[[]", "*": "[*]", "?": "[?]", "%": "*", "_": "?", _PERCENT: "%", _UNDERSCORE: "_"}
_ANY = "'%'"


def _steps(escape: str) -> list[tuple[str, str]]:
    """Return the replacements that turn a pattern into one for GLOB, in their order."""
    escaped = {escape * 2: _ESCAPE, f"{escape}%": _PERCENT, f"{escape}_": _UNDERSCORE, escape: ""}
    return [*([*escaped.items(), (_ESCAPE, escape)] if escape else ()), *_TO_GLOB.items()]


class _Glob(types.TypeDecorator[str]):
    """Sends a parameter as a pattern for GLOB; `form` has the wildcards around it."""

    impl = types.String
    cache_ok = True

    def __init__(self, form: str, escape: str) -> None:
        super().__init__()
        self.form, self.escape = form, escape
        self._steps = _steps(escape)

    def process_bind_param(self, value: object, dialect: object) -> str | None:
        """Return the whole pattern; raises `DataError` for one that ends with its escape."""
        if value is None:
            return None
        pattern = self.form.format(value)
        if self.escape and pattern.replace(self.escape * 2, "").endswith(self.escape):
            hint = "double it, or pass autoescape=True"
            raise DataError(f"the pattern {pattern!r:.80} ends with its escape", hint=hint)
        for old, new in self._steps:
            pattern = pattern.replace(old, new)
        return pattern


class _WithoutEscapes(types.TypeDecorator[str]):
    """Sends a pattern with which SQLite's LIKE, which has no escape, excludes no right row."""

    impl = types.String
    cache_ok = True

    def process_bind_param(self, value: object, dialect: object) -> object:
        """Return the pattern, or one for any text."""
        return "%" if "\\" in str(value) else value


def like(scope: Scope, binary: Element, negation: str) -> str | None:
    """Compile LIKE and its relatives, unless the value is no declared text, or in a schema."""
    is_ilike = binary.left.__visit_name__ == "ilike_case_insensitive_operand"
    value = bare(binary.left.element if is_ilike else binary.left)
    encoding = encoding_of(scope, value)
    if is_untyped_sql(value) or scope.is_in_schema or encoding not in (None, STAND_IN):
        return None

    escape = "\\" if (given := binary.modifiers.get("escape")) is None else given
    if is_ilike or _ignores_case(scope, value):
        clause = f" ESCAPE {scope.literal(escape)}" if escape else ""
        return f"{scope.sql(binary.left)} {negation}LIKE {scope.sql(binary.right)}{clause}"

    parts = _parts_of(binary.right)
    parameter = _only_parameter(parts)
    if parameter is not None:
        form = "".join("{}" if each is parameter else "%" for each in parts)
        pattern = scope.sql(internals.with_other_type(parameter, _Glob(form, escape)))
    else:
        pattern = scope.sql(binary.right)
        for old, new in _steps(escape):
            pattern = f"replace({pattern}, {scope.literal(old)}, {scope.literal(new)})"
    value = letters.beside(scope, value, binary.right)
    if letters.is_searched(scope, value):
        return letters.search(scope, value, f"{negation}GLOB", pattern)

    text = scope.sql(binary.left)
    if negation or parameter is None or not is_in_condition(value, "LIKE"):
        return f"{text} {negation}GLOB {pattern}"
    # The words of a partial index follow from it.
    loose = parameter if given else internals.with_other_type(parameter, _WithoutEscapes())
    words = " || ".join(scope.sql(loose if each is parameter else each) for each in parts)
    clause = f" ESCAPE {scope.literal(given)}" if given else ""
    return f"({text} GLOB {pattern} AND {text} LIKE {words}{clause})"


def _parts_of(pattern: Element) -> Sequence[Element]:
    pattern = bare(pattern)
    if getattr(pattern, "operator", None) is not operators.concat_op:
        return (pattern,)
    sides = getattr(pattern, "clauses", None) or (pattern.left, pattern.right)
    return [part for side in sides for part in _parts_of(side)]


def _only_parameter(parts: Sequence[Element]) -> Element:
    """Return the plain text that is all of a pattern but for `%`; None for any other pattern."""
    found, *others = [each for each in parts if typed_text(each) != _ANY] or [None]
    is_text = isinstance(found, BindParameter) and isinstance(found.type, types.String)
    is_plain = is_text and found.unique and found.type.__module__ == types.String.__module__
    return found if is_plain and not others and not isinstance(found.type, types.Enum) else None


def _ignores_case(scope: Scope, value: Element) -> bool:
    """Whether a value is declared to ignore case."""
    if getattr(value, "operator", None) is operators.collate:
        return str(value.right.collation).upper() == "NOCASE"
    collation = getattr(scope.inference.plain_type(value.type), "collation", "")
    return str(collation).upper() == "NOCASE" or encoding_of(scope, value) is STAND_IN
