"""Chooses how the values of one type are converted to another."""

from __future__ import annotations

import datetime
from enum import Enum, auto
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.dialects import sqlite
from sqlalchemy.engine import Dialect
from sqlalchemy.types import TypeEngine

from dqlite_dbapi.sql.ddl import affinity
from dqlite_dbapi.sql.identifiers import normalized

from ...types.colspecs import stored_type
from . import sql


class Kind(Enum):
    """Types that store their values in the same form."""

    BOOLEAN = auto()
    INTEGER = auto()
    NUMBER = auto()
    TEXT = auto()
    BINARY = auto()
    JSON = auto()
    UUID = auto()
    DATE = auto()
    TIME = auto()
    DATETIME = auto()
    OTHER = auto()


_KINDS: dict[type[TypeEngine[Any]], Kind] = {
    sa.Boolean: Kind.BOOLEAN, sa.Integer: Kind.INTEGER, sa.Numeric: Kind.NUMBER,
    sa.Float: Kind.NUMBER, sa.String: Kind.TEXT, sa.LargeBinary: Kind.BINARY,
    sa.BINARY: Kind.BINARY, sa.VARBINARY: Kind.BINARY, sa.JSON: Kind.JSON, sa.Uuid: Kind.UUID,
    sa.Date: Kind.DATE, sa.Time: Kind.TIME, sa.DateTime: Kind.DATETIME,
}  # fmt: skip
_UUID_LENGTH = 36  # with hyphens
_SAMPLE = datetime.datetime(2001, 2, 3, 4, 5, 6, 7)
#: For each kind, a value that shows whether a type has a `storage_format` of its own.
_SAMPLES = {Kind.DATE: _SAMPLE.date(), Kind.TIME: _SAMPLE.time(), Kind.DATETIME: _SAMPLE}
_BY_TARGET = {
    Kind.BOOLEAN: sql.BOOLEAN, Kind.INTEGER: sql.INTEGER, Kind.NUMBER: sql.FLOAT,
    Kind.TEXT: sql.TEXT, Kind.BINARY: sql.BINARY, Kind.JSON: sql.JSON, Kind.UUID: sql.UUID,
    Kind.DATE: sql.DATE, Kind.TIME: sql.TIME, Kind.DATETIME: sql.DATETIME,
}  # fmt: skip
_BY_PAIR = {
    (Kind.BOOLEAN, Kind.JSON): sql.JSON_OF_BOOLEAN,
    (Kind.UUID, Kind.TEXT): sql.TEXT_OF_UUID,
    (Kind.UUID, Kind.BINARY): sql.BINARY_OF_UUID,
    # A UUID may happen to look like a number, but is none.
    **{(Kind.UUID, kind): "NULL" for kind in (Kind.BOOLEAN, Kind.INTEGER, Kind.NUMBER, Kind.JSON)},
}


class ColumnType(NamedTuple):
    """A column's declared type, and the SQLAlchemy type that stores its values."""

    declared: str
    impl: TypeEngine[Any]
    kind: Kind

    @classmethod
    def of(cls, dialect: Dialect, declared: str, type_: TypeEngine[Any]) -> ColumnType:
        """Classify a type, after resolving its variants and decorators."""
        impl = stored_type(type_, dialect)
        kind = next((k for base, k in _KINDS.items() if isinstance(impl, base)), Kind.OTHER)
        if kind in _SAMPLES:
            bind = impl.bind_processor(dialect)
            if bind is not None and str(bind(_SAMPLES[kind])) != str(_SAMPLES[kind]):
                kind = Kind.OTHER
        return cls(declared, impl, kind)

    @property
    def writes_jsonb(self) -> bool:
        """Whether it stores documents in SQLite's binary form, which SQLAlchemy 2.1 has added."""
        return isinstance(self.impl, getattr(sqlite, "JSONB", ()))

    @property
    def may_have_jsonb(self) -> bool:
        """Whether a column of this type may have documents in that form."""
        return self.writes_jsonb or self.declared.upper() == "JSONB"

    @property
    def has_room_for_hyphens(self) -> bool:
        """Whether it is a text that may have the 36 characters of a UUID."""
        length = getattr(self.impl, "length", None)
        return self.kind is Kind.TEXT and (not length or length >= _UUID_LENGTH)

    @property
    def scale(self) -> int | None:
        """The number of decimal places that it is declared with, if it is a decimal."""
        places = self.declared.partition(",")[2].strip(" )")
        return int(places) if self.kind is Kind.NUMBER and places.isdigit() else None


def rule(before: ColumnType | None, after: ColumnType, *, to_utc: bool = False) -> str | None:
    """Return SQL as in `conversion.sql`, or None if values stay as they are.

    `before` is None for the result of an expression. `to_utc`: convert times that have an offset.
    """
    old = before.kind if before else None
    new = after.kind
    scale = before.scale if before else None
    if after.scale is not None and (scale is None or scale > after.scale) and old is not Kind.UUID:
        return sql.decimal(after.scale)

    if after.writes_jsonb:
        if old is None:
            return sql.JSONB
        if old is Kind.JSON:
            return sql.JSONB_OF_DOCUMENT
        return sql.let(sql.JSONB_OF_JSON, v=_BY_PAIR.get((old, new), sql.TEXT))
    if before and before.may_have_jsonb and new is Kind.JSON:
        return sql.AFFINITY[affinity(after.declared)]  # for the text that `decoded` gives

    # A column that is declared UUID may have made numbers of some values already. One that is
    # declared otherwise than the new type may have hyphens or bytes, whatever `existing_type` says.
    needs_check = (
        before
        and old is Kind.UUID
        and (
            affinity(before.declared) == "NUMERIC"
            or normalized(before.declared) != normalized(after.declared)
        )
    )
    if new is Kind.OTHER or (new is old and not needs_check):
        return by_affinity(before.declared if before else None, after.declared)

    if new is Kind.DATETIME and to_utc:
        return sql.DATETIME_IN_UTC
    expression = _BY_PAIR.get((old, new), _BY_TARGET[new]) if old else _BY_TARGET[new]
    if new in (Kind.TEXT, Kind.JSON, Kind.UUID) and affinity(after.declared) != "TEXT":
        return sql.let(sql.AFFINITY[affinity(after.declared)], v=expression)
    return expression


def decoded(value: str, before: ColumnType | None, after: ColumnType) -> str:
    """Return SQL for the input of `rule`: the text of JSONB, or the scalar in a document."""
    if before is None or after.kind is Kind.OTHER:
        return value
    if before.may_have_jsonb:
        value = sql.let(sql.JSON_OF_JSONB, v=value)
    is_document = before.kind is Kind.JSON or before.may_have_jsonb
    if is_document and after.kind not in (Kind.JSON, Kind.TEXT, Kind.BINARY):
        value = sql.let(sql.JSON_SCALAR, v=value)
    return value


def lossless_copy(before: ColumnType | None, after: ColumnType) -> str | None:
    """Return the rule for the values that Alembic's own rebuild copies intact, valid or not."""
    if before is None or before.kind is Kind.UUID:
        return None
    is_cast = after.kind not in (Kind.JSON, Kind.OTHER, before.kind)
    return (sql.LOSSLESS_CAST if is_cast else sql.AFFINITY)[affinity(after.declared)]


def lossy_cast(after: ColumnType) -> str:
    """Return SQL for a value that does not survive: mostly the CAST of Alembic's own rebuild.

    That would leave only the year of a date.
    """
    if after.kind in (Kind.BOOLEAN, Kind.INTEGER, Kind.NUMBER, Kind.TEXT, Kind.BINARY):
        return f"CAST(v AS {affinity(after.declared)})"
    return f"coalesce({sql.DAY}, v)" if after.kind is Kind.DATE else "v"


def by_affinity(before: str | None, after: str) -> str | None:
    """Return the rule that only keeps SQLite from losing digits, for two declared types."""
    if before is not None and affinity(before) == affinity(after):
        return None
    return sql.AFFINITY[affinity(after)]
