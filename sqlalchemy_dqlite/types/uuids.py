"""Takes a `UUID` and its text alike, as PostgreSQL's drivers do."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any
from uuid import UUID

from sqlalchemy import types

from dqlite_dbapi import DataError
from dqlite_dbapi.sql.identifiers import literal


class _AnyUuid(types.Uuid[Any]):
    def bind_processor(self, dialect: object) -> Callable[[Any], Any]:
        """Return the function that gives the stored digits."""
        return _digits if self.as_uuid else _given_digits

    def literal_processor(self, dialect: object) -> Callable[[Any], str]:
        """Return the function that writes them into SQL."""
        digits = self.bind_processor(dialect)
        return lambda value: literal(digits(value))


def _digits(value: Any) -> str | None:
    if isinstance(value, UUID):
        return value.hex
    try:
        return None if value is None else UUID(str(value)).hex
    except ValueError:
        raise DataError(
            f"{value!r:.80} is no UUID", hint="pass 32 hexadecimal digits, with or without hyphens"
        ) from None


def _given_digits(value: Any) -> str | None:
    """A text keeps its case. It may be a pattern, so only a write checks it."""
    return value.replace("-", "").strip("{}") if isinstance(value, str) else _digits(value)


@cache
def _class_for(class_: type) -> type[_AnyUuid]:
    return _AnyUuid if class_ is types.Uuid else type(class_.__name__, (_AnyUuid, class_), {})


def with_any_uuid(type_: types.TypeEngine[Any]) -> Any:
    """Return the type that converts for `type_`; the very same, unless it stores as `Uuid` does."""
    class_: Any = type(type_)
    is_plain = class_.bind_processor is types.Uuid.bind_processor
    return type_.adapt(_class_for(class_)) if is_plain else type_
