"""Refuses to write a value that SQLite would lose, or that its column's type could not read.

The tests see a value as it is sent, after the conversions of a `TypeDecorator`.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Decimal
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from sqlalchemy import Float, Numeric, exc
from sqlalchemy.types import NullType

from dqlite_dbapi import DataError

from ...common import internals
from ...common.meaning import meaning_of
from ...types.colspecs import stored_type
from ...types.value_rules import IntegerRule, Rule, UuidRule, has_own, is_given, rule_for
from .old_uuids import lost_uuid
from .written_values import Written, written_literals, written_values

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.engine import Dialect
    from sqlalchemy.types import TypeEngine

    from ...common.typing_aliases import Context
    from ...compiler.inference.elements import Element


@dataclass
class ColumnCheck:
    """The values that a statement stores in one column, and their rule."""

    table: str
    column: str
    rule: Rule
    #: Each takes a value from a row of the driver's parameters.
    getters: list[Callable[[Any], Any]] = field(default_factory=list)
    #: The places in those rows whose numbers are stored as integers, and used for nothing else.
    integers: list[int] = field(default_factory=list)
    #: The values that have no fixed place in those rows, as in `Written`, with their processors.
    others: list[tuple[str | None, Element, Callable[[Any], Any] | None]] = field(
        default_factory=list
    )

    def rounded(self, rows: Any) -> Any:
        """Return the rows of parameters, with each fraction for an `Integer` rounded."""
        for at in self.integers:
            rows = [(*row[:at], _whole(row[at]), *row[at + 1 :]) for row in rows]
        return rows

    def other_values(self, rows: list[Any]) -> Iterator[Any]:
        """Yield the values of `others` as they are sent, given SQLAlchemy's rows by name."""
        for name, parameter, convert in self.others:
            given = [parameter.effective_value] if name is None else [r.get(name) for r in rows]
            yield from given if convert is None else map(convert, given)

    def refuse_unfit(self, values: Iterable[Any], sql: str | None, bind: Connection | None) -> None:
        """Raise `DataError` for the first value that does not fit."""
        driver: Any = bind and bind.connection.driver_connection
        for given in filter(is_given, values):
            # The driver makes a text of a date, unless the program has an adapter for it.
            is_kept = driver is None or isinstance(given, Decimal)
            value = given if is_kept else driver.control.adapt(given)
            problem = (
                None
                if not meaning_of(self.rule.dialect).refuses_unfit
                else self.rule.problem(value)
            )
            if problem:
                problem = f"cannot store {value!r:.80} in {self.table}.{self.column}: {problem}"
            elif bind is not None and isinstance(self.rule, UuidRule):
                problem = lost_uuid(bind, self.table, self.column, value)
            if problem:
                raise exc.DataError(sql, None, DataError(problem))


def _whole(value: Any) -> object:
    """Round as PostgreSQL does: a float's half to the even side, and a decimal's away from 0."""
    if not (isinstance(value, float | Decimal) and math.isfinite(value)):
        return value
    whole = round(value) if isinstance(value, float) else int(value.to_integral(ROUND_HALF_UP))
    return whole if -(2**63) <= whole < 2**63 else value


def value_checks(compiled: Element) -> Callable[[Context], None] | None:
    """Return the step that raises `DataError` if an INSERT or UPDATE writes such a value."""
    checks = _checks_of(compiled) if compiled.isinsert or compiled.isupdate else []
    return partial(_refuse_unfit, checks) if checks else None


def _refuse_unfit(checks: list[ColumnCheck], context: Context) -> None:
    rows = context.parameters
    for check in checks:
        for get in check.getters:
            if not check.rule.are_ordinary(map(get, rows)):
                rows = context.parameters = check.rounded(rows)
                check.refuse_unfit(map(get, rows), context.statement, context.root_connection)
        if check.others:
            values = check.other_values(context.compiled_parameters)
            check.refuse_unfit(values, context.statement, context.root_connection)


def refuse_unfit_literals(dialect: Dialect, statement: Element) -> None:
    """Raise `DataError` if an INSERT or UPDATE for an offline script writes such a value."""
    for check in _checks(dialect, statement, written_literals(statement), {}):
        check.refuse_unfit(check.other_values([]), None, None)


def _checks_of(compiled: Element) -> list[ColumnCheck]:
    # A list for IN, or a value that is written into the SQL, moves the parameters after it.
    is_fixed = not (compiled.post_compile_params or compiled.literal_execute_params)
    names = compiled.positiontup if compiled.positional and is_fixed else ()
    positions = defaultdict(list)
    for at, name in enumerate(names):
        positions[name].append(at)
    statement = compiled.compile_state.statement
    return _checks(compiled.dialect, statement, written_values(compiled), positions)


def _checks(
    dialect: Dialect,
    statement: Element,
    written: Iterable[Written],
    positions: dict[str, list[int]],
) -> list[ColumnCheck]:
    """Group the written values by their columns, and leave out those that need no test."""
    by_column: dict[tuple[str, TypeEngine[Any]], dict[object, Any]] = defaultdict(dict)
    for column, name, parameter in written:
        # A column of `table()` may have no type.
        type_ = parameter.type if isinstance(column.type, NullType) else column.type
        by_column[column.name, type_][name or id(parameter)] = name, parameter

    checks = []
    target = internals.target_of(statement)
    table = getattr(target, "element", target).name  # of an alias, the table
    for (column, type_), values in by_column.items():
        rule = rule_for(type_, dialect)
        if rule is None or (
            not meaning_of(dialect).refuses_unfit and not isinstance(rule, UuidRule)
        ):
            continue
        checks.append(check := ColumnCheck(table, column, rule))
        for name, parameter in values.values():
            sent_as = type_ if isinstance(parameter.type, NullType) else parameter.type
            if not _is_stored_as_sent(sent_as, dialect):
                continue
            if name in positions:
                check.getters.append(itemgetter(positions[name][0]))
                if isinstance(rule, IntegerRule) and len(positions[name]) == 1:
                    check.integers += positions[name]
            else:
                convert = sent_as.dialect_impl(dialect).bind_processor(dialect)
                check.others.append((name, parameter, convert))
    return checks


def _is_stored_as_sent(type_: TypeEngine[Any], dialect: Dialect) -> bool:
    """False if SQL converts a parameter of this type, or if it is a decimal sent as a text."""
    stored = stored_type(type_, dialect)
    is_decimal = isinstance(stored, Numeric) and not isinstance(stored, Float)
    return not (is_decimal or has_own(type_, dialect, "bind_expression"))
