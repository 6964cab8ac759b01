"""Finds the text of a UUID in any letter case; `Uuid(as_uuid=False)` stores it as it is given.

A new column ignores case by its collation, which also serves its keys and joins. Older columns
lack that, so a value is looked for in small letters, in capitals, and as it is given.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from uuid import UUID

from sqlalchemy import BindParameter, ColumnClause, String, TableClause, Uuid

from dqlite_dbapi.sql.identifiers import fold

from ...types.colspecs import BINARY, stored_type
from ...types.value_rules import has_own
from ..inference.elements import Element, bare
from ..inference.scope import Scope
from ..times import spellings

if TYPE_CHECKING:
    from dqlite_dbapi.sql.ddl import Column


#: The comment tells it from a collation that the user has chosen.
COLLATION = "COLLATE /* UUID */ NOCASE"
MARKED_IN = " IN /* UUID */ ("
_DIGITS = 32
_SAMPLE = UUID(int=2**128 - 1)
_SPELLINGS = ("{}", "lower({})", "upper({})")


def has_collation(column: Column) -> bool:
    """Whether a stored column is declared for the text of a UUID."""
    return any(each.text == COLLATION for each in column.find("COLLATE"))


def is_text(type_: Any) -> bool:
    """Whether a type is that of a UUID which programs give as a text."""
    return isinstance(type_, Uuid) and not type_.as_uuid


def problem_of_key(dialect: Any, child: Element, parent: Element) -> str | None:
    """Return the problem and the remedy, if only one side of a foreign key stores 32 digits."""
    for digits, other in (child, parent), (parent, child):
        if has_digits(dialect, digits.type) and _has_other_form(dialect, other.type):
            return (
                f"the foreign key from {child} to {parent} would match no row: {digits} stores a"
                f" UUID as 32 digits, unlike {other}, which is {other.type!r}. Give both the same"
                f" type, or leave out that of {child.name}, which then takes its parent's"
            )
    return None


def has_digits(dialect: Any, type_: Any) -> bool:
    """Whether a type stores a UUID as 32 digits."""
    is_uuid = isinstance(stored_type(type_, dialect), Uuid)
    return is_uuid and not has_own(type_, dialect, "bind_processor")


def _has_other_form(dialect: Any, type_: Any) -> bool:
    """Whether a type certainly stores a UUID otherwise. A reflected `Uuid` is a CHAR(32)."""
    stored = stored_type(type_, dialect)
    if isinstance(stored, String):
        store = type_.dialect_impl(dialect).bind_processor(dialect)
        with suppress(Exception):  # a program's own type may take no UUID
            if store and store(_SAMPLE) == _SAMPLE.hex:
                return False
        return stored.length != _DIGITS
    return isinstance(stored, BINARY)


def equality(scope: Scope, left: Element, sign: str, right: Element) -> str | None:
    """Compile `=`, `!=`, IS and IS NOT between such a UUID and a parameter."""
    key, value = (right, left) if isinstance(left, BindParameter) else (left, right)
    if sign[0] in "<>" or not _is_search(scope, key, value):
        return None
    column, texts = scope.operand(key), [each.format(scope.sql(value)) for each in _SPELLINGS]
    if sign.startswith("IS"):
        return f"{column} {sign} {texts[0]} COLLATE NOCASE"
    listed = ", ".join(texts)
    if sign == "!=":
        return f"{column} NOT IN ({listed})"
    if not (places := _places(key)):
        return f"{column} IN ({listed})"

    compiler: Any = scope.compiler
    compiler.uuid_places |= places
    return f"{column}{MARKED_IN}{listed})"


def membership(scope: Scope, key: Element, sign: str, items: Element) -> str | None:
    """Compile IN and NOT IN with a list."""
    if not (_is_search(scope, key, items) and items.expanding):
        return None
    return f"{scope.operand(key)} {sign} {spellings.each_in_list(scope, items, _SPELLINGS)}"


def _places(key: Element) -> set[tuple[str, str]]:
    """Return the tables' columns that a column stands for; none for any other expression."""
    bases: Any = key.base_columns if isinstance(key, ColumnClause) else ()
    if not all(isinstance(getattr(each, "table", None), TableClause) for each in bases):
        return set()
    return {(fold(each.table.name), fold(each.name)) for each in bases}


def _is_search(scope: Scope, key: Element, value: Element) -> bool:
    if not isinstance(value, BindParameter) or scope.is_like_file or scope.is_in_schema:
        return False
    return is_text(scope.inference.plain_type(bare(key).type))
