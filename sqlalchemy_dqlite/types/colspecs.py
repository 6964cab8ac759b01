"""Column types that preserve values which SQLAlchemy's SQLite dialect would alter."""

from __future__ import annotations

import json
import re
from collections import ChainMap
from collections.abc import Callable
from decimal import Decimal
from functools import cache
from typing import TYPE_CHECKING, Any

from sqlalchemy import make_url, types
from sqlalchemy.dialects import sqlite
from sqlalchemy.dialects.sqlite.base import SQLiteDialect
from sqlalchemy.dialects.sqlite.json import JSONIndexType, JSONPathType
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite

from ..common import internals
from .times import Date, DateTime, Time, Timestamp

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

    from ..common.typing_aliases import DialectArg

_Processor = Callable[[Any], Any]
#: The types that store bytes.
BINARY = (types.LargeBinary, types.BINARY, types.VARBINARY)
_JSON_NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][-+]?\d+)?")
_decode = json.JSONDecoder().raw_decode


class _Json(sqlite.JSON):
    """Keeps the digits of a document that is just a number.

    In a column declared JSON, SQLite turns such a text into an integer or a float.
    """

    def bind_processor(self, dialect: DialectArg) -> _Processor:
        """Return the function that serializes a document; a long number becomes a BLOB."""
        serialize: Any = super().bind_processor(dialect)  # type: ignore[no-untyped-call]

        def process(value: object) -> object:
            text = serialize(value)
            return text.encode() if isinstance(text, str) and _is_rounded(text) else text

        return process

    def result_processor(self, dialect: DialectArg, coltype: object) -> _Processor:
        """Return the function that parses a stored document."""
        parse: Any = super().result_processor(dialect, coltype)
        is_usual = internals.json_deserializer(dialect) is None

        def read(value: Any) -> object:
            if type(value) is str and is_usual:  # `json.loads` takes twice as long
                try:
                    document, end = _decode(value)
                    if end == len(value):
                        return document
                except ValueError:  # as for a blank before it
                    pass
            return value if isinstance(value, int | float) else parse(value)

        return read


class _JsonIndex(JSONIndexType):
    """Counts a negative index from the end of its array."""

    def _format_value(self, value: Any) -> str:
        return f"$[#{value}]" if _is_negative(value) else super()._format_value(value)


class _JsonPath(JSONPathType):
    """Counts each negative index of a path from the end of its array."""

    def _format_value(self, value: Any) -> str:
        plain = super()._format_value
        return "$" + "".join(
            f"[#{key}]" if _is_negative(key) else plain([key])[1:] for key in value
        )


def _is_negative(key: object) -> bool:
    return isinstance(key, int) and key < 0


def stored_type(type_: types.TypeEngine[Any], dialect: Dialect) -> types.TypeEngine[Any]:
    """Return the type that stores the values of `type_`: its variant, or what it decorates."""
    impl = type_.dialect_impl(dialect)
    while isinstance(impl, types.TypeDecorator):
        impl = impl.impl_instance
    return impl


@cache
def _postgresql() -> Dialect:
    return make_url("postgresql://").get_dialect()()


def name_on_postgresql(type_: types.TypeEngine[Any]) -> str | None:
    """Return a name such as JSONB, if the model chooses one of its own types for PostgreSQL."""
    while True:
        type_ = internals.variants_of(type_).get("postgresql", type_)
        if not isinstance(type_, types.TypeDecorator):
            break
        is_json = isinstance(type_.impl_instance, types.JSON)
        type_ = type_.load_dialect_impl(_postgresql()) if is_json else type_.impl_instance
    modules = (each.__module__ for each in type(type_).__mro__)
    is_theirs = any(each.startswith("sqlalchemy.dialects.postgresql") for each in modules)
    return getattr(type_, "__visit_name__", None) if is_theirs else None


def _is_rounded(document: str) -> bool:
    """Whether a document is a number that neither 64 bits nor a float can hold."""
    number = _JSON_NUMBER.fullmatch(document)
    if number is None:
        return False
    if not any(number.groups()):
        return not -(2**63) <= Decimal(document) < 2**63
    return Decimal(repr(float(document))) != Decimal(document)


COLSPECS = {
    **SQLiteDialect_pysqlite.colspecs,
    types.Date: Date,
    types.DateTime: DateTime,
    types.TIMESTAMP: Timestamp,
    types.Time: Time,
    types.JSON: _Json,
    types.JSON.JSONIndexType: _JsonIndex,
    types.JSON.JSONPathType: _JsonPath,
}

#: The types of declared names. Programs add their own to SQLite's dialect at any time.
REFLECTED_TYPES: Any = ChainMap(
    {},
    SQLiteDialect.ischema_names,
    {
        "BINARY": types.BINARY,
        "VARBINARY": types.VARBINARY,
        # Stored schemas may have these declared types, although we create no such columns.
        "UUID": types.UUID,
        "TIMESTAMP_CHAR": types.TIMESTAMP,
    },
)


def is_time(type_: Any, dialect: Dialect) -> bool:
    """Whether a type stores its values as a `DateTime` does."""
    return isinstance(stored_type(type_, dialect), types.DateTime)
