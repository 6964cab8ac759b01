"""Lets a revision recreate a trigger or an index that a batch has preserved.

Alembic's own batch mode loses triggers, indexes on expressions, and the indexes that `copy_from`
lacks, so revisions that were written for it create them again. That may be releases later, when
the batch is long forgotten. So a migration's CREATE replaces the table's object of that name.
"""

from __future__ import annotations

import re
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from dqlite_dbapi.core.control import PROCEED, Steps
from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Index
from dqlite_dbapi.sql.identifiers import fold, normalized, parentheses, unquoted

from .trigger_suspension import is_suspended, resumed

_CREATE = re.compile(
    r"(?:\s|--[^\n]*\n|/\*.*?\*/)*CREATE\s+(UNIQUE\s+)?(INDEX|TRIGGER)\b", re.I | re.S
)


@dataclass(frozen=True)
class CreateDDL:
    """A CREATE INDEX or CREATE TRIGGER. `meaning` is equal for equal definitions."""

    sql: str
    kind: str
    schema: str | None
    name: str
    table: str
    may_exist: bool
    meaning: tuple[object, ...]

    @property
    def is_unique(self) -> bool:
        """Whether it is a UNIQUE index."""
        return bool(self.meaning[0])

    @cached_property
    def is_suspended(self) -> bool:
        """Whether it is a trigger that a migration has suspended."""
        return is_suspended(self.sql)

    @property
    def is_always_lost(self) -> bool:
        """Whether Alembic's rebuild loses it, with or without `copy_from`."""
        return self.kind == "trigger" or Index(self.name, self.sql).has_expression


def replacing(old: CreateDDL | None, new: CreateDDL, step: str | None = PROCEED) -> Steps[None]:
    """Run `step`, which creates `new`, in place of `old` if there is one."""
    if old is None:
        yield step
        return

    yield "SAVEPOINT dqlite_replace"
    try:
        yield f"DROP {new.kind.upper()} {quoted(new.schema or 'main')}.{quoted(old.name)}"
        yield step
    except Error:
        with suppress(Error):  # the error may have ended the transaction
            yield "ROLLBACK TO dqlite_replace"
            yield "RELEASE dqlite_replace"
        raise
    yield "RELEASE dqlite_replace"


def offline_drop(sql: str, copied_tables: Container[str]) -> str | None:
    """Return the DROP that precedes `sql` in a script, which cannot check what exists.

    Of `copied_tables`, Alembic's script would have lost each index that `copy_from` lacks.
    """
    new = parse_create(sql)
    if new is None or not (new.is_always_lost or fold(new.table) in copied_tables):
        return None
    prefix = f"{quoted(new.schema)}." if new.schema else ""
    return f"DROP {new.kind.upper()} IF EXISTS {prefix}{quoted(new.name)}"


def find_replaced(new: CreateDDL) -> Steps[CreateDDL | None]:
    """Return the index or trigger that `new` replaces, if any."""
    query = (
        "SELECT sql FROM {}.sqlite_master"
        " WHERE type = ? AND name = ? COLLATE NOCASE AND tbl_name = ? COLLATE NOCASE"
    )
    rows = yield query.format(quoted(new.schema or "main")), (new.kind, new.name, new.table)
    old = parse_create(rows[0][0] or "") if rows else None

    if old is not None and old.is_suspended:
        return old
    # IF NOT EXISTS mostly means what it says, unless SQLite's batch has surely lost the old one.
    if old is None or (new.may_exist and (old.meaning == new.meaning or not old.is_always_lost)):
        return None
    if new.schema is None and (yield query.format("temp"), ("table", new.table, new.table)):
        return None  # the statement means the temporary table of that name
    return old


def parse_create(sql: str) -> CreateDDL | None:
    """Parse a statement. Return None unless it creates an index or a trigger."""
    head = _CREATE.match(sql)
    tokens = single_tokens(resumed(sql)[head.end() :]) if head else []
    may_exist = [token.upper for token in tokens[:3]] == ["IF", "NOT", "EXISTS"]
    if may_exist:
        del tokens[:3]

    on = next((n for n, token in enumerate(tokens[:-2]) if token.upper == "ON"), None)
    if head is None or not on:
        return None
    kind = fold(head[2])
    is_qualified = tokens[1].text == "."
    if kind == "index" and not _has_list(sql):
        return None  # SQLite names the syntax error

    name, *rest = tokens[2:] if is_qualified else tokens
    table = tokens[on + 3] if tokens[on + 2].text == "." and tokens[on + 3 :] else tokens[on + 1]
    meaning = bool(head[1]), *normalized(" ".join(token.text for token in rest).rstrip("; "))
    schema = unquoted(tokens[0]) if is_qualified else None
    return CreateDDL(sql, kind, schema, unquoted(name), unquoted(table), may_exist, meaning)


def _has_list(sql: str) -> bool:
    tokens = single_tokens(sql)
    is_balanced = sum((token.text == "(") - (token.text == ")") for token in tokens) == 0
    return is_balanced and bool(next(parentheses(tokens), None))
