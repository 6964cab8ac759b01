"""Finds the rows whose foreign keys a migration has broken while keys were off.

Only tables that the migration's statements can affect are read: once before the first such
statement, and once before the commit. Rows that were broken before do not count. A row is
recognized by the values of its key, since a rebuild of its table may change its rowid.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import quoted

from ..common.log import log
from .affected_tables import Effects, Schema

#: Numbers of rows without a parent, by child table, parent table and values of the key.
Orphans = Counter[tuple[str, str, tuple[str, ...]]]

_BROKEN = "SELECT fkid, count(*), count(rowid) FROM pragma_foreign_key_check(?) GROUP BY fkid"


class OrphanCheck:
    """Checks the foreign keys of the tables that were changed since the last check."""

    def __init__(self) -> None:
        self._tables: set[str] = set()
        self._old_orphans: Orphans = Counter()  # of `_tables`, before they were changed
        self._uncheckable: set[str] = set()  # those of them whose keys were not valid then
        self._parents: set[str] = set()  # tables that keys referred to, and that may be dropped

    def before(self, schema: Schema, effects: Effects, *, is_strict: bool) -> Steps[None]:
        """Note what a statement will affect. `is_strict`: new orphans will be an error."""
        if is_strict and "DROP" in effects.words:
            self._parents |= effects.tables & schema.names.keys()
        for table in sorted(schema.orphaned_by(effects) - self._tables):
            if is_strict:
                try:
                    self._old_orphans += yield from _count_orphans(schema, table)
                except Error as error:
                    _require_mismatch(error)
                    self._uncheckable.add(table)
            self._tables.add(table)

    def keys_to_dropped_tables(self, schema: Schema) -> str:
        """Describe the keys whose parent the migration has dropped; each INSERT would fail."""
        keys = schema.keys_to(self._parents - schema.names.keys())
        return ", ".join(
            f"{schema.names[key.child]} ({', '.join(key.columns)}) refers to the dropped table"
            f" {key.parent}"
            for key in keys
        )

    @property
    def is_due(self) -> bool:
        """Whether `run` has anything to check."""
        return bool(self._tables)

    def run(self, schema: Schema, *, is_strict: bool) -> Steps[str | None]:
        """Describe the new orphans if `is_strict`, and log a warning for all others."""
        orphans: Orphans = Counter()
        for table in sorted(self._tables):
            try:
                orphans += yield from _count_orphans(schema, table)
            except Error as error:
                _require_mismatch(error)
                if is_strict and table not in self._uncheckable:
                    return f"this migration breaks a foreign key: {error.message}"
                log.warning("foreign keys cannot be checked: %s", error.message)

        new = _new_orphans(schema, orphans, self._old_orphans) if is_strict else None
        self._tables = set()
        self._old_orphans = Counter()
        self._uncheckable = set()
        self._parents = set()

        if new:
            what = "row breaks a foreign key" if new.total() == 1 else "rows break foreign keys"
            return f"{new.total()} {what}: {_describe(schema, new)}"
        if orphans:
            why = "as they did before the migration" if is_strict else "which are off"
            log.warning("rows break foreign keys, %s: %s", why, _describe(schema, orphans))
        return None


def _count_orphans(schema: Schema, table: str) -> Steps[Orphans]:
    """Count the rows of a table that refer to missing rows."""
    orphans: Orphans = Counter()
    if table not in schema.keys:
        return orphans

    name = schema.names[table]
    for number, count, with_rowid in (yield _BROKEN, (name,)):
        _, columns, parent, *_ = schema.keys[table][number]
        if not with_rowid:  # SQLite does not say which rows of a table WITHOUT ROWID it means
            orphans[table, parent, ()] += count
            continue

        values = ", ".join(f"hex({quoted(column)})" for column in columns)
        sql = (
            f"SELECT count(*), {values} FROM {quoted(name)} WHERE _rowid_ IN"  # noqa: S608 - quoted
            f" (SELECT rowid FROM pragma_foreign_key_check(?) WHERE fkid = ?) GROUP BY {values}"
        )
        for rows, *key in (yield sql, (name, number)):
            orphans[table, parent, tuple(key)] += rows
    return orphans


def _new_orphans(schema: Schema, now: Orphans, before: Orphans) -> Orphans:
    """Return the orphans that did not exist before, allowing for renamed tables."""
    new = now - before
    renamed: Counter[tuple[str, ...]] = Counter()
    for (child, parent, key), count in (before - now).items():
        if all(each.parent != parent for each in schema.keys_of({child})):
            renamed[key] += count

    for orphan in new:
        matched = min(new[orphan], renamed[orphan[2]])
        new[orphan] -= matched
        renamed[orphan[2]] -= matched
    return +new


def _describe(schema: Schema, orphans: Iterable[tuple[str, str, object]]) -> str:
    return ", ".join(
        f"{schema.names[child]} refers to missing rows of {schema.names.get(parent, parent)}"
        for child, parent in sorted({orphan[:2] for orphan in orphans})
    )


def _require_mismatch(error: Error) -> None:
    """Raise `error` unless it says that a key refers to columns that are no unique key."""
    if "foreign key mismatch" not in error.message:
        raise error
