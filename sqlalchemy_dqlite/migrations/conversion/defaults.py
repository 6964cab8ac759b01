"""Converts the default of a column whose type changes."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from decimal import MAX_PREC, ROUND_HALF_EVEN, ROUND_HALF_UP, Context, Decimal
from typing import Any
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.engine import Dialect

from dqlite_dbapi.sql.ddl import Clause, Column
from dqlite_dbapi.sql.identifiers import literal

from ...compiler.schema.default_constants import FALSE_WORDS, TRUE_WORDS
from ...compiler.schema.defaults import (
    fit_to_column,
    may_have_been_now,
    translate_default,
    untranslated,
)
from ..common.strict_mode import follows_sqlite
from .rules import ColumnType, Kind

_JSONB_CALL = re.compile(r"^([(\s]*json)b(?=\w*\s*\()", re.IGNORECASE)
_FRACTION = re.compile(r"[-+]?\d*\.\d+")
_CONSTANT = re.compile(r"[(\s]*(?:(x?)'((?:[^']|'')*)'|([-+]?[\d.]+|true|false|null))[)\s]*", re.I)


def convert_default(
    dialect: Dialect,
    column: Column,
    before: ColumnType,
    after: ColumnType,
    declared: sa.types.TypeEngine[Any],
    *,
    casts: bool,
) -> None:
    """Give the default the form of the new type `declared`, as if the table were created with it.

    `casts`: also round a constant, and give a UUID its hyphens, as PostgreSQL does.
    """
    is_new_kind = after.kind is not before.kind
    keeps_digits = before.kind is Kind.UUID and not (casts and after.has_room_for_hyphens)
    if after.kind is Kind.TEXT and (keeps_digits or not is_new_kind):
        return

    for clause in column.find("DEFAULT") if casts or is_new_kind else ():
        old = clause.text_from(1)
        if constant := _CONSTANT.fullmatch(old):
            is_like_file = follows_sqlite(dialect)
            stays = is_like_file and before.kind is Kind.TEXT and not constant[1]
            stated = old if stays else _cast(constant, before, after, rounds=casts) or old
            new = translate_default(stated, declared, dialect, as_on_a_file=is_like_file)
        elif before.kind is Kind.DATE and after.kind is Kind.DATETIME and may_have_been_now(old):
            continue  # `of_default` asks which it is
        elif is_new_kind or after.kind is Kind.UUID:
            stated = untranslated(old)
            new = translate_default(stated, declared, dialect)
            if new.endswith("uuid()"):  # the type has no form for it, as `of_default` will say
                continue
            if new == stated and (before.kind is Kind.DATETIME or stated != old):
                new = fit_to_column(new, after.impl, is_datetime=True)
        else:
            continue
        if new != old:
            column.put("DEFAULT", [Clause(f"DEFAULT {new}")])


def convert_jsonb_default(column: Column) -> None:
    """Let a default such as `jsonb('{}')` or `jsonb_array()` give text."""
    for clause in column.find("DEFAULT"):
        default, count = _JSONB_CALL.subn(r"\1", clause.text_from(1))
        if count:
            column.put("DEFAULT", [Clause(f"DEFAULT {default}")])


def _cast(
    constant: re.Match[str], before: ColumnType, after: ColumnType, *, rounds: bool
) -> str | None:
    """Return a stored constant as a model would state it for the new type; None if it is alike."""
    is_blob, string, word = constant.groups()
    text = word or string.replace("''", "'")
    with suppress(ValueError):
        if is_blob and after.kind in (Kind.BINARY, Kind.OTHER):
            return None
        if is_blob:
            data = bytes.fromhex(text)
            is_uuid = after.kind is Kind.UUID and len(data) == len(UUID(int=0).bytes)
            return literal(data.hex() if is_uuid else data.decode())
        if before.kind is Kind.UUID and after.kind in (Kind.TEXT, Kind.BINARY):
            value = UUID(text)
            return literal(str(value)) if after.kind is Kind.TEXT else f"(x'{value.hex}')"
        if before.kind is Kind.JSON and after.kind not in (Kind.JSON, Kind.TEXT, Kind.BINARY):
            scalar = json.loads(text)
            return literal(scalar) if isinstance(scalar, str) else "NULL" * (scalar is None)

    if after.kind is Kind.BINARY and string is not None and not is_blob:
        return f"(x'{text.encode().hex()}')"  # like the values, it has no escapes
    if (before.kind, after.kind) == (Kind.BOOLEAN, Kind.JSON):
        words = {**dict.fromkeys(TRUE_WORDS, "'true'"), **dict.fromkeys(FALSE_WORDS, "'false'")}
        return words.get(text.lower())
    if rounds and (before.kind, after.kind) == (Kind.NUMBER, Kind.INTEGER):
        # Only a quoted default is a float for PostgreSQL, which rounds its halves to even.
        is_float = string is not None and isinstance(before.impl, sa.Float)
        context = Context(MAX_PREC, ROUND_HALF_EVEN if is_float else ROUND_HALF_UP)
        if _FRACTION.fullmatch(text):
            return f"{context.quantize(Decimal(text), Decimal(1)):f}"
    return None
