"""Finds the rows whose foreign keys a migration has broken while keys were off.

Only tables that the migration's statements can affect are read: once before the first such
statement, and once before the commit. Rows that were broken before do not count. A row is
recognized by the values of its key, since a rebuild of its table may change its rowid.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise

from dqlite_dbapi.core.supervision import Steps
from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import Kind, Statement, quoted, tokens
from dqlite_dbapi.sql.names import fold

from .lock import log

#: Numbers of rows without a parent, by child table, parent table and values of the key.
Orphans = Counter[tuple[str, str, tuple[str, ...]]]

_DEFINITIONS = "SELECT type, tbl_name, sql FROM sqlite_master WHERE type IN ('table', 'trigger')"
_KEYS = (
    'SELECT child.name, key.id, key."table", key."from", key.on_delete, key.on_update'
    " FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key"
    " WHERE child.type = 'table' ORDER BY child.name, key.id, key.seq"
)
_BROKEN = "SELECT fkid, count(*), count(rowid) FROM pragma_foreign_key_check(?) GROUP BY fkid"
#: Words after which a statement may name the table that it changes.
_BEFORE_TARGET = frozenset(
    {"INTO", "UPDATE", "TABLE", "EXISTS", "TO", "ROLLBACK", "ABORT", "REPLACE", "FAIL", "IGNORE"}
)
#: Without these words, a statement only adds rows, so it breaks no key that refers to its table.
_REMOVES = frozenset({"UPDATE", "DELETE", "REPLACE", "DROP", "ALTER"})
_NO_ACTION = ("NO ACTION", "RESTRICT")


class _Schema:
    """Foreign keys and triggers of a database. Names that are keys of a dict are folded."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self.replacing: set[str] = set()  # tables that may have ON CONFLICT REPLACE
        self.triggers: dict[str, list[str]] = defaultdict(list)
        #: Parent and columns of each key, by child and number.
        self.keys: dict[str, dict[int, tuple[str, list[str]]]] = defaultdict(dict)
        self.children: dict[str, set[str]] = defaultdict(set)
        #: By parent, the words of the statements on which a key changes its children.
        self.actions: dict[str, set[str]] = defaultdict(set)

    def read(self) -> Steps[None]:
        for kind, table, sql in (yield _DEFINITIONS):
            if kind == "trigger":
                self.triggers[fold(table)].append(sql)
                continue
            self.names[fold(table)] = table
            if "REPLACE" in sql.upper():
                self.replacing.add(fold(table))
        for child, number, parent, column, on_delete, on_update in (yield _KEYS):
            self.keys[fold(child)].setdefault(number, (fold(parent), []))[1].append(column)
            self.children[fold(parent)].add(fold(child))
            if on_delete not in _NO_ACTION:
                self.actions[fold(parent)] |= {"DELETE", "REPLACE"}
            if on_update not in _NO_ACTION:
                self.actions[fold(parent)].add("UPDATE")

    def affected_by(self, sql: str) -> set[str]:
        """Return the tables in which a statement, with its triggers, may leave orphans."""
        changed, words = self.changed_by(sql)
        return changed.union(*(self.children.get(name, ()) for name in changed if words & _REMOVES))

    def changed_by(self, sql: str) -> tuple[set[str], set[str]]:
        """Return the tables that a statement and its triggers may change, and their bare words."""
        changed: set[str] = set()
        words: set[str] = set()
        texts = [sql]
        while texts:
            targets, found = _read(texts.pop())
            texts += [text for name in targets - changed for text in self.triggers.get(name, ())]
            changed |= targets
            words |= found
        return changed, words | ({"REPLACE"} if changed & self.replacing else set())


class KeyCheck:
    """Checks the foreign keys of the tables that were changed since the last check."""

    def __init__(self) -> None:
        self._schema: _Schema | None = None
        self._tables: set[str] = set()
        self._orphans: Orphans = Counter()  # of `_tables`, before they were changed
        self._uncheckable: set[str] = set()  # those of them whose keys were not valid then

    def before(self, statement: Statement, *, is_strict: bool) -> Steps[None]:
        """Note what a statement will affect. `is_strict`: new orphans will be an error."""
        if _may_break_keys(statement):
            schema = yield from self._read_schema()
            for table in sorted(schema.affected_by(statement.text) - self._tables):
                if is_strict:
                    try:
                        self._orphans += yield from _orphans(schema, table)
                    except Error as error:
                        _require_mismatch(error)
                        self._uncheckable.add(table)
                self._tables.add(table)
        if statement.kind is not Kind.WRITE:
            self.forget_schema()

    def may_cascade(self, statement: Statement) -> Steps[bool]:
        """Return whether a write may set off an action of a key, such as ON DELETE CASCADE."""
        schema = yield from self._read_schema()
        changed, words = schema.changed_by(statement.text)
        return any(schema.actions.get(name, set()) & words for name in changed)

    def forget_schema(self) -> None:
        """Read the schema again when it is needed, since it may have changed."""
        self._schema = None

    def run(self, *, is_strict: bool) -> Steps[str | None]:
        """Describe the new orphans if `is_strict`, and log a warning for all others."""
        if not self._tables:
            return None
        schema = yield from self._read_schema()
        found: Orphans = Counter()
        for table in sorted(self._tables):
            try:
                found += yield from _orphans(schema, table)
            except Error as error:
                _require_mismatch(error)
                if is_strict and table not in self._uncheckable:
                    return f"this migration breaks a foreign key: {error.message}"
                log.warning("foreign keys cannot be checked: %s", error.message)
        new = _new(schema, found, self._orphans) if is_strict else None
        self._tables, self._orphans, self._uncheckable = set(), Counter(), set()
        if new:
            return f"{new.total()} rows break foreign keys: {_describe(schema, new)}"
        if found:
            why = "as they did before the migration" if is_strict else "which are off"
            log.warning("rows break foreign keys, %s: %s", why, _describe(schema, found))
        return None

    def _read_schema(self) -> Steps[_Schema]:
        if self._schema is None:
            schema = _Schema()
            yield from schema.read()
            self._schema = schema
        return self._schema


def _may_break_keys(statement: Statement) -> bool:
    """Return False for statements that leave all rows and keys as they are, such as ADD COLUMN."""
    if statement.kind is not Kind.SCHEMA:
        return statement.kind is Kind.WRITE
    words = [token.upper for token in tokens(statement.text)]
    if statement.verb == "ALTER":
        has_values = "DEFAULT" in words or "AS" in words
        return ("RENAME", "TO") in pairwise(words) or ("REFERENCES" in words and has_values)
    return words[:2] == ["DROP", "TABLE"]


def _read(sql: str) -> tuple[set[str], set[str]]:
    """Return the names of the tables that `sql` may change, and all its bare words."""
    found = list(tokens(sql))
    words = [token.upper for token in found]
    targets = set()
    for position, word in enumerate(words[:-1]):
        if word in _BEFORE_TARGET or (word == "FROM" and words[position - 1] == "DELETE"):
            name, *rest = found[position + 1 : position + 4]
            is_qualified = len(rest) > 1 and rest[0].text == "."
            targets.add((rest[1] if is_qualified else name).name)
    return targets, set(words)


def _orphans(schema: _Schema, table: str) -> Steps[Orphans]:
    """Count the rows of a table that refer to missing rows."""
    found: Orphans = Counter()
    if table not in schema.keys:
        return found
    name = schema.names[table]
    for number, count, with_rowid in (yield _BROKEN, (name,)):
        parent, columns = schema.keys[table][number]
        if not with_rowid:  # SQLite does not say which rows of a table WITHOUT ROWID it means
            found[table, parent, ()] += count
            continue
        values = ", ".join(f"hex({quoted(column)})" for column in columns)
        sql = (
            f"SELECT count(*), {values} FROM {quoted(name)} WHERE _rowid_ IN"  # noqa: S608 - quoted
            f" (SELECT rowid FROM pragma_foreign_key_check(?) WHERE fkid = ?) GROUP BY {values}"
        )
        for rows, *key in (yield sql, (name, number)):
            found[table, parent, tuple(key)] += rows
    return found


def _new(schema: _Schema, now: Orphans, before: Orphans) -> Orphans:
    """Return the orphans that were none before, under these or other names of their tables."""
    new = now - before
    renamed: Counter[tuple[str, ...]] = Counter()
    for (child, parent, key), count in (before - now).items():
        if child not in schema.children.get(parent, ()):
            renamed[key] += count
    for orphan in new:
        excused = min(new[orphan], renamed[orphan[2]])
        new[orphan] -= excused
        renamed[orphan[2]] -= excused
    return +new


def _describe(schema: _Schema, orphans: Iterable[tuple[str, str, object]]) -> str:
    def pairs() -> Iterator[str]:
        for child, parent in sorted({(child, parent) for child, parent, _ in orphans}):
            parent_name = schema.names.get(parent, parent)
            yield f"{schema.names[child]} refers to missing rows of {parent_name}"

    return ", ".join(pairs())


def _require_mismatch(error: Error) -> None:
    """Raise `error` unless it says that a key refers to columns that are no unique key."""
    if "foreign key mismatch" not in error.message:
        raise error
