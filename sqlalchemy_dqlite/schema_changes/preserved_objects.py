"""Lists the parts of a table that a batch preserves, but Alembic's own rebuild loses."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.ddl import Clause, Column, Index
from dqlite_dbapi.sql.identifiers import fold

from .. import internals
from .apply_operations import Change
from .catalog import SchemaRow
from .replaced_constraints import is_same_key

if TYPE_CHECKING:
    from sqlalchemy import Table


def kept_clauses(change: Change, *, is_copy: bool) -> Iterator[str]:
    """Describe the clauses that SQLAlchemy does not reflect; `is_copy` if there is `copy_from`."""
    keys = [key for key in change.table.constraints if key.kind == "FOREIGN"]
    for clause, column in change.table.clauses():
        is_new = clause in change.added or (column is not None and column.source is None)
        is_declared = is_copy and clause.kind != "COLLATE" and not clause.has("AUTOINCREMENT")
        # Of several foreign keys for the same columns and parent, it reflects one.
        others = [key for key in keys if key is not clause]
        is_repeated = any(is_same_key(clause, column, key) for key in others)
        if not is_new and not is_declared and (is_repeated or _is_lost(clause, column)):
            yield clause.text if column is None else f"{column.name} {clause.text}"


def _is_lost(clause: Clause, column: Column | None) -> bool:
    if clause.kind == "CHECK":
        return clause.name is None
    if clause.kind == "FOREIGN":
        is_unparsed = column is not None or not clause.parent[1]
        return is_unparsed and (clause.has("ON") or clause.has("DEFERRED"))
    if clause.kind == "UNIQUE" and column is not None:
        # SQLAlchemy finds it only after plain words, so not in `mail VARCHAR(80) UNIQUE`.
        before = [column.type, *(c.text for c in column.clauses[: column.clauses.index(clause)])]
        words = single_tokens(" ".join(before))
        if not words or any(token.kind not in ("word", "number") for token in words):
            return True
    is_expression = clause.kind in ("DEFAULT", "AS")
    return not is_expression and any(map(clause.has, ("COLLATE", "CONFLICT", "AUTOINCREMENT")))


def kept_objects(objects: Collection[SchemaRow], copy_from: Table | None) -> Iterator[str]:
    """Describe the triggers, and the indexes that reflection or `copy_from` lacks."""
    indexes = () if copy_from is None else copy_from.indexes
    listed = {
        fold(str(index.name)) for index in indexes if not internals.is_from_column_flag(index)
    }
    for entry in objects:
        if entry.kind == "trigger":
            yield f"trigger {entry.name}"
        elif copy_from is not None:
            if fold(entry.name) not in listed:
                yield f"index {entry.name}"
        elif Index(entry.name, entry.sql).has_expression:
            yield f"index {entry.name}"
        elif any(token.upper in ("COLLATE", "DESC") for token in single_tokens(entry.sql)):
            yield f"the order of index {entry.name}"
