"""Rounds a number to the scale of the column that stores it, or to an integer, as PostgreSQL does.

The member rounds what SQL computes. Plain values are rounded here, so they need no function.
"""

from __future__ import annotations

import re
from typing import Any

from sqlalchemy import BinaryExpression, BindParameter, ColumnClause, Null, types
from sqlalchemy.exc import CompileError
from sqlalchemy.sql import operators
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.sql.functions import FunctionElement

from ...common import internals
from ...types.decimals import Processor, for_column, scale_of
from ..inference.decimal_kinds import (
    OF_NEAREST,
    Number,
    has_quotient,
    inputs_of,
    is_rounded,
    sources_of,
    unrounded_parts,
)
from ..inference.elements import Element, alternatives_of, bare, call_of, operands_of
from ..inference.kinds import INTEGER
from ..inference.scope import Scope
from .decimals import exact, is_computed, size_of

#: A float that is added to this loses its fraction, and a half goes to the even side.
_SHIFT = f"{3 * 2**51}.0"
_WITH_FRACTION = (Number.RATIO, Number.DECIMAL, Number.LITERAL, Number.FLOAT)
_MAY_BE_DECIMAL = (types.Numeric, types.TypeDecorator)
_PLAIN = (BindParameter, ColumnClause)
_ROW_NUMBER = re.compile(r"_m\d+$")
_LITERAL = re.compile(r"-?[\d.]+([eE][-+]?\d+)?")


class Stored(FunctionElement[Any]):
    """A value on its way into a column."""

    __visit_name__ = "stored_number"
    inherit_cache = False

    def __init__(self, value: Element, column: Element) -> None:
        """Wrap a value. A parameter without a type gets that of the column."""
        self.value, self.target = internals.with_type_of(value, column), column
        super().__init__(self.value)
        self.type = column.type


def may_need_rounding(column: Element, value: Element) -> bool:
    """Whether `fitted` has to see a value. This quick test is false for `count + 1`."""
    type_ = getattr(column, "type", None)
    if type_ is None or internals.has_variants(type_):
        return type_ is not None
    return (
        not _is_whole(value)
        if isinstance(type_, types.Integer)
        else isinstance(type_, _MAY_BE_DECIMAL)
    )


def fitted(scope: Scope, column: Element, value: Element) -> Element:
    """Return a value that is rounded for its column; the very same if that is not needed."""
    if scope.is_like_file or isinstance(value, Null):
        return value
    if type_ := scope.inference.decimal_type(column):
        if scale_of(type_) is None and not _has_last_digit(scope, value, type_):
            return value
        _carry(scope, value, scale_of(type_))
        return Stored(value, column)
    if scope.kind(column) is INTEGER and can_round(scope, value):
        refuse_random(value)
        return Stored(value, column)
    return value


def refuse_random(value: Element) -> None:
    """Raise `CompileError` for `random()`, in a place that needs SQLite's integer."""
    name, arguments = call_of(bare(value))
    if name == "abs" and arguments:
        refuse_random(arguments[0])
    if name == "random":
        raise CompileError(
            "func.random() is from 0 to below 1, and cannot stand for an integer: multiply it, or"
            ' write literal_column("random()") for any integer of 64 bits'
        )


def can_round(scope: Scope, value: Element) -> bool:
    """Whether a number may have a fraction."""
    return scope.inference.number(value) in _WITH_FRACTION or _has_any_number(value)


def _has_any_number(value: Element) -> bool:
    """Whether a computation has a parameter whose type is only that of the column beside it."""
    operands, choices = operands_of(bare(value)), alternatives_of(bare(value))
    is_named = any(_is_named(bare(each)) for each in operands)
    return is_named or any(map(_has_any_number, (*operands, *choices)))


def _is_named(value: Element) -> bool:
    return isinstance(value, BindParameter) and not value.unique


def to_integer(scope: Scope, value: Element) -> str:
    """Compile the nearest integer: a float's half goes to the even side, a decimal's from 0."""
    if scope.inference.number(value) in (Number.RATIO, Number.DECIMAL):
        if scope.is_in_schema:  # which computes with floats
            return f"round(round({scope.sql(value)}, 9))"
        return f"numeric_store({exact(scope, value)}, 19, 0)"
    number = scope.operand(value)
    return f"iif(abs({number}) < {2**51}, {number} + {_SHIFT} - {_SHIFT}, {number})"


def stored(scope: Scope, element: Stored) -> str:
    """Compile a value that is rounded for its column, or refused."""
    value, type_ = element.value, scope.inference.decimal_type(element.target)
    if type_ is None:
        return to_integer(scope, value)

    compiler, convert = scope.compiler, _conversion(scope, element.target)
    if isinstance(value, BindParameter) and convert:
        text = scope.sql(value)
        if _LITERAL.fullmatch(text):  # as in a script
            return _rounded_literal(value, text, convert)
        if scale_of(type_) is None and value in compiler.bind_names:  # it may be a float
            scope.notes.conversions.setdefault(compiler.bind_names[value], convert)
            return text
    return f"numeric_store({exact(scope, value)}, {size_of(type_)})"


def has_decimals(compiler: SQLCompiler) -> bool:
    """Whether `conversions` has to see the parameters of an INSERT or UPDATE."""
    columns = internals.written_table(compiler).c
    return any(
        isinstance(c.type, _MAY_BE_DECIMAL) or internals.has_variants(c.type) for c in columns
    )


def conversions(scope: Scope) -> dict[str, Processor]:
    """Return what rounds the parameters that decimal columns store as they are, by their names."""
    found = (
        (name, _conversion_of(scope, each)) for each, name in scope.compiler.bind_names.items()
    )
    return {name: conversion for name, conversion in found if conversion}


def literal(scope: Scope, parameter: Element, text: str) -> str:
    """Round a parameter that has been compiled to a literal, if a decimal column stores it."""
    convert = _conversion_of(scope, parameter) if _LITERAL.fullmatch(text) else None
    return _rounded_literal(parameter, text, convert) if convert else text


def _rounded_literal(parameter: Element, text: str, convert: Processor) -> str:
    return repr(convert(float(text) if isinstance(parameter.value, float) else text))


def _conversion_of(scope: Scope, parameter: Element) -> Processor | None:
    name = internals.name_as_value(scope.compiler, parameter)
    if name is None or scope.is_like_file:
        return None
    columns = internals.written_table(scope.compiler).c
    return _conversion(scope, columns.get(name if name in columns else _ROW_NUMBER.sub("", name)))


def _conversion(scope: Scope, column: Element) -> Processor | None:
    type_ = scope.inference.decimal_type(column)
    return type_ and for_column(f"{column.table.name}.{column.name}", type_)


def _is_whole(value: Element) -> bool:
    if isinstance(value, BinaryExpression) and value.operator in (operators.add, operators.sub):
        return all(_is_whole(each) and not _is_named(each) for each in (value.left, value.right))
    is_plain = isinstance(value, _PLAIN)
    return is_plain and isinstance(value.type, types.Integer) and not internals.proxied_by(value)


def _has_last_digit(scope: Scope, value: Element, type_: types.Numeric[Any]) -> bool:
    """Whether a value is exact. Floats and quotients are not, so they are stored as they come."""
    if isinstance(value, BindParameter) or not type_.asdecimal:
        return type_.asdecimal
    has_float = any(
        isinstance(each, BindParameter) and scope.inference.number(each) is Number.LITERAL
        for each in unrounded_parts(value)
    )
    return scope.inference.number(value) is Number.DECIMAL and not (
        has_float or has_quotient(value)
    )


def _carry(scope: Scope, value: Element, scale: int | None, *, is_seen: bool = False) -> None:
    """Note the results that reach a column only as nearest numbers, as through a subquery.

    They are refused there if the column would miss their digits. `is_seen`: SQL can see `value`.
    """
    for source in sources_of(value):
        if not is_computed(scope, source):
            continue
        if is_seen or source is not bare(value):
            scope.notes.carried[source] = scale
        if not is_rounded(source):
            for each in inputs_of(source):
                _carry(scope, each, scale, is_seen=call_of(source)[0] in OF_NEAREST)
