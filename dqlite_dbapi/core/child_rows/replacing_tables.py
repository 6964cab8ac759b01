"""Knows the tables in which a statement may cause a REPLACE, although its own text has none.

Asking before each write would double the requests. So the process learns of these tables when it
connects, and from its own DDL. It keeps their names even if that DDL is undone: a name too many
costs only a check.
"""

from __future__ import annotations

import re
from weakref import WeakValueDictionary

from dqlite_dbapi.core.child_rows.catalog import read_rows
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import HAS_REPLACE, Session
from dqlite_dbapi.sql.tokenizer import single_tokens
from dqlite_dbapi.sql.writes import name_after, replaces_by_itself, trigger_targets

_DEFINITIONS = (
    f"SELECT CAST(sql AS BLOB) FROM sqlite_master WHERE type = 'trigger' OR {HAS_REPLACE}"  # noqa: S608
)
_MAY_MATTER = re.compile("replace|trigger|rename", re.IGNORECASE)


class ReplacingTables:
    """The tables with ON CONFLICT REPLACE, and those whose triggers lead to a REPLACE."""

    def __init__(self) -> None:
        self.names: set[str] = set()  #: folded
        self._writers: dict[str, frozenset[str]] = {}  # by table: those whose triggers write to it

    @staticmethod
    def of(database: str) -> ReplacingTables:
        """Return the object that all connections share whose database has this name."""
        return _by_database.setdefault(database, ReplacingTables())

    def read(self, session: Session) -> Flow[None]:
        """Learn from the stored schema. If that cannot be read, no write will succeed either."""
        try:
            definitions = yield from read_rows(session, _DEFINITIONS)
        except Error as error:
            if error.is_disconnect or session.is_unfinished:
                raise
            return
        for (sql,) in definitions:
            self.note(sql)

    def note(self, ddl: str) -> None:
        """Learn from a statement that changes the schema."""
        if not _MAY_MATTER.search(ddl):
            return
        parsed = single_tokens(ddl)
        words = [token.upper for token in parsed[:3]]

        if words[0] == "CREATE" and "TRIGGER" in words:
            table = name_after("ON", parsed)
            for target in trigger_targets(ddl):
                self._link(table, target.table)
                if target.removes_rows:
                    self._add(table)
        elif words[0] == "CREATE" and replaces_by_itself(ddl):
            self._add(name_after("TABLE", parsed))
        elif words[0] == "ALTER" and [token.upper for token in parsed[-3:-1]] == ["RENAME", "TO"]:
            self._link(parsed[-1].name, name_after("TABLE", parsed))

    def _link(self, writer: str, table: str) -> None:
        """Record that a write to `writer` may have the effects of one to `table`."""
        self._writers[table] = self._writers.get(table, frozenset()) | {writer}
        if table in self.names:
            self._add(writer)

    def _add(self, table: str) -> None:
        if table not in self.names:
            self.names.add(table)
            for writer in self._writers.get(table, ()):
                self._add(writer)


_by_database: WeakValueDictionary[str, ReplacingTables] = WeakValueDictionary()
