"""Reads the event of a trigger, and suspends the trigger by changing it.

SQLite cannot disable a trigger. A suspended one waits for an UPDATE of a column that no table has,
and whose name holds the real event. Since it stays in the schema, it follows renames and rollbacks,
and outlasts a run that is killed.
"""

from __future__ import annotations

from dqlite_dbapi.sql import Token, quoted, single_tokens
from dqlite_dbapi.sql.identifiers import fold, replaced, unquoted

SUSPENDED = "suspended until the migration ends: "


def event_of(sql: str) -> list[Token]:
    """The words of a stored CREATE TRIGGER such as DELETE, or UPDATE OF and its columns."""
    tokens = single_tokens(sql)
    words = [token.upper for token in tokens]
    start = next(n for n, word in enumerate(words) if word in ("INSERT", "UPDATE", "DELETE"))
    return tokens[start : words.index("ON", start)]


def is_suspended(sql: str) -> bool:
    """Whether `suspended` has made this definition."""
    return SUSPENDED in sql and unquoted(event_of(sql)[-1]).startswith(SUSPENDED)


def suspended(sql: str) -> str:
    """Return the definition in a form that never fires."""
    event = event_of(sql)
    start, end = event[0].start, event[-1].end
    return replaced(sql, [(start, end, f"UPDATE OF {quoted(SUSPENDED + sql[start:end])}")])


def resumed(sql: str) -> str:
    """Return the definition as it was before `suspended`, if it is suspended."""
    if not is_suspended(sql):
        return sql
    first, *_, last = event_of(sql)
    return replaced(sql, [(first.start, last.end, unquoted(last).removeprefix(SUSPENDED))])


def verb(sql: str) -> str:
    """Return the kind of statement that fires a trigger."""
    return event_of(sql)[0].upper


def may_fire(sql: str, names: set[str]) -> bool:
    """Whether writes to the trigger's table fire it, given their folded words and names."""
    first, *rest = (fold(unquoted(token)) for token in event_of(sql))
    has_verb = first in names or (first == "insert" and "into" in names)
    return has_verb and (not rest or not names.isdisjoint(rest[1:]))
