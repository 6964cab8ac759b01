"""Fits the times of one execution to the columns that its statement uses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from sqlalchemy.types import NullType, TupleType

from dqlite_dbapi import DataError
from dqlite_dbapi.core.control import forget_definitions
from dqlite_dbapi.sql.comparisons import comparisons_in
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.statement import lookup

from ...common import internals
from ...types.colspecs import is_time, stored_type
from ...types.times import OffsetTime, has_other_zone, is_aware, naive_utc
from .compared_columns import compared_columns, time_columns_in
from .stored_tables import control_of, have_offsets, tables_with, times_at, times_named

if TYPE_CHECKING:
    from sqlalchemy.sql.compiler import SQLCompiler

    from dqlite_dbapi.core.control import Definitions
    from dqlite_dbapi.sql.stored_tables import Place, TimeColumns

    from ...common.typing_aliases import Context, DialectArg

_EQUALS = ("=", "==", "!=", "<>")
_USUAL = frozenset({str, int, float, bytes, bool, type(None)})


class Times:
    """Where a statement may have aware times. This one is for plain SQL: in any parameter."""

    #: The positions or names of such parameters; None for all.
    keys: Sequence[Any] | None = None
    #: The columns that hold times according to the models.
    typed: frozenset[Place] = frozenset()
    #: The columns that the parameters meet, if all are in conditions of SQLAlchemy's constructs.
    compared: frozenset[Place] | None = None
    #: The results of type `DateTime(timezone=True)`, each with the columns that it comes from.
    aware_results: Sequence[tuple[str, frozenset[Place]]] = ()
    #: The names of those that stay naive, and what that was concluded from.
    _naive: frozenset[str] = frozenset()
    _source: Definitions | None = None

    def apply(self, context: Context) -> None:
        """Convert the aware parameters, and find out which results are aware.

        Raises `DataError` if a parameter's digits depend on a zone that nobody has named.
        """
        if self.aware_results and self._source is not control_of(context).definitions:
            self._choose_results(context)

        rows: Sequence[Any] = context.parameters
        if self.keys is None:
            is_named = bool(rows) and isinstance(rows[0], Mapping)
            lists = (row.values() for row in rows) if is_named else rows
            values: Iterable[Any] = chain.from_iterable(lists)
        elif len(self.keys) == 1:
            values = map(itemgetter(*self.keys), rows)
        else:
            values = chain.from_iterable(map(itemgetter(*self.keys), rows)) if self.keys else ()
        unusual = set(map(type, values)) - _USUAL
        if unusual and any(issubclass(each, OffsetTime | datetime) for each in unusual):
            writer = _Writer(context, self)
            context.parameters = [writer.row(row) for row in rows]

    def is_naive(self, name: str) -> bool:
        """Whether a column of the result has times of an unknown zone."""
        # The results of a text may have other names than its columns in SQLAlchemy.
        is_unknown = all(name != each for each, _ in self.aware_results)
        return name in self._naive or (is_unknown and bool(self._naive))

    def _choose_results(self, context: Context) -> None:
        definitions, sql = control_of(context).definitions, context.statement
        is_union = "union" in scan(sql).words  # a result names only its first part
        # One request for all of them.
        all_places = frozenset(place for _, each in self.aware_results for place in each)
        tables_with(context, definitions, all_places)
        naive = frozenset(
            name
            for name, places in self.aware_results
            if times_at(context, places).unknown
            or (
                (is_union or not places)
                and times_named(context, sql, self.typed, with_results=True).unknown
            )
        )
        if naive != self._naive:
            self._naive = naive
            internals.forget_result_processors(context.compiled)
        self._source = definitions


IN_PLAIN_SQL = Times()


def times_of(compiled: SQLCompiler) -> Times | None:
    """Return where a compiled statement may have aware times, or None if it has none."""
    dialect: DialectArg = compiled.dialect
    binds = [bind for bind in compiled.bind_names if _takes_times(bind.type, dialect)]
    names = {compiled.bind_names[bind] for bind in binds}
    results = internals.results_of(compiled) if dialect.timezone is None else ()
    aware = [
        (name, frozenset(time_columns_in(element, dialect)))
        for name, type_, element in results
        if is_time(type_, dialect) and stored_type(type_, dialect).timezone  # type: ignore[attr-defined]
    ]
    if not (names or aware):
        return None

    times = Times()
    times.aware_results = aware
    if not names:
        times.keys = ()
    elif compiled.positiontup and not (
        compiled.post_compile_params or compiled.literal_execute_params  # they shift the others
    ):
        times.keys = [at for at, name in enumerate(compiled.positiontup) if name in names]
    written = internals.written_table(compiled).c if compiled.isinsert or compiled.isupdate else ()
    parts = (compiled.statement, *written)
    times.typed = frozenset(place for part in parts for place in time_columns_in(part, dialect))
    if binds:
        times.compared = compared_columns(compiled.statement, {b.key for b in binds}, dialect)
    return times


def _takes_times(type_: Any, dialect: DialectArg) -> bool:
    """Whether a parameter of this type may be a time that its processor cannot settle."""
    if isinstance(type_, TupleType):
        return any(_takes_times(each, dialect) for each in type_.types)
    if isinstance(stored_type(type_, dialect), NullType):
        return True
    return dialect.timezone != "utc" and is_time(type_, dialect)


class _Writer:
    """Converts the parameters of one execution."""

    def __init__(self, context: Context, times: Times) -> None:
        self._context = context
        self._times = times
        self._option = context.dialect.timezone
        self._known: TimeColumns | None = None
        self._keeps_offsets: bool | None = None

    def row(self, row: Any) -> Any:
        """Return a set of parameters with the times as their columns need them."""
        if isinstance(row, Mapping):
            return {name: self._value(name, value) for name, value in row.items()}
        values = list(row)
        for at in range(len(values)) if self._times.keys is None else self._times.keys:
            values[at] = self._value(at, values[at])
        return tuple(values)

    def _value(self, key: int | str, value: Any) -> Any:
        if isinstance(value, OffsetTime):
            zones = self._zones()
            if not zones.unknown:
                return value.utc if zones.utc or self._option is None else value.local
            if self._option == "naive" and not zones.utc:
                return value.local
            raise self._refusal(zones)
        return self._untyped(key, value) if is_aware(value) else value

    def _untyped(self, key: int | str, value: datetime) -> object:
        """Convert a time that the driver would write with its offset."""
        zones = self._zones()
        is_uniform = zones.are_uniform and not zones.are_converted
        if is_uniform and control_of(self._context).is_plain(value):
            return value  # which the driver converts
        is_doubtful = zones.unknown and self._option != "utc"
        is_refused = is_doubtful and has_other_zone(value)
        if not zones.utc and ((is_doubtful and not is_refused) or self._may_keep_offsets(zones)):
            return value
        if is_refused:
            raise self._refusal(zones)

        text: str = naive_utc(value).isoformat(" ", "microseconds")
        is_short = not value.microsecond and self._meets_clock(key, zones)
        return text.removesuffix(".000000") if is_short else text

    def _meets_clock(self, key: int | str, zones: TimeColumns) -> bool:
        """Whether a full second has to be spelled as CURRENT_TIMESTAMP does, to find its rows."""
        statement = lookup(self._context.statement)
        slot = (
            key
            if isinstance(key, int) or key not in statement.names
            else statement.names.index(key)
        )
        if (found := comparisons_in(statement.encoded).get(slot)) is None:  # type: ignore[arg-type]
            return False
        named = (column for (_, name), column in zones.columns.items() if name == found.name)
        defaults = (default for column in named for default in column.find("DEFAULT"))
        return found.needs_short_time or (
            found.sign in _EQUALS and any(each.has("CURRENT_TIMESTAMP") for each in defaults)
        )

    def _may_keep_offsets(self, zones: TimeColumns) -> bool:
        """Whether unmarked columns take times with offsets, as plain SQL has always stored them."""
        if not zones.unknown or self._option == "naive":
            return True
        if self._keeps_offsets is None:
            found = have_offsets(self._context, zones.unknown)
            self._keeps_offsets = self._option is None if found is None else found
        return self._keeps_offsets

    def _zones(self) -> TimeColumns:
        context, times = self._context, self._times
        if self._known is None and times.compared is not None:
            self._known = times_at(context, times.compared)
        elif self._known is None:
            sql = context.statement if context.compiled is None else context.compiled.string
            self._known = times_named(context, sql, times.typed)
        return self._known

    def _refusal(self, zones: TimeColumns) -> DataError:
        forget_definitions()  # a migration may be about to mark them
        columns = ", ".join(sorted(map(".".join, zones.unknown)))
        drop = "" if zones.utc else " To go on storing local times, add timezone=naive."
        return DataError(
            f"cannot use a time with an offset, since the zone of {columns} is unknown",
            hint=f"if they are UTC, add timezone=utc to the URL.{drop} To convert them, use"
            " op.alter_column(..., type_=sa.DateTime, dqlite_using=...)",
        )
