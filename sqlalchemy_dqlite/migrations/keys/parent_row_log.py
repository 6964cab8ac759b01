"""Generates the SQL that tracks the rows of one parent table during a transaction.

Temporary triggers fill three temporary tables, so a rollback to a savepoint also undoes the log:

- `freed`: each parent row that has lost its key (`k0`, ...), with its values (`v0`, ...), the
  numbers of the foreign keys that this concerns (`fks`), the key that it has now (`n0`, ...; NULL
  once it is deleted), and whether it has regained the old key.
- `assigned`: each child row that got another key or a freed one, with its first key in the revision
  (`k0`, ...) and the last row of `freed` at that time. Earlier rows of `freed` do not concern it.
- `conflicts`: the parent rows that the current row may replace. REPLACE fires no DELETE trigger.

For example, this is the DELETE trigger of `team (id PRIMARY KEY, name)`, with comments added:

    CREATE TEMP TRIGGER dqlite_parents_1_parent0_0 AFTER DELETE ON main."team" WHEN 1 BEGIN
        -- A row that had moved to this key now has none.
        UPDATE dqlite_parents_1_freed SET (n0) = (NULL) WHERE n0 NOTNULL AND (n0 = +old."id");
        -- The key is free, which concerns foreign key number 0.
        INSERT INTO dqlite_parents_1_freed (k0, v0, fks) SELECT old."id", old."name", ' 0 ';
    END
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Iterable, Iterator

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import ROWID_NAMES

from .affected_tables import ForeignKey, Schema
from .parent_table import Parent

PREFIX = "dqlite_parents_"


class ParentLog:
    """The log of one parent table, for all foreign keys that refer to the same columns of it."""

    def __init__(self, number: int, parent: Parent) -> None:
        self.original = parent  #: as it was when the log began
        self.parent = parent  #: as it is now
        self.columns: dict[str, str] = {}  #: the present names of its columns, by the original ones
        self.keys: dict[ForeignKey, int] = {}  #: their numbers, `fk`
        self.identities: list[tuple[str, ...]] | None = None  #: each identifies a parent row
        self.may_have_freed = False  #: False while `freed` is known to be empty
        name = f"{PREFIX}{number}_"
        self.name = name
        self.freed = f"{name}freed"
        self._assigned = f"{name}assigned"

        self._k = [f"k{n}" for n in range(len(parent.key))]
        self._n = [f"n{n}" for n in range(len(parent.key))]
        self._v = {column: f"v{n}" for n, column in enumerate(parent.columns)}
        self._row = ", ".join([*self._k, *self._v.values()])
        self._free = f"INSERT INTO {self.freed} ({self._row}, fks) SELECT"
        self._latest = f"(SELECT coalesce(max(rowid), 0) FROM {self.freed})"

    def tables(self) -> Iterator[str]:
        """Yield the statements that create the tables, unless they exist."""
        k = ", ".join(self._k)
        n = ", ".join(self._n)
        freed = self.freed
        typed = map(" ".join, zip(self._k, self.original.key_types, strict=True))
        table = "CREATE TEMP TABLE IF NOT EXISTS"
        index = "CREATE INDEX IF NOT EXISTS temp."

        yield f"{table} {freed} ({', '.join([*typed, *self._v.values()])}, fks, {n}, is_back)"
        yield f"{table} {self._assigned} (fk, child, revision, since, {k})"
        yield f"{table} {self.name}conflicts ({self._row})"
        yield f"{index}{self.name}k ON {freed} ({k})"
        yield f"{index}{self.name}n ON {freed} ({n}) WHERE n0 NOTNULL"
        yield f"{index}{self.name}child ON {self._assigned} (fk, child)"

    def free_all(self, keys: list[ForeignKey], revision: int) -> Iterator[str]:
        """Yield the statements that log all parents as deleted."""
        table = quoted(self.original.table)
        yield f"{self._free} {self._values('p')}, {self._fks(keys)} FROM main.{table} AS p"
        # The children that this revision has given new keys are meant for the table that follows.
        yield f"UPDATE {self._assigned} SET since = {self._latest} WHERE revision = {revision}"

    def on_parent(
        self, schema: Schema, keys: list[ForeignKey], deferring: Iterable[str], *, replaces: bool
    ) -> Iterator[str]:
        """Yield the parent's triggers. Without `keys`, they only follow the rows in `freed`."""
        parent = self.parent
        freed = self.freed
        conflicts = f"{self.name}conflicts"
        k = self._k
        n = self._n
        table = f"main.{quoted(parent.table)}"
        old = _of("+old", parent.key)
        new = _of("+new", parent.key)
        stored = _of("p", parent.key)

        # Without an action, SQLite itself lets another parent take a deferred key.
        deletes = self._fks(key for key in keys if key.acts_on_delete or key.child not in deferring)
        updates = self._fks(key for key in keys if key.acts_on_update or key.child not in deferring)

        move = f"UPDATE {freed} SET ({', '.join(n)}) ="
        forget = f"{move} ({', '.join(['NULL'] * len(n))}) WHERE n0 NOTNULL AND"
        mark_restored = f"UPDATE {freed} SET is_back = 1 WHERE {_equal(k, new)} AND"

        # The bodies of the three triggers. They begin by following rows that are logged already.
        delete = [f"{forget} {_equal(n, old)}"]
        insert = [f"{mark_restored} {self._is_same(freed, 'new', is_inserted=True)}"]
        update = [
            f"{move} ({', '.join(new)}) WHERE {_equal(n, old)}",
            f"{mark_restored} ({_equal(n, new)} OR {self._is_same(freed, 'new')})",
        ]
        event = _update_of(schema, parent.table, parent.key)
        when = self._is_freed(new)

        if keys:
            delete.append(f"{self._free} {self._values('old')}, {deletes}")
            moved = f"{self._values('old')}, {updates}, {', '.join(new)}, NULL"
            update.append(f"INSERT INTO {freed} SELECT {moved} WHERE NOT {_equal(old, new, 'IS')}")

        # REPLACE fires no DELETE trigger: note the rows in its way, and later see which are gone.
        if keys and replaces:
            clear = f"DELETE FROM {conflicts}"
            select = f"SELECT {self._values('p')} FROM {table} p"
            # A statement for each, since an OR with collations uses no index.
            finds = [f"INSERT INTO {conflicts} {select} WHERE {each}" for each in parent.conflicts]
            exclude_self = f"{clear} WHERE {_equal(k, old, 'IS')}"
            yield _trigger("BEFORE INSERT", parent.table, [clear, *finds])
            yield _trigger("BEFORE UPDATE", parent.table, [clear, *finds, exclude_self])

            is_gone = f"NOT EXISTS ({select} WHERE {_equal(stored, _of(conflicts, k))})"
            # Without an action, SQLite too hands the children over to a row with the same key.
            acting = self._fks(key for key in keys if key.acts_on_delete)
            replaced = f"FROM {conflicts} WHERE {is_gone} OR {_equal(k, new)}"
            log_replaced = [
                f"{forget} ({', '.join(n)}) IN (SELECT {', '.join(k)} {replaced})",
                f"{self._free} *, CASE WHEN {is_gone} THEN {deletes} ELSE {acting} END {replaced}",
            ]
            insert = log_replaced + insert
            update = log_replaced + update
            event = "AFTER UPDATE"
            when = f"{when} OR EXISTS (SELECT 1 FROM {conflicts})"

        yield _trigger("AFTER DELETE", parent.table, delete)
        yield _trigger("AFTER INSERT", parent.table, insert, when)
        yield _trigger(event, parent.table, update)

    def on_child(self, schema: Schema, fk: int, key: ForeignKey, revision: int) -> Iterator[str]:
        """Yield the triggers of a child table."""
        assigned = self._assigned
        old = _of("old", key.columns)
        new = _of("+new", key.columns)
        old_id = _row_id(schema, key.child, "old")
        new_id = _row_id(schema, key.child, "new")
        where_old = f"WHERE fk = {fk} AND child = {old_id}"
        where_new = f"WHERE fk = {fk} AND child = {new_id}"
        has_moved = f"NOT {_equal(old, new, 'IS')}"
        find = f"SELECT 1 FROM {assigned} {where_new}"

        insert = [
            f"DELETE FROM {assigned} {where_new}",
            f"INSERT INTO {assigned} (fk, child, since) VALUES ({fk}, {new_id}, {self._latest})",
        ]
        log_first = f"INSERT INTO {assigned} SELECT {fk}, {new_id}, {revision}, 0, {', '.join(old)}"
        update = [
            f"DELETE FROM {assigned} {where_new} AND child <> {old_id}",
            f"UPDATE {assigned} SET child = {new_id} {where_old}",
            f"{log_first} WHERE {has_moved} AND NOT EXISTS ({find} AND revision = {revision})",
            f"UPDATE {assigned} SET since = {self._latest} {where_new} AND {has_moved}",
        ]

        when = f"{self._is_freed(new)} OR EXISTS ({find})"
        event = _update_of(schema, key.child, key.columns + schema.primary[key.child])
        yield _trigger("AFTER INSERT", key.child, insert, when)
        yield _trigger(event, key.child, update, f"{old[0]} NOTNULL OR {when}")

    def orphan_query(self, key: ForeignKey) -> str:
        """Return the query for a child whose key was freed, and has no parent now."""
        values = []
        stored = _of("p", key.parent_columns)
        freed = _of("f", self._k)
        for column, declared in zip(_of("c", key.columns), self.original.key_types, strict=True):
            kind, collate, name = declared.rpartition(" COLLATE ")
            # An integer key's affinity applies without the `+`, which rules out the child's index.
            sign = "" if "INT" in kind.upper() else "+"
            values.append(f"{sign}{column}{collate}{name}")

        return (
            f"SELECT 1 FROM main.{quoted(key.child)} AS c WHERE ({', '.join(values)}) IN"
            f" (SELECT {', '.join(freed)} FROM {self.freed} AS f WHERE NOT EXISTS (SELECT 1"
            f" FROM main.{quoted(key.parent)} p WHERE {_equal(stored, _of('+f', self._k))}))"
            " LIMIT 1"
        )

    def query(self, schema: Schema, fk: int, key: ForeignKey) -> str:
        """Return the query for each key whose children have another parent, and their number."""
        freed = self.freed
        k = self._k
        child = _row_id(schema, key.child, "c")
        stored = _of("p", key.parent_columns)
        reused = _of("r", k)

        is_intended = "a.since >= r.last"
        if not key.acts_on_update or key.child == key.parent:  # a child may move before its parent
            has_followed = _equal(_of("f", k + self._n), _of("+a", k) + reused)
            is_intended += f" OR EXISTS (SELECT 1 FROM {freed} AS f WHERE {has_followed})"

        return (
            f"WITH {PREFIX}reused (last, {', '.join(k)}) AS"
            f" (SELECT max(f.rowid), {', '.join(stored)} FROM {freed} AS f"
            f" CROSS JOIN main.{quoted(key.parent)} AS p ON {_equal(stored, _of('+f', k))}"
            f" WHERE f.is_back ISNULL AND instr(f.fks, ' {fk} ')"
            f" AND NOT coalesce({self._is_same('f', 'p')}, 0) GROUP BY {', '.join(stored)})"
            f" SELECT {_as_text(reused)}, count(*) FROM main.{quoted(key.child)} AS c"
            f" CROSS JOIN {PREFIX}reused AS r ON {_equal(reused, _of('+c', key.columns))}"
            f" WHERE NOT EXISTS (SELECT 1 FROM {self._assigned} AS a WHERE a.fk = {fk}"
            f" AND a.child = {child} AND ({is_intended})) GROUP BY {', '.join(reused)}"
            f" LIMIT (SELECT count(*) FROM {PREFIX}reused)"  # with 0, no child is read
        )

    def _values(self, row: str) -> str:
        return ", ".join(_of(row, self.original.key + self.original.columns))

    def _fks(self, keys: Iterable[ForeignKey]) -> str:
        return f"' {' '.join(str(self.keys[key]) for key in keys)} '"

    def _is_freed(self, values: list[str]) -> str:
        return f"EXISTS (SELECT 1 FROM {self.freed} WHERE {_equal(self._k, values)})"

    def _is_same(self, freed: str, row: str, *, is_inserted: bool = False) -> str:
        """Return the condition that `row` is the parent whose deletion `freed` has recorded."""

        def compare(columns: Iterable[str], operator: str) -> str:
            present = _of(row, (self.columns[name] for name in columns))
            return _equal(present, _of(freed, (self._v[name] for name in columns)), operator)

        conditions = [
            compare(each, "=") for each in self.identities or () if not each - self.columns.keys()
        ]
        stable = [name for name in self.columns if name not in self.original.volatile]
        if self.columns:
            conditions.append(compare(stable or self.columns, "IS"))

        is_natural = self.original.texts >= set(self.original.key) and not self.identities
        if is_inserted and (is_natural or not self.original.columns):
            conditions = ["1"]
        return f"{freed}.n0 ISNULL AND ({' OR '.join(conditions) or 0})"


def _trigger(event: str, table: str, body: list[str], when: str = "1") -> str:
    return f"{event} ON main.{quoted(table)} WHEN {when} BEGIN {'; '.join(body)}; END"


def _update_of(schema: Schema, table: str, columns: tuple[str, ...]) -> str:
    if set(columns) & set(schema.computed[table]):  # which no statement assigns
        return "AFTER UPDATE"
    return f"AFTER UPDATE OF {', '.join(map(quoted, (*columns, *ROWID_NAMES)))}"


def _row_id(schema: Schema, table: str, row: str) -> str:
    has_rowid = table not in schema.without_rowid
    return f"+{row}._rowid_" if has_rowid else _as_text(_of(row, schema.primary[table]))


def _of(row: str, columns: Iterable[str]) -> list[str]:
    """Qualify columns. A `+` before `row` removes their affinity, so the other side's applies."""
    return [f"{row}.{quoted(name)}" for name in columns]


def _equal(left: list[str], right: list[str], operator: str = "=") -> str:
    return f"({' AND '.join(f'{a} {operator} {b}' for a, b in zip(left, right, strict=True))})"


def _as_text(values: list[str]) -> str:
    return " || ', ' || ".join(f"quote({value})" for value in values)
