"""The SQL that follows the parent rows of one foreign key through a transaction.

Temporary triggers fill three temporary tables, so a rollback to a savepoint also undoes the log:

- `freed`: each parent row that has left its key (`k0`, ...), with its values (`v0`, ...), the key
  that it has now (`n0`, ...; NULL once it is deleted), and whether it is back.
- `assigned`: each child row whose key was written, with its first key (`k0`, ...) and the last
  row of `freed` at that time. What happened to its new key before that does not concern it.
- `conflicts`: the parent rows that the current row may replace. REPLACE fires no DELETE trigger.
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from dqlite_dbapi.sql import quoted

from .references import Reference

PREFIX = "dqlite_parents_"


class ParentLog:
    """The log of one foreign key. `identities`: sets of columns that each identify a parent."""

    def __init__(
        self, number: int, reference: Reference, identities: list[tuple[str, ...]]
    ) -> None:
        self.original = self.reference = reference  #: when the log began; now
        #: The present names of the parent's columns, by their original names.
        self.columns: Mapping[str, str] = {name: name for name in reference.columns}
        self._identities = identities
        self._name = name = f"{PREFIX}{number}"
        self._freed, self._assigned = f"{name}_freed", f"{name}_assigned"
        self._conflicts = f"{name}_conflicts"
        self._k = [f"k{n}" for n in range(len(reference.parent_key))]
        self._n = [f"n{n}" for n in range(len(reference.parent_key))]
        self._v = {column: f"v{n}" for n, column in enumerate(reference.columns)}

    def tables(self) -> Iterator[str]:
        """Yield the statements that create the tables, unless they exist."""
        k, n, values = ", ".join(self._k), ", ".join(self._n), self._v.values()
        row = ", ".join([k, *values])
        create = "CREATE TEMP TABLE IF NOT EXISTS"
        yield f"{create} {self._freed} ({row}, {n}, is_back DEFAULT 0)"
        yield f"{create} {self._assigned} (child, since, {k})"
        yield f"{create} {self._conflicts} ({row})"
        indexes = (self._freed, k), (self._freed, n), (self._assigned, "child")
        for number, (table, columns) in enumerate(indexes):
            yield f"CREATE INDEX IF NOT EXISTS temp.{table}{number} ON {table} ({columns})"

    def free_all(self) -> Iterator[str]:
        """Yield the statements that log all parents as deleted."""
        reference = self.original
        values = ", ".join(_of("p", [*reference.parent_key, *reference.columns]))
        yield (
            f"INSERT INTO {self._freed} ({', '.join([*self._k, *self._v.values()])})"
            f" SELECT {values} FROM main.{quoted(reference.key.parent)} AS p"
        )
        # The children that have new keys by now are meant for the table that follows.
        last = f"SELECT max(rowid) FROM {self._freed}"
        yield f"UPDATE {self._assigned} SET since = ({last}) WHERE k0 NOTNULL"

    def triggers(self, *, is_recording: bool, is_deferred: bool) -> Iterator[str]:
        """Yield the statements that create the triggers.

        Unless `is_recording`, they only follow the parents that have left their keys already.
        """
        key = self.reference.key
        # Without an action, SQLite itself lets another parent take a deferred key.
        deletes = is_recording and (key.acts_on_delete or not is_deferred)
        updates = is_recording and (key.acts_on_update or not is_deferred)
        for side, table, bodies in (
            ("parent", key.parent, self._on_parent(deletes=deletes, updates=updates)),
            ("child", key.child, self._on_child()),
        ):
            for number, (event, body) in enumerate(bodies.items()):
                yield (
                    f"CREATE TEMP TRIGGER {self._name}_{side}{number} {event}"
                    f" ON main.{quoted(table)} BEGIN {'; '.join(body)}; END"
                )

    def _on_parent(self, *, deletes: bool, updates: bool) -> dict[str, list[str]]:
        reference, freed, conflicts = self.reference, self._freed, self._conflicts
        k, n, parent = self._k, self._n, f"main.{quoted(reference.key.parent)}"
        old, new, stored = (_of(row, reference.parent_key) for row in ("+old", "+new", "p"))
        columns = [*reference.parent_key, *reference.columns]
        row, old_row = ", ".join([*k, *self._v.values()]), ", ".join(_of("old", columns))
        has_moved = f"NOT ({_equal(old, new, 'IS')})"
        forget = f"UPDATE {freed} SET ({', '.join(n)}) = ({', '.join(['NULL'] * len(n))}) WHERE"
        back = f"UPDATE {freed} SET is_back = 1 WHERE {_equal(k, new)} AND"
        is_same = self._is_same(freed, "new", is_inserted=True)
        bodies = {
            "AFTER DELETE": [f"{forget} {_equal(n, old)}"],
            "AFTER INSERT": [f"{back} {is_same}"],
            "AFTER UPDATE": [
                f"UPDATE {freed} SET ({', '.join(n)}) = ({', '.join(new)}) WHERE {_equal(n, old)}",
                f"{back} ({_equal(n, new)} OR {self._is_same(freed, 'new')})",
            ],
        }
        if updates:
            bodies["AFTER UPDATE"].append(
                f"INSERT INTO {freed} SELECT {old_row}, {', '.join(new)}, 0 WHERE {has_moved}"
            )
        if deletes:
            bodies["AFTER DELETE"].append(f"INSERT INTO {freed} ({row}) VALUES ({old_row})")
            clear = f"DELETE FROM {conflicts}"
            select = f"SELECT {', '.join(_of('p', columns))} FROM {parent} AS p"
            # A statement for each, since an OR with collations uses no index.
            finds = [f"INSERT INTO {conflicts} {select} WHERE {c}" for c in reference.conflicts]
            itself = f"{clear} WHERE {_equal(k, old, 'IS')}"
            bodies["BEFORE INSERT"] = [clear, *finds]
            bodies["BEFORE UPDATE"] = [clear, *finds, itself]
            remains = f"SELECT 1 FROM {parent} AS p WHERE {_equal(stored, _of(conflicts, k))}"
            replaced = f"FROM {conflicts} WHERE NOT EXISTS ({remains})"
            if reference.key.acts_on_delete:  # else SQLite, too, hands the children over
                replaced += f" OR {_equal(k, new)}"
            for event in ("AFTER INSERT", "AFTER UPDATE"):
                bodies[event][:0] = [
                    f"{forget} ({', '.join(n)}) IN (SELECT {', '.join(k)} {replaced})",
                    f"INSERT INTO {freed} ({row}) SELECT * {replaced}",
                ]
        return bodies

    def _on_child(self) -> dict[str, list[str]]:
        assigned, old_id, new_id = self._assigned, self._child("old"), self._child("new")
        old, new = (_of(row, self.reference.key.columns) for row in ("old", "new"))
        has_moved = f"NOT ({_equal(old, new, 'IS')})"
        now = f"(SELECT coalesce(max(rowid), 0) FROM {self._freed})"
        its_row = f"FROM {assigned} WHERE child = {new_id}"
        return {
            "AFTER INSERT": [
                f"DELETE {its_row}",
                f"INSERT INTO {assigned} (child, since) VALUES ({new_id}, {now})",
            ],
            "AFTER UPDATE": [
                f"DELETE {its_row} AND child <> {old_id}",
                f"UPDATE {assigned} SET child = {new_id} WHERE child = {old_id}",
                (
                    f"INSERT INTO {assigned} SELECT {new_id}, 0, {', '.join(old)}"
                    f" WHERE {has_moved} AND NOT EXISTS (SELECT 1 {its_row})"
                ),
                f"UPDATE {assigned} SET since = {now} WHERE child = {new_id} AND {has_moved}",
            ],
        }

    def query(self) -> str:
        """Return the query for each key whose children have another parent, and their number."""
        key, freed, k = self.reference.key, self._freed, self._k
        stored, reused = _of("p", self.reference.parent_key), _of("r", k)
        is_meant = "a.since >= r.last"
        if not key.acts_on_update or key.child == key.parent:  # a child may move before its parent
            has_followed = _equal(_of("f", k + self._n), _of("a", k) + reused)
            is_meant += f" OR EXISTS (SELECT 1 FROM {freed} AS f WHERE {has_followed})"
        return (
            f"WITH {PREFIX}reused (last, {', '.join(k)}) AS"
            f" (SELECT max(f.rowid), {', '.join(stored)} FROM {freed} AS f"
            f" JOIN main.{quoted(key.parent)} AS p ON {_equal(stored, _of('+f', k))}"
            f" WHERE NOT f.is_back AND NOT coalesce({self._is_same('f', 'p')}, 0)"
            f" GROUP BY {', '.join(stored)})"
            f" SELECT {_as_text(reused)}, count(*) FROM main.{quoted(key.child)} AS c"
            f" CROSS JOIN {PREFIX}reused AS r ON {_equal(reused, _of('+c', key.columns))}"
            f" WHERE NOT EXISTS (SELECT 1 FROM {self._assigned} AS a"
            f" WHERE a.child = {self._child('c')} AND ({is_meant})) GROUP BY {', '.join(reused)}"
            f" LIMIT (SELECT count(*) FROM {PREFIX}reused)"  # with 0, no child is read
        )

    def _child(self, row: str) -> str:
        return _as_text(_of(row, self.reference.child_id))

    def _is_same(self, freed: str, row: str, *, is_inserted: bool = False) -> str:
        """Return the condition that `row` is the parent whose deletion `freed` has recorded."""

        def agree(columns: Iterable[str], operator: str) -> str:
            present = _of(row, (self.columns[name] for name in columns))
            return _equal(present, _of(freed, (self._v[name] for name in columns)), operator)

        ways = [agree(each, "=") for each in self._identities if self.columns.keys() >= set(each)]
        stable = [name for name in self.columns if name not in self.original.volatile]
        if self.columns:
            ways.append(agree(stable or self.columns, "IS"))
        is_natural = self.original.texts >= set(self.original.parent_key) and not self._identities
        if is_inserted and (is_natural or not self.original.columns):
            ways = ["1"]
        # The `+` keeps SQLite from searching by the NULL, which all deleted rows share.
        return f"+{freed}.n0 ISNULL AND ({' OR '.join(ways) or 0})"


def _of(row: str, columns: Iterable[str]) -> list[str]:
    """Qualify columns. A `+` before `row` removes their affinity, so the other side's applies."""
    return [f"{row}.{quoted(name)}" for name in columns]


def _equal(left: list[str], right: list[str], operator: str = "=") -> str:
    return " AND ".join(f"{a} {operator} {b}" for a, b in zip(left, right, strict=True))


def _as_text(values: list[str]) -> str:
    return " || ', ' || ".join(f"quote({value})" for value in values)
