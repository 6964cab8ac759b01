"""Writes the target of an upsert in the words of its stored index, at each execution."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import CompileError, InvalidRequestError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.index_parts import IndexParts, meaning

from ...common.key_names import postgresql_names
from ...compiler.constructs.conflict_targets import Target, target_sql
from .stored_tables import control_of, stored_table

if TYPE_CHECKING:
    from dqlite_dbapi.sql.stored_tables import StoredTable

    from ...common.typing_aliases import Context

_MARKER = re.compile(r"(?<=ON CONFLICT )__\[TARGET_(\d+)\]")


def write_targets(targets: tuple[Target, ...], context: Context) -> None:
    """Replace the markers in the statement of an execution."""
    texts = [_sql_for(each, context) for each in targets]
    context.statement = _MARKER.sub(lambda marker: texts[int(marker[1])], context.statement)


def _sql_for(target: Target, context: Context) -> str:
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


def _stored(target: Target, context: Context, values: dict[str, Any]) -> IndexParts:
    """Return the stored index that the target means, or else the target itself."""
    name = fold(target.table.name)
    table = stored_table(context, name)
    if target.constraint:
        if target.constraint not in _keys(table):  # another program may have added it
            table = stored_table(context, name, again=True)
        if names := _keys(table).get(target.constraint):
            return IndexParts([*map(quoted, names)], None)
    columns = frozenset(fold(each.name) for each in target.table.c)

    def meaning_of(parts: IndexParts) -> object:
        return _meaning(tuple(parts.keys), parts.condition, columns)

    stored = {meaning_of(each): each for each in _indexes(table)}
    own = target.parts(context.dialect, values)
    if found := stored.get(meaning_of(own)):
        return found
    with suppress(CompileError):
        if found := stored.get(meaning_of(target.parts(context.dialect, values, as_on_file=True))):
            # The next revision will replace that index.
            control_of(context).definitions.tables.pop(name, None)
    return found or own


@lru_cache(maxsize=256)
def _keys(table: StoredTable | None) -> dict[str, list[str]]:
    """Return the columns of the primary and unique keys, by their names."""
    if table is None or not table.columns:
        return {}
    stored = Definition.parse(table.name, table.sql)
    names = postgresql_names(stored)
    keys = stored.clauses("PRIMARY", "UNIQUE")
    return {key.name or names[key]: columns_of(key, column) for key, column in keys}


@lru_cache(maxsize=256)
def _indexes(table: StoredTable | None) -> list[IndexParts]:
    return [IndexParts.parse(sql) for sql in table.unique_indexes] if table else []


@lru_cache(maxsize=256)
def _meaning(keys: tuple[str, ...], condition: str | None, columns: frozenset[str]) -> object:
    """Return what decides which rows collide. The order and direction of keys do not."""
    words = (meaning(key, columns) for key in keys)
    unordered = frozenset(key[:-1] if key[-1:] == ("DESC",) else key for key in words)
    return unordered, meaning(condition or "", columns)
