"""Stores an `ARRAY` as JSON. Each item is what a column of the items' type would hold."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import TYPE_CHECKING, Any

from sqlalchemy import types

from dqlite_dbapi import DataError
from dqlite_dbapi.sql.identifiers import literal

from .colspecs import BINARY, stored_type
from .decimals import ExactNumeric, Processor, for_column
from .value_rules import rule_for

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

#: One text for each list, so that `==` and unique keys work. It is that of `json_array()`.
_serialize = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class JsonArray(types.ARRAY[Any]):
    """Converts a list, and each of its items."""

    def bind_processor(self, dialect: Dialect) -> Processor:
        """Return the function that serializes a list; it raises `DataError` for unfit items."""
        store = _storing(self.item_type, dialect)

        def process(items: Any) -> str | None:
            if items is None:
                return None
            if isinstance(items, str | bytes | Mapping) or not hasattr(items, "__iter__"):
                raise DataError(f"cannot use {items!r:.80} as an ARRAY", hint="pass a list")
            return _serialize(self._apply_item_processor([*items], store, self.dimensions, list))

        return process

    def literal_processor(self, dialect: Dialect) -> Callable[[Any], str]:
        """Return the function that writes a list into SQL."""
        serialize = self.bind_processor(dialect)
        return lambda items: literal(serialize(items))

    def result_processor(self, dialect: Dialect, coltype: object) -> Processor:
        """Return the function that parses a stored list; it raises `DataError` for others."""
        read, kind = _reading(self.item_type, dialect, coltype), tuple if self.as_tuple else list

        def process(text: str | None) -> Any:
            if text in (None, "null"):  # as a reflected table writes None
                return None
            return self._apply_item_processor(_parsed(text), read, self.dimensions, kind)

        return process


def _parsed(text: Any) -> list[Any]:
    with suppress(ValueError, TypeError):
        if isinstance(items := json.loads("[]" if text == "{}" else text), list):
            return items
    hint = """in typed SQL, write it as JSON, like '["a","b"]'"""
    raise DataError(f"cannot read {text!r:.80} as an ARRAY", hint=hint)


def _storing(type_: types.TypeEngine[Any], dialect: Dialect) -> Processor:
    convert = type_.dialect_impl(dialect).bind_processor(dialect)
    stored, rule = stored_type(type_, dialect), rule_for(type_, dialect)

    def store(given: Any) -> Any:
        value = convert(given) if convert else given
        if value is None:
            return None
        if rule and (problem := rule.problem(value)):
            raise DataError(f"cannot store {given!r:.80} in an ARRAY: {problem}")
        if isinstance(stored, types.Integer):
            return int(Decimal(value))
        if isinstance(stored, types.Float):
            return float(value)
        if isinstance(stored, ExactNumeric):
            return for_column("an item of an ARRAY", stored)(value)
        if isinstance(stored, BINARY):
            return bytes(value).hex()
        return (
            str(value) if isinstance(stored, types.String) and not isinstance(value, str) else value
        )

    return store


def _reading(type_: types.TypeEngine[Any], dialect: Dialect, coltype: object) -> Processor | None:
    convert = type_.dialect_impl(dialect).result_processor(dialect, coltype)
    if not isinstance(stored_type(type_, dialect), BINARY):
        return convert

    def read(text: str | None) -> Any:
        value = None if text is None else bytes.fromhex(text)
        return convert(value) if convert else value

    return read


def with_json_array(type_: types.TypeEngine[Any]) -> Any:
    """Return the type that converts for `type_`; the very same, unless it is a plain `ARRAY`."""
    if not isinstance(type_, types.ARRAY):
        return type_
    is_plain = type(type_).bind_processor.__module__.startswith("sqlalchemy.")
    return type_.adapt(JsonArray) if is_plain else type_
