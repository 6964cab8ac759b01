"""The part of the guard for REPLACE: triggers that end it when it reaches a child row."""

from __future__ import annotations

from collections.abc import Sequence

from dqlite_dbapi.core.child_rows.catalog import Key
from dqlite_dbapi.core.child_rows.steps import Run, between
from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.errors import IntegrityError
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql.identifiers import literal
from dqlite_dbapi.sql.tokenizer import quoted

#: Not CREATE TEMP TRIGGER, after which no transaction of the session would be concurrent again.
_TRIGGER = "temp.dqlite_keeps_children_{}"
_REFUSAL = "cannot replace a row of "
_REPLACE_HINT = (
    "REPLACE deletes the old row first. Write an upsert: INSERT ... ON CONFLICT DO UPDATE, or"
    " on_conflict_do_update() in SQLAlchemy. If the action is intended, connect with"
    " foreign_keys=true"
)


def with_triggers(executor: OutcomeTracker, keys: Sequence[Key], run: Run) -> Flow[Reply]:
    """Run a write while temporary triggers keep the actions of `keys` from reaching a row."""
    names = [_TRIGGER.format(number) for number in range(len(keys))]
    create = ";".join(map(_trigger, names, keys, strict=False))
    drop = ";".join(f"DROP TRIGGER IF EXISTS {name}" for name in names)
    try:
        return (yield from between(executor, create, run, drop))
    except IntegrityError as error:
        if error.message.startswith(_REFUSAL):
            error.hint = _REPLACE_HINT
        raise


def _trigger(name: str, key: Key) -> str:
    """Return a trigger that knows an action from other writes: the parent row is already gone."""
    columns = [quoted(column) for column, _ in key.columns]
    event = "DELETE" if key.on_delete == "CASCADE" else f"UPDATE OF {', '.join(columns)}"
    condition = f"old.{columns[0]} NOTNULL AND NOT {key.parent_of('old')}"
    if key.on_delete == "SET NULL":  # and not ON UPDATE CASCADE
        condition += f" AND new.{columns[0]} ISNULL"

    message = (
        f"{_REFUSAL}{key.parent}, since rows of {key.child} refer to it with ON DELETE"
        f" {key.on_delete}"
    )
    refusal = f"SELECT RAISE(ABORT, {literal(message)})"
    return (
        f"CREATE TRIGGER {name} BEFORE {event} ON {quoted(key.schema)}.{quoted(key.child)}"
        f" WHEN {condition} BEGIN {refusal}; END"
    )
