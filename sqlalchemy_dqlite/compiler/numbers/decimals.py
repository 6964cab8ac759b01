"""Computes with decimals as PostgreSQL does, by the members' functions `numeric_*()`.

Within a computation a value is *exact*, and is a text if it is long. SQLite would sort that after
all numbers, so wherever SQL can see a result, it is the *nearest* number. SQL for a schema has none
of these functions.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial, reduce
from typing import Any

from sqlalchemy import (
    BindParameter,
    Case,
    Cast,
    ColumnClause,
    ScalarSelect,
    Select,
    types,
)
from sqlalchemy.sql import visitors

from ...common import internals
from ...types.decimals import DEFAULT_PLACES, ComputedNumeric, ExactNumeric, as_operand, scale_of
from ..inference.aggregates import EXTREMES, aggregate, extreme
from ..inference.decimal_kinds import (
    OF_NEAREST,
    OPERATORS,
    Number,
    has_quotient,
    inputs_of,
    is_rounded,
    is_stored,
    is_typed_sql,
    sources_of,
    unrounded_parts,
)
from ..inference.elements import Element, bare, call_of, is_distinct, is_whole_number, typed_text
from ..inference.inference import Inference, remembered
from ..inference.kinds import FRACTION, Type
from ..inference.scope import Scope
from .plain_sql import ANY_PLACES

_LONG_LITERAL = re.compile(r"-?\d[\d.]{15,}(E[-+]?\d+)?")


class _Decorated(types.UserDefinedType[Any]):
    """Reads as a decorator does, but by another type than the one that it decorates."""

    cache_ok = False

    def __init__(self, decorator: types.TypeDecorator[Any], inner: Type) -> None:
        self.decorator = decorator
        self.inner = inner

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        """Return the function that converts a value."""
        changed = internals.changed(self.decorator, impl=self.inner, impl_instance=self.inner)
        return changed.result_processor(dialect, coltype)


def is_computed(scope: Scope, element: Element) -> bool:
    """Whether this module compiles an operator, a call, a CASE or a CAST."""
    return bool(inputs_of(element)) and scope.are_decimals(element) and not scope.is_in_schema


def computes(scope: Scope, element: Element) -> bool:
    """Whether a value can come from this module, also through DISTINCT or a subquery."""
    return any(is_computed(scope, each) for each in sources_of(element))


def computation(scope: Scope, element: Element) -> str | None:
    """Compile an expression that computes a decimal."""
    if not is_computed(scope, element):
        return None
    if scope.notes.all_digits_of is element and scope.options.get("within_columns_clause"):
        scope.notes.all_digits_of = None  # elsewhere in the statement, SQL can see it
        if not scope.options.get("literal_binds"):  # such a text may become part of other SQL
            return exact(scope, element)
    if element in scope.notes.carried:
        return f"numeric_carry({exact(scope, element)}, {or_null(scope.notes.carried[element])})"
    return f"numeric_value({exact(scope, element)})"


def cast(scope: Scope, element: Cast[Any]) -> str | None:
    """Compile a cast to a decimal, or from one to a float."""
    if text := computation(scope, element):
        return text
    if scope.is_in_schema or not scope.are_decimals(element.clause):
        return None
    if scope.kind(element) is FRACTION:
        return f"CAST({nearest(scope, element.clause)} AS {scope.sql(element.typeclause)})"
    return None


def nearest(scope: Scope, element: Element) -> str:
    """Compile a value as the number that is nearest to what it stands for."""
    element = bare(element)
    if scope.inference.number(element) is Number.DECIMAL and any(
        map(is_stored, sources_of(element))
    ):
        return f"numeric_value({exact(scope, element)})"
    return scope.operand(element)


def exact(scope: Scope, element: Element) -> str:
    """Compile a value with all its digits, as the argument of one of our functions."""
    element, of = bare(element), partial(exact, scope)
    inputs, number = inputs_of(element), scope.inference.number(element)
    if not inputs or not Number.RATIO <= number <= Number.DECIMAL:
        return _operand(scope, element)
    if isinstance(element, Cast):
        return (
            f"numeric_cast({of(element.clause)}, {size_of(scope.inference.decimal_type(element))})"
        )
    if isinstance(element, Case):
        value = "" if element.value is None else f" {scope.sql(element.value)}"
        whens = "".join(f" WHEN {scope.sql(when)} THEN {of(then)}" for when, then in element.whens)
        otherwise = "" if element.else_ is None else f" ELSE {of(element.else_)}"
        return f"CASE{value}{whens}{otherwise} END"
    if call_of(element)[0]:
        return _call(scope, element)
    if len(inputs) == 1:
        return f"numeric_sub(0, {of(inputs[0])})"
    return reduce(f"numeric_{OPERATORS[element.operator]}({{}}, {{}})".format, map(of, inputs))


def size_of(type_: types.Numeric[Any]) -> str:
    """Return the precision and the scale of a type, as arguments."""
    return f"{or_null(type_.precision)}, {or_null(scale_of(type_))}"


def or_null(number: int | None) -> str:
    """Return a precision or a scale as SQL."""
    return "NULL" if number is None else str(int(number))


def _call(scope: Scope, element: Element) -> str:
    name, arguments = call_of(element)
    if name in ("sum", "avg"):
        compile_ = exact if is_distinct(bare(arguments[0])) else _summand
        return aggregate(scope, element, partial(compile_, scope), f"numeric_{name}")
    if name == "round":
        places = scope.sql(arguments[1]) if arguments[1:] else 0
        return f"numeric_round({exact(scope, arguments[0])}, {places})"
    if name in OF_NEAREST:
        values = [_with_places(scope, each, nearest(scope, each)) for each in arguments]
        return extreme(name, values) if name in EXTREMES else f"{name}({', '.join(values)})"
    values = [exact(scope, each) for each in arguments]
    return f"{'numeric_' if name in ('abs', 'mod') else ''}{name}({', '.join(values)})"


def _summand(scope: Scope, element: Element) -> str:
    """Compile the arguments of `numeric_sum()`, which reads a column faster by itself."""
    text = exact(scope, element)
    return text.removeprefix("numeric_read(")[:-1] if text.startswith("numeric_read(") else text


def _operand(scope: Scope, element: Element) -> str:
    """Compile a value that we do not compute here."""
    compiler = scope.compiler
    if isinstance(element, ScalarSelect) and isinstance(element.element, Select):
        column = bare(next(iter(element.element.selected_columns), None))
        if is_computed(scope, column) and _may_return_texts(scope.inference, element.element):
            before, scope.notes.all_digits_of = scope.notes.all_digits_of, column
            text = scope.sql(element)
            scope.notes.all_digits_of = before
            return text

    text = scope.sql(element.self_group())
    if isinstance(element, BindParameter):
        if element in compiler.bind_names:
            scope.notes.conversions.setdefault(compiler.bind_names[element], as_operand)
        return f"'{text}'" if _LONG_LITERAL.fullmatch(text) else text  # not by way of a float
    if scope.inference.number(element) is Number.DECIMAL:
        places = scope.inference.places(element)
        if places is not None or any(map(is_stored, sources_of(element))):
            return f"numeric_read({text}, {or_null(places)})"
    return _with_places(scope, element, text)


def _with_places(scope: Scope, element: Element, text: str) -> str:
    """Mark a value whose SQL does not show its places, for `plain_sql`."""
    is_shown = isinstance(bare(element), BindParameter) or text.lstrip("(").startswith("numeric_")
    if is_shown or text == "NULL" or scope.inference.places(element) == 0:
        return text
    return ANY_PLACES.format(text)


def result_type(scope: Scope, column: Element, guessed: Type) -> Type | None:
    """Return the type that reads a decimal with all its places; `guessed` is that of one operand.

    If the column is computed, it is going to be compiled with all its digits.
    """
    if not scope.are_decimals(column) or scope.is_in_schema:
        return None
    used = guessed.dialect_impl(scope.compiler.dialect)
    if isinstance(used, types.TypeDecorator) and scope.inference.decimal_type(column):
        return _decorated(scope, column, used)
    if not _keeps_places(used):
        return None
    sources: Sequence[Element] = [*sources_of(column)]
    if any(map(is_stored, sources)):  # it is read as it was stored
        if len(sources) == 1:
            return guessed if isinstance(used, ExactNumeric) else sources[0].type
        return ExactNumeric(scale=scope.inference.places(column))
    if not any(isinstance(each, BindParameter) or inputs_of(each) for each in sources):
        return None

    value, stack = bare(column), scope.compiler.stack
    is_outermost = len(stack) == 1 and not has_quotient(value)
    if is_outermost and _may_return_texts(scope.inference, stack[0]["selectable"]):
        scope.notes.all_digits_of = value
    return _with_least_places(scope, column, used)


def _with_least_places(scope: Scope, column: Element, used: Type) -> Type:
    """Return the type of a computed decimal, with the places that PostgreSQL shows at least."""
    parts = [*unrounded_parts(column)]
    rounded = [call_of(each)[1][1:] for each in parts if call_of(each)[0] == "round"]
    if isinstance(used, ExactNumeric) and not rounded:
        return ComputedNumeric(scale=DEFAULT_PLACES if used.scale is None else used.scale)

    given = [bare(places[0]) for places in rounded if places]
    scales = [
        *(int(typed_text(each)) for each in given if is_whole_number(each)),
        *(scope.inference.places(each) or 0 for each in parts if not _hides_places(each)),
    ]
    type_ = ComputedNumeric(scale=max([0, *scales]))
    type_.places_from = tuple(each.key for each in given if isinstance(each, BindParameter))
    return type_


def _hides_places(part: Element) -> bool:
    """Whether a value may have fewer places than the inference allows it."""
    return not isinstance(part, Cast) and any(map(is_rounded, unrounded_parts(part)))


def widest_type(scope: Scope, column: Element, guessed: Type) -> Type:
    """Return the type that reads each part of a UNION; `guessed` is that of the first."""
    used, sources = guessed.dialect_impl(scope.compiler.dialect), [*sources_of(column)]
    scale = getattr(used, "scale", None)
    if scale is None or not (sources[1:] and _keeps_places(used)):
        return guessed
    most = max(scope.inference.places(each) or 0 for each in sources)
    return ExactNumeric(scale=most) if most > scale else guessed


def _decorated(scope: Scope, column: Element, used: types.TypeDecorator[Any]) -> Type | None:
    """Return a decorator that gets its values from the `result_type` of what it decorates."""
    is_plain = type(used).result_processor is types.TypeDecorator.result_processor
    inner = result_type(scope, column, used.impl_instance) if is_plain else None
    if inner is None or inner is used.impl_instance:
        return None
    return _Decorated(used, inner)


def _keeps_places(type_: Type) -> bool:
    """Whether the program has left it to us how a result of this type is read."""
    if isinstance(type_, ExactNumeric):
        return type_.asdecimal and type_.decimal_return_scale is None
    return isinstance(type_, types.NullType | types.Integer)


@remembered
def _may_return_texts(_inference: Inference, query: Element) -> bool:
    """Whether SQL neither compares a statement's columns, nor may refer to them by their names."""
    return not (internals.is_distinct(query) or any(map(_may_see_column, visitors.iterate(query))))


def _may_see_column(element: Element) -> bool:
    if isinstance(element, ColumnClause) and element.table is None:
        return element.name != "*"
    return is_typed_sql(element) or internals.is_label_reference(element)
