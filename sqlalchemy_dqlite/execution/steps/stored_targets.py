"""Writes the target of an upsert in the words of its stored index, at each execution."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import CompileError, InvalidRequestError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.index_parts import IndexParts, meaning

from ...compiler.constructs.conflict_targets import Target, target_sql

if TYPE_CHECKING:
    from .schema_cache import StepContext


_MARKER = re.compile(r"(?<=ON CONFLICT )__\[TARGET_(\d+)\]")


def write_targets(targets: tuple[Target, ...], context: StepContext) -> None:
    """Replace the markers in the statement of an execution."""
    texts = [_sql_for(each, context) for each in targets]
    context.statement = _MARKER.sub(lambda marker: texts[int(marker[1])], context.statement)


def _sql_for(target: Target, context: StepContext) -> str:
    """Compile the target of an execution. Raises `InvalidRequestError` if its rows differ."""
    first, *others = context.compiled_parameters
    for name in target.names.values():
        if any(row[name] != first[name] for row in others):
            raise InvalidRequestError(
                f"the parameter {name!r} chooses the index of an upsert, so all rows need the"
                " same value for it: execute the rows of each index separately"
            )
    return target_sql(
        _stored(target, context, {key: first[name] for key, name in target.names.items()})
    )


def _stored(target: Target, context: StepContext, values: dict[str, Any]) -> IndexParts:
    """Return the stored index that the target means, or else the target itself."""
    table, tables = target.table, context.dialect.stored_columns
    if target.constraint and (names := tables.key_columns(context, table.name, target.constraint)):
        return IndexParts([*map(quoted, names)], None)
    columns = frozenset(fold(each.name) for each in table.c)

    def meaning_of(parts: IndexParts) -> object:
        return _meaning(tuple(parts.keys), parts.condition, columns)

    indexes: list[IndexParts] = tables.unique_indexes(context, table.name)
    stored = {meaning_of(each): each for each in indexes}
    own = target.parts(context.dialect, values)
    if found := stored.get(meaning_of(own)):
        return found
    with suppress(CompileError):
        if found := stored.get(meaning_of(target.parts(context.dialect, values, as_on_file=True))):
            tables.forget_indexes(table.name)  # the next revision will replace it
    return found or own


@lru_cache(maxsize=256)
def _meaning(keys: tuple[str, ...], condition: str | None, columns: frozenset[str]) -> object:
    """Return what decides which rows collide. The order and direction of keys do not."""
    words = (meaning(key, columns) for key in keys)
    unordered = frozenset(key[:-1] if key[-1:] == ("DESC",) else key for key in words)
    return unordered, meaning(condition or "", columns)
