"""One execution, and the list of steps that fit a compiled statement to its values and tables."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date, time
from functools import partial
from typing import TYPE_CHECKING, Any

from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.exc import InvalidRequestError

from dqlite_dbapi import Error as DriverError

from ..common import internals
from ..common.driver_calls import driver_connection
from ..compiler.constructs.typed_sql import sum_refusal
from ..compiler.statement import DqliteCompiler
from ..types.enums import remembering
from ..types.times import UNKNOWN_ZONE
from .steps.index_constants import IndexConstants
from .steps.rounded_results import RoundedResults, with_places
from .steps.stored_targets import write_targets
from .steps.text_parameters import TextParameters
from .steps.times import IN_PLAIN_SQL, Times, times_of
from .steps.uuid_search import Search
from .steps.values import value_checks

if TYPE_CHECKING:
    from sqlalchemy.types import TypeEngine

    from ..common.meaning import ConfiguredDialect
    from ..common.typing_aliases import CursorArg


#: The sequential keys of one statement span less than this; random keys span more.
_MAX_KEY_RANGE = 2**32
_SUBQUERY = re.compile(r"\bSELECT\b.*\bFROM\b", re.IGNORECASE | re.DOTALL)

type Step = Callable[[Any], None]
_FOR_PLAIN_SQL: list[Step] = [IN_PLAIN_SQL.apply]


def _fitting(compiled: DqliteCompiler) -> tuple[list[Step], Times | None]:
    """Return the steps that each execution of a statement needs; most need none."""
    times = times_of(compiled)
    constants = IndexConstants.of(compiled, compiled.indexed_tables) if compiled.binds else None
    steps: list[Step | None] = [
        value_checks(compiled),
        _refuse_added_times if compiled.added_parameters else None,
        rounded.apply if (rounded := RoundedResults.of(compiled)) else None,
        _one_by_one if _depends_on_order(compiled) else None,
        texts.apply if (texts := TextParameters.of(compiled)) else None,
        times.apply if times else None,
        Search(compiled.uuid_places).apply if compiled.uuid_places else None,
        # Last, since the others count on the positions of parameters.
        constants.apply if constants else None,
        partial(write_targets, compiled.targets) if compiled.targets else None,
    ]
    return [step for step in steps if step], times


def _depends_on_order(compiled: DqliteCompiler) -> bool:
    """Whether one INSERT for all rows would differ from one for each, as on a file.

    Its subqueries would not see the earlier rows, and keys that it gives need not ascend.
    """
    values, has_key = internals.ordered_values(compiled)
    return has_key or _SUBQUERY.search(values) is not None


def _refuse_added_times(context: ExecutionContext) -> None:
    """Raise `CompileError` if `text()` adds or subtracts a time that is sent as a text."""
    for row in context.compiled_parameters:
        for name in context.compiled.added_parameters:
            if isinstance(value := row.get(name), date | time):
                driver = driver_connection(context.root_connection.connection)
                if isinstance(driver.control.adapt(value), str):
                    raise sum_refusal(f"the parameter :{name}")


def _one_by_one(context: ExecutionContext) -> None:
    if context.executemany:
        context.execution_options = context.execution_options.union(
            {"insertmanyvalues_page_size": 1}
        )


class ExecutionContext(SQLiteExecutionContext):
    """Checks the values that a statement writes, and the keys that it returns."""

    dialect: ConfiguredDialect
    compiled: Any  # None for plain SQL
    _times: Times | None = None

    def pre_exec(self) -> None:
        """Fit the statement to its values and stored columns; raises `DataError` if it cannot."""
        compiled = self.compiled
        if compiled is None:
            steps = _FOR_PLAIN_SQL
        elif self.isddl:
            return
        else:
            compiled.fitting = compiled.fitting or _fitting(compiled)
            steps, self._times = compiled.fitting
        try:
            for step in steps:
                step(self)
        except DriverError as error:
            internals.raise_as_statement_error(self, error)

    def get_result_processor(self, type_: TypeEngine[Any], colname: str, coltype: Any) -> Any:
        """Return what converts a column of the result. Times of an unknown zone stay naive."""
        if self._times and self._times.is_naive(colname):
            coltype = UNKNOWN_ZONE
        read = super().get_result_processor(with_places(self, type_), colname, coltype)
        return read and remembering(type_.dialect_impl(self.dialect), read)

    def fetchall_for_returning(self, cursor: CursorArg) -> list[Any]:
        """Fetch what a multi-row INSERT ... RETURNING gives; SQLAlchemy then sorts it by key.

        `insertmanyvalues_implicit_sentinel` tells SQLAlchemy that keys grow in the order of VALUES.
        Raises `InvalidRequestError` if they are not sequential. That happens in a table whose
        largest rowid is 2**63 - 1, where SQLite picks random keys.
        """
        rows: list[Any] = cursor.fetchall()
        if rows and internals.sorts_rows_by_key(self.compiled):
            keys = [row[-1] for row in rows]
            if None in keys or max(keys) - min(keys) > _MAX_KEY_RANGE:
                raise InvalidRequestError(
                    "cannot match the returned keys to the inserted rows, since SQLite chose random"
                    " keys; use execution_options(insertmanyvalues_page_size=1)"
                )
        return rows
