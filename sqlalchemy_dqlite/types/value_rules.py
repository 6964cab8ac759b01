"""What the columns of each type can hold, without a loss and so that the type can read it."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from decimal import Decimal
from functools import partial
from operator import is_not, ne
from typing import TYPE_CHECKING, Any, cast

from sqlalchemy import Enum, Float, Integer, Uuid
from sqlalchemy.types import TypeDecorator

from .colspecs import stored_type

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect
    from sqlalchemy.types import TypeEngine


LIKE_A_NUMBER = re.compile("[0-9]+(?:[eE][0-9]+)?")
_NUMBER = re.compile(r"\s*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d{1,9})?\s*", re.ASCII)
_UUID = re.compile("[0-9a-fA-F]{32}")
_SAFE_UUID = re.compile(f"(?!(?:{LIKE_A_NUMBER.pattern})$){_UUID.pattern}")
_INTEGERS = frozenset({int, bool, type(None)})
_FLOATS = _INTEGERS | {float}
is_given = partial(is_not, None)


class Rule:
    """What the columns of one type can hold."""

    def __init__(self, type_: TypeEngine[Any], dialect: Dialect) -> None:
        self.type, self.dialect = type_, dialect

    def are_ordinary(self, values: Iterable[Any]) -> bool:
        """Whether all values certainly fit. No Python code may run for each one."""
        raise NotImplementedError

    def problem(self, value: Any) -> str | None:
        """Return why a value other than None does not fit, and the remedy; None if it fits."""
        raise NotImplementedError


class IntegerRule(Rule):
    """Takes integers of 64 bits."""

    def are_ordinary(self, values: Iterable[Any]) -> bool:
        """Whether all values certainly fit."""
        return _INTEGERS.issuperset(map(type, values))

    def problem(self, value: Any) -> str | None:
        """Return why a value does not fit, or None."""
        if isinstance(value, str):
            number = Decimal(value) if _NUMBER.fullmatch(value) else None
            fits = number is not None and -(2**63) <= number < 2**63 and number == int(number)
        elif isinstance(value, float | Decimal):
            fits = math.isfinite(value) and -(2**63) <= value < 2**63 and value == int(value)
        else:
            fits = not isinstance(value, bytes | bytearray | memoryview)
        return None if fits else "it is no integer of 64 bits. Pass an int, or None for no value"


class _FloatRule(Rule):
    def are_ordinary(self, values: Iterable[Any]) -> bool:
        listed = list(values)
        return _FLOATS.issuperset(map(type, listed)) and not any(
            map(ne, listed, listed, strict=False)
        )

    def problem(self, value: Any) -> str | None:
        if isinstance(value, str) and not _NUMBER.fullmatch(value):
            return "it is no number. Pass a float, or None for no value"
        if isinstance(value, float | Decimal) and math.isnan(value):
            return "SQLite has no NaN, and would store NULL. Pass None for no value"
        return None


class _EnumRule(Rule):
    def __init__(self, type_: TypeEngine[Any], dialect: Dialect) -> None:
        super().__init__(type_, dialect)
        self._enums = cast("Enum", stored_type(type_, dialect)).enums
        self._labels = frozenset({None, *self._enums})

    def are_ordinary(self, values: Iterable[Any]) -> bool:
        return self._labels.issuperset(values)

    def problem(self, value: Any) -> str | None:
        if value in self._labels or self._is_readable(value):
            return None
        labels = ", ".join(map(repr, self._enums))
        return (
            f"the Enum has only the labels {labels:.200}. Pass one of them, or add it to the Enum"
        )

    def _is_readable(self, value: object) -> bool:
        """Whether the program's own subclass or decorator reads other texts too."""
        read = self.type.dialect_impl(self.dialect).result_processor(self.dialect, None)
        try:
            if read is not None:
                read(value)
        except LookupError, ValueError:
            return False
        return True


class UuidRule(Rule):
    """Takes 32 hexadecimal digits."""

    def are_ordinary(self, values: Iterable[Any]) -> bool:
        """Whether all values certainly fit."""
        return all(map(_SAFE_UUID.fullmatch, map(str, filter(is_given, values))))

    def problem(self, value: Any) -> str | None:
        """Return why a value does not fit, or None."""
        if not isinstance(value, str) or _UUID.fullmatch(value):
            return None
        if has_own(self.type, self.dialect, "bind_processor"):  # and so a format of its own
            return None
        if _UUID.fullmatch(value.replace("-", "")):
            return (
                "no search would find it with its hyphens. Pass it as literal(value, column.type)"
            )
        return "it is no UUID. Pass 32 hexadecimal digits, with or without hyphens, or None"


_RULES = {Integer: IntegerRule, Float: _FloatRule, Enum: _EnumRule, Uuid: UuidRule}


def rule_for(type_: TypeEngine[Any], dialect: Dialect) -> Rule | None:
    """Return the rule for the columns of a type, if it has one."""
    stored = stored_type(type_, dialect)
    found = (rule for kind, rule in _RULES.items() if isinstance(stored, kind))
    return rule(type_, dialect) if (rule := next(found, None)) else None


def has_own(type_: TypeEngine[Any], dialect: Dialect, method: str) -> bool:
    """Whether the program has overridden a method, in a type or in one that it decorates."""
    layers = [type_.dialect_impl(dialect)]
    while isinstance(last := layers[-1], TypeDecorator):
        layers.append(last.impl_instance)
    modules = (getattr(type(layer), method).__module__ for layer in layers)
    return not all(module.startswith(("sqlalchemy.", "sqlalchemy_dqlite.")) for module in modules)
