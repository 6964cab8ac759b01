"""Converts the default of a column whose type changes."""

from __future__ import annotations

import re
from decimal import MAX_PREC, ROUND_HALF_EVEN, ROUND_HALF_UP, Context, Decimal

import sqlalchemy as sa

from dqlite_dbapi.sql.ddl import Clause, Column

from ...compiler.defaults import is_same_default, translate_default
from .rules import ColumnType, Kind

_JSONB_CALL = re.compile(r"^([(\s]*json)b(?=\w*\s*\()", re.IGNORECASE)
_FRACTION = re.compile(r"[-+]?\d*\.(\d+)")
_DATETIME = re.compile(r"(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d:\d\d)(\.\d{1,6})?")
_UUID = re.compile(r"(\w{8})(\w{4})(\w{4})(\w{4})(\w{12})")
_RANDOM_UUID = "gen_random_uuid()"


def convert_default(column: Column, before: ColumnType, after: ColumnType, *, casts: bool) -> None:
    """Give the default the new type's form; a Boolean would read 'false' as True.

    `casts`: also round or cut a constant, and give a UUID its hyphens, as PostgreSQL does.
    """
    for clause in column.find("DEFAULT"):
        old = clause.text_from(1)
        new = _cast(old, before, after) if casts else old
        if after.kind is not before.kind:
            new = translate_default(new, after.impl)
        if new != old:
            column.put("DEFAULT", [Clause(f"DEFAULT {new}")])


def convert_jsonb_default(column: Column) -> None:
    """Let a default such as `jsonb('{}')` or `jsonb_array()` give text."""
    for clause in column.find("DEFAULT"):
        default, count = _JSONB_CALL.subn(r"\1", clause.text_from(1))
        if count:
            column.put("DEFAULT", [Clause(f"DEFAULT {default}")])


def _cast(default: str, before: ColumnType, after: ColumnType) -> str:
    constant = default.strip("()'")
    if before.kind is Kind.NUMBER and (number := _FRACTION.fullmatch(constant)):
        places = 0 if after.kind is Kind.INTEGER else after.scale
        if places is not None and len(number[1]) > places:
            # Only a quoted default is a float for PostgreSQL, which rounds its halves to even.
            is_float = "'" in default and isinstance(before.impl, sa.Float)
            to_even = is_float and after.kind is Kind.INTEGER
            context = Context(MAX_PREC, ROUND_HALF_EVEN if to_even else ROUND_HALF_UP)
            return f"{context.quantize(Decimal(constant), Decimal(f'1e-{places}')):f}"

    if before.kind is Kind.DATETIME and (moment := _DATETIME.fullmatch(constant)):
        day, clock, fraction = moment.groups(".")
        parts = {Kind.DATE: f"'{day}'", Kind.TIME: f"'{clock}{fraction:0<7}'"}
        return parts.get(after.kind, default)

    if before.kind is Kind.UUID and after.has_room_for_hyphens:
        if digits := _UUID.fullmatch(constant):
            return f"'{'-'.join(digits.groups()).lower()}'"
        if is_same_default(default, translate_default(_RANDOM_UUID, before.impl)):
            return translate_default(_RANDOM_UUID, after.impl)
    return default
