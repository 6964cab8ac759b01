"""Works out which tables a statement may affect, through foreign keys, triggers and views."""

from __future__ import annotations

import re
from collections import defaultdict
from itertools import groupby, pairwise
from typing import NamedTuple

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.sql import Kind, Statement, tokens
from dqlite_dbapi.sql.ddl import ROWID_NAMES
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.names import scan

_DEFINITIONS = "SELECT type, tbl_name, sql FROM sqlite_master WHERE type <> 'index'"
_TEMP_TRIGGERS = (
    " UNION ALL SELECT type, tbl_name, sql FROM sqlite_temp_master"
    " WHERE type = 'trigger' AND name NOT GLOB 'dqlite_parents_*'"  # see `parent_row_log`
)
_KEYS = (
    'SELECT child.name, key.id, key."table", key.on_delete, key.on_update, key."from", key."to"'
    " FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key"
    " WHERE child.type = 'table' ORDER BY child.name, key.id, key.seq"
)
_PRIMARY_OR_COMPUTED = (
    "SELECT t.name, c.name, pk FROM sqlite_master AS t, pragma_table_xinfo(t.name, 'main') AS c"
    " WHERE t.type = 'table' AND rootpage AND (pk OR hidden) ORDER BY pk"
)
_REMOVES = frozenset({"DELETE", "REPLACE", "DROP", "ALTER"})
_NO_ACTION = ("NO ACTION", "RESTRICT")


class Effects(NamedTuple):
    """What a statement and its triggers may do."""

    tables: set[str]  #: that they may change
    words: set[str]  #: their keywords, such as DELETE
    columns: set[str]  #: that they may assign


class ForeignKey(NamedTuple):
    """A declared foreign key. All names are case-folded."""

    child: str
    columns: tuple[str, ...]
    parent: str
    parent_columns: tuple[str, ...]
    acts_on_delete: bool  #: whether that is CASCADE, SET NULL or SET DEFAULT
    acts_on_update: bool


class Schema:
    """Foreign keys, triggers and views of a database. Names in keys and sets are folded."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}  #: of the tables
        self.without_rowid: set[str] = set()
        self.deferring: set[str] = set()  #: tables that may have a deferred foreign key
        self.keys: dict[str, dict[int, ForeignKey]] = defaultdict(dict)  #: by child and number
        self.primary: dict[str, tuple[str, ...]] = defaultdict(tuple)  #: columns, by table
        self.computed: dict[str, tuple[str, ...]] = defaultdict(tuple)
        self._keys_to: dict[str, list[ForeignKey]] = defaultdict(list)
        self._replacing: set[str] = set()  # tables that may have ON CONFLICT REPLACE
        self._triggers: dict[str, list[str]] = defaultdict(list)
        self.views: dict[str, str] = {}

    def read(self, *, has_temp: bool) -> Steps[None]:
        """Read the schema from the database. `has_temp`: there may be temporary triggers."""
        for kind, table, sql in (yield _DEFINITIONS + (_TEMP_TRIGGERS if has_temp else "")):
            if kind == "trigger":
                self._triggers[fold(table)].append(sql)
            elif kind == "view":
                self.views[fold(table)] = sql
            else:
                self.names[fold(table)] = table
                for pattern, tables in (
                    (r"\bREPLACE\b", self._replacing),
                    (r"\bWITHOUT\s+ROWID\b[^)]*$", self.without_rowid),
                    (r"\bINITIALLY\s+DEFERRED\b", self.deferring),
                ):
                    if re.search(pattern, sql, re.IGNORECASE):
                        tables.add(fold(table))

        for table, column, is_primary in (yield _PRIMARY_OR_COMPUTED):
            columns = self.primary if is_primary else self.computed
            columns[fold(table)] += (fold(column),)

        # A key of several columns has a row for each.
        for (child, number, parent, *actions), group in groupby((yield _KEYS), lambda row: row[:5]):
            rows = list(group)
            key = ForeignKey(
                fold(child),
                tuple(fold(row[5]) for row in rows),
                fold(parent),
                tuple(fold(row[6]) for row in rows if row[6]) or self.primary[fold(parent)],
                *(action not in _NO_ACTION for action in actions),
            )
            self.keys[key.child][number] = key
            self._keys_to[key.parent].append(key)

    def keys_to(self, parents: set[str]) -> list[ForeignKey]:
        """Return the keys that refer to these tables."""
        return [key for name in sorted(parents) for key in self._keys_to.get(name, ())]

    def keys_of(self, children: set[str]) -> list[ForeignKey]:
        """Return the keys that these tables declare."""
        return [key for name in sorted(children) for key in self.keys.get(name, {}).values()]

    def keys_freed_by(self, effects: Effects) -> list[ForeignKey]:
        """Return the keys whose parent rows a statement may remove or renumber."""
        keys = self.keys_to(effects.tables)
        removes = effects.words & _REMOVES
        return [k for k in keys if removes or self._assigns(effects, k.parent, k.parent_columns)]

    def keys_assigned_by(self, effects: Effects) -> list[ForeignKey]:
        """Return the keys that a statement may change in existing child rows."""
        keys = self.keys_of(effects.tables)
        return [key for key in keys if self._assigns(effects, key.child, key.columns)]

    def _assigns(self, effects: Effects, table: str, columns: tuple[str, ...]) -> bool:
        assigned = {*effects.columns, *self.computed[table]}
        return "SET" in effects.words and not assigned.isdisjoint((*columns, *ROWID_NAMES))

    def orphaned_by(self, effects: Effects) -> set[str]:
        """Return the tables whose orphans a statement may change."""
        names = {key.child for key in self.keys_freed_by(effects) + self.keys_assigned_by(effects)}
        return names | effects.tables if effects.words & {"INSERT", *_REMOVES} else names

    def may_cascade(self, sql: str) -> bool:
        """Return whether a write may set off an action of a key, such as ON DELETE CASCADE."""
        effects = self.effects_of(sql)
        return any(
            (key.acts_on_delete and effects.words & _REMOVES)
            or (key.acts_on_update and "UPDATE" in effects.words)
            for key in self.keys_freed_by(effects)
        )

    def effects_of(self, sql: str) -> Effects:
        """Return what a statement and its triggers may do."""
        effects = Effects(set(), set(), set())
        texts = [sql]
        while texts:
            names = scan(texts.pop())
            for name in names.written - effects.tables:
                texts += self._triggers.get(name, ())
            effects.tables.update(names.written)
            effects.words.update(names.keywords)
            effects.columns.update(names.assigned)
        if effects.tables & self._replacing:
            effects.words.add("REPLACE")
        return effects


def may_change_rows(statement: Statement) -> bool:
    """Return False for statements that leave all rows and keys as they are, such as ADD COLUMN."""
    if statement.kind is not Kind.SCHEMA:
        return statement.kind is Kind.WRITE
    words = [token.upper for token in tokens(statement.text)]
    if statement.verb == "ALTER":
        has_values = "DEFAULT" in words or "AS" in words
        return ("RENAME", "TO") in pairwise(words) or ("REFERENCES" in words and has_values)
    return words[:2] in (["DROP", "TABLE"], ["DROP", "VIEW"])
