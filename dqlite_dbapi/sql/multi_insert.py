"""Turns an INSERT of one row into one of many rows, for members that do not know EXEC_MANY.

The result must be the same. So the text has to be `INSERT INTO t (columns) VALUES (?, ?)`, and
`is_plain` checks the schema for whatever else could make a difference: triggers (they see
`changes()`), foreign keys to the table (checked at the end of a statement), conflict clauses of the
table itself, virtual tables and temporary ones.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from dqlite_dbapi.sql.statement import Statement, lookup
from dqlite_dbapi.sql.tokenizer import fold
from dqlite_dbapi.wire.primitives import encode_text

#: Other conflict resolutions may keep a part of a statement that fails.
_PLAIN = re.compile(
    r"""
    (?P<start>(?:REPLACE|INSERT(?:\s+OR\s+(?:ABORT|IGNORE|REPLACE))?)\s+INTO\s+(?:main\.)?
    (?:"(?P<quoted>[^"]+)"|(?P<name>\w+))\s*(?:\([^()?:@$]*\)\s*)?VALUES\s*)
    \((?P<row>\s*(?:\?|[:@$]\w+)\s*(?:,\s*(?:\?|[:@$]\w+)\s*)*)\)
    """,
    re.VERBOSE | re.IGNORECASE,
)
#: Text of a table's definition for which the rewrite could make a difference.
_UNSAFE = re.compile(r"\A\s*create\s+virtual|\bconflict\b|changes\b", re.IGNORECASE)

#: One row: the CREATE TABLE text (NULL for no such table), and whether a trigger or a foreign key
#: of another table refers to the table.
FACTS = lookup("""
SELECT
  (SELECT sql FROM main.sqlite_master WHERE type = 'table' AND lower(name) = ?1),
  EXISTS (SELECT 1 FROM main.sqlite_master WHERE type = 'trigger' AND lower(tbl_name) = ?1)
  OR EXISTS (SELECT 1 FROM main.sqlite_master AS m, pragma_foreign_key_list(m.name, 'main') AS f
    WHERE m.type = 'table' AND m.sql LIKE '%references%' AND lower(f."table") = ?1)
""")


class Template(NamedTuple):
    """An INSERT: `start` is its text up to VALUES, and `params` the number of values in a row."""

    table: str
    start: str
    params: int

    def text(self, rows: int) -> bytes:
        """Return the statement with `rows` rows, encoded."""
        row = f"({','.join('?' * self.params)})"
        return encode_text(self.start + ",".join([row] * rows), "the SQL text")


def find_template(statement: Statement) -> Template | None:
    """Return the template of `statement`, or None if it cannot be extended to many rows."""
    match = _PLAIN.fullmatch(statement.text)
    # With a name that repeats, there are more placeholders than parameters.
    if match is None or match["row"].count(",") + 1 != statement.slots:
        return None
    return Template(fold(match["quoted"] or match["name"]), match["start"], statement.slots)


def is_plain(facts: Sequence[object]) -> bool:
    """Say whether the table allows many rows in one INSERT; `facts` is the row of `FACTS`."""
    sql, is_referenced = facts
    return isinstance(sql, str) and not is_referenced and not _UNSAFE.search(sql)
