"""Keeps DROP TABLE and REPLACE from running the ON DELETE actions of foreign keys.

Our members do that themselves, on request (native/libdqlite/child_rows.c). For a leader that
cannot, the driver has one rule: it refuses both on a table to which a key with an action refers.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise

from dqlite_dbapi.core.leader_session import LeaderSession
from dqlite_dbapi.core.transaction import BEGIN_BY_MODE, is_already_open
from dqlite_dbapi.errors import Error, NotSupportedError
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.sql.tokenizer import fold, single_tokens
from dqlite_dbapi.sql.writes import Target

#: The keys with an action, the triggers, and the tables that may have ON CONFLICT REPLACE.
_SCHEMA = lookup("""
SELECT 'key', CAST(key."table" AS BLOB), CAST(child.name AS BLOB)
FROM sqlite_master AS child CROSS JOIN pragma_foreign_key_list(child.name, 'main') AS key
WHERE child.type = 'table' AND child.sql LIKE '%references%'
  AND key.on_delete NOT IN ('NO ACTION', 'RESTRICT')
  AND key."table" COLLATE NOCASE IN (SELECT name FROM sqlite_master)
UNION ALL SELECT type, CAST(tbl_name AS BLOB), CAST(sql AS BLOB)
FROM (SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master)
WHERE type = 'trigger' OR (type = 'table' AND sql LIKE '%conflict%replace%')
""")
_IS_DDL = re.compile("create|alter|drop", re.IGNORECASE)
_MAY_REMOVE = re.compile(r"\Adrop|\breplace\b(?!\s*\()", re.IGNORECASE)
_OTHERWISE = "or run members of dqlite-python 0.9 or later"


def count_allowed(executor: LeaderSession, texts: Sequence[str]) -> Flow[int]:
    """Return how many of these statements a leader without the guard may get in one request.

    Raises `NotSupportedError` if it may not get the first.
    """
    session = executor.session
    is_guarded = executor.settings.are_keys_on and not (
        executor.options.has_sqlite_scheme or executor.is_read_only
    )
    parents: _Parents | None = None
    has_ddl = False
    for count, sql in enumerate(texts):
        is_suspect = is_guarded and (session.may_replace or _MAY_REMOVE.search(sql))
        target = lookup(sql).written if is_suspect else None
        if target and (target.verb == "DROP" or not executor.options.foreign_keys):
            if has_ddl:
                return count
            parents = parents or (yield from _read_parents(executor))
            if error := parents.refusal(target, session.address):
                if count:
                    return count
                raise error
        if _IS_DDL.match(sql):
            has_ddl = session.may_replace = True
    return len(texts)


class _Parents:
    """The tables to which keys with an action refer, and what may replace their rows."""

    def __init__(self, rows: Sequence[tuple[str, bytes, bytes]]) -> None:
        self._children: dict[str, list[str]] = defaultdict(list)
        self._triggers: dict[str, list[str]] = defaultdict(list)
        self._replacing: set[str] = set()
        for kind, name, stored in rows:
            table, text = fold(name.decode(errors="replace")), stored.decode(errors="replace")
            if kind != "table":
                (self._children if kind == "key" else self._triggers)[table].append(text)
            elif _replaces_by_itself(text):
                self._replacing.add(table)

    @property
    def have_hidden_replace(self) -> bool:
        """Whether a statement may replace a parent although its own text has no REPLACE."""
        triggers = (sql for each in self._triggers.values() for sql in each)
        has_replace = self._replacing or any("REPLACE" in scan(sql).keywords for sql in triggers)
        return bool(self._children and has_replace)

    def refusal(self, target: Target, address: str) -> Error | None:
        """Return the error for a statement that could run an action."""
        if target.schema not in ("", "main"):
            return None
        if target.verb == "DROP":
            others = (c for c in self._children.get(target.table, ()) if fold(c) != target.table)
            parent, child = target.table, next(others, None)
            what, hint = "drop", f"drop {child} first, connect with foreign_keys=false,"
        else:
            parent = self._replaced(target)
            child = self._children[parent][0] if parent else None
            what = "replace rows of"
            hint = (
                "write an upsert, INSERT ... ON CONFLICT DO UPDATE, also in a trigger. If the table"
                " has ON CONFLICT REPLACE, write INSERT OR ABORT or UPDATE OR ABORT. To run the"
                " action, connect with foreign_keys=true;"
            )
        if child is None:
            return None
        return NotSupportedError(
            f"cannot {what} {parent}: {child} refers to it with an ON DELETE action, and the"
            " leader cannot keep that action from running",
            address=address,
            hint=f"{hint} {_OTHERWISE}",
        )

    def _replaced(self, target: Target) -> str:
        """Return a parent whose rows a write or one of its triggers may replace, or ""."""
        is_harmless = target.verb == "DELETE" or target.on_conflict not in ("", "REPLACE")
        writes = [(target.table, target.on_conflict == "REPLACE", is_harmless)]
        for table, has_clause, is_harmless in writes:  # which grows by those of triggers
            replaces = (has_clause or table in self._replacing) and not is_harmless
            if replaces and table in self._children:
                return table
            for names in map(scan, self._triggers.get(table, ())):
                is_replace = has_clause or "REPLACE" in names.keywords
                inner = ((each, is_replace, False) for each in sorted(names.written))
                writes += [each for each in inner if each not in writes]
        return ""


def _replaces_by_itself(sql: str) -> bool:
    """Whether a CREATE TABLE has a primary key or UNIQUE constraint with ON CONFLICT REPLACE."""
    words = [token.upper for token in single_tokens(sql)]
    # With NOT NULL, that clause stores the default and deletes nothing.
    return any(
        pair == ("CONFLICT", "REPLACE") and words[at - 2] != "NULL"
        for at, pair in enumerate(pairwise(words))
    )


def _read_parents(executor: LeaderSession) -> Flow[_Parents]:
    session, transaction = executor.session, executor.transaction
    if transaction.is_open and not transaction.has_write_lock:  # after a read it could not wait
        try:
            yield from session.call(BEGIN_BY_MODE["immediate"].request)
        except Error as error:
            if not is_already_open(error):
                raise
        transaction.locked()

    chunk = yield from session.query(_SCHEMA.request)
    rows = list(chunk.rows)
    while chunk.more:
        chunk = yield from session.next_chunk()
        rows += chunk.rows
    parents = _Parents(rows)
    session.may_replace = parents.have_hidden_replace or transaction.has_ddl  # which may be undone
    return parents
