"""Finds child rows that a migration has attached to another parent while keys were off.

That happens when a parent is deleted or gets a new key, no cascade runs, and another row takes the
key. SQLite's own check finds nothing wrong then. `parent_row_log` has the SQL.
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import product

from dqlite_dbapi.core.control import Control, Steps
from dqlite_dbapi.sql import Statement, quoted, single_tokens
from dqlite_dbapi.sql.names import scan

from .affected_tables import Effects, ForeignKey, Schema, may_change_rows
from .parent_row_log import PREFIX, ParentLog
from .parent_table import Parent, read_parent

#: The first of these columns without duplicates or numbers identifies a row. `{}`: its table.
_NAME_COLUMNS = ("code", "slug", "username", "email", "name", "{}_name", "title", "label")
_OBJECTS = "SELECT name FROM sqlite_temp_master WHERE type = ? AND name GLOB ? || '*'"
_MAX_NAMED_KEYS = 10


class ReparentingCheck:
    """Tracks the parent rows that one transaction deletes, or whose keys it changes."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._logs: list[ParentLog] = []
        self._serial = 0  # of the last log
        self._revision = 0  # the number of the current one
        self._renames: dict[str, list[str]] = defaultdict(list)  # of tables and columns
        # In the current revision:
        self._copied: set[str] = set()  # the parent tables whose keys a statement has copied
        self._dropped: set[str] = set()
        self._dropped_logs: set[ParentLog] = set()  # the logs whose table was dropped
        # Until `suspend`:
        self._parents: dict[ForeignKey, Parent | None] = {}
        self._triggers: dict[str, object] = {}  # by the prefix of their names: what they depend on

    def before_write(self, schema: Schema, effects: Effects, *, wants_keys: bool) -> Steps[None]:
        """Log what a write does. `wants_keys`: SQLite would enforce foreign keys for it."""
        if wants_keys:
            yield from self._track_keys(schema, schema.keys_freed_by(effects), frees=True)
            yield from self._track_keys(schema, schema.keys_assigned_by(effects), frees=False)

        replaces = "REPLACE" in effects.words
        deferring = schema.names if self._control.defers_keys else schema.deferring
        for log in self._logs:
            current = self._current_keys(schema, log)
            for fk, key in current.items():
                if key.child in effects.tables:
                    triggers = log.on_child(schema, fk, key, self._revision)
                    yield from self._install(log, f"child{fk}_", key, triggers)

            # Once for each parent table: after a rename, the keys may refer to several.
            by_parent = {(key.parent, key.parent_columns): fk for fk, key in current.items()}
            for fk in by_parent.values():
                key = current[fk]
                if key.parent in effects.tables and (yield from self._bind(schema, log, key)):
                    is_recording = wants_keys and log.parent == log.original
                    keys = [k for k, n in log.keys.items() if is_recording and current.get(n) == k]
                    log.may_have_freed = True
                    triggers = log.on_parent(schema, keys, deferring, replaces=replaces)
                    yield from self._install(log, f"parent{fk}_", replaces, triggers)

    def _install(self, log: ParentLog, side: str, mode: object, new: Iterable[str]) -> Steps[None]:
        """Replace the triggers of one table, unless they were made for the same `mode`."""
        prefix = log.name + side
        if self._triggers.get(prefix) != mode:
            self._triggers[prefix] = mode
            yield from self._drop("trigger", prefix)
            creates = (f"CREATE TEMP TRIGGER {prefix}{n} {sql}" for n, sql in enumerate(new))
            yield from self._execute([*log.tables(), *creates])

    def before_copy_or_drop(
        self, read_schema: Callable[[], Steps[Schema]], statement: Statement
    ) -> Steps[None]:
        """Log the rows of a dropped table as deleted, unless a copy with their keys replaces it."""
        is_drop = statement.verb == "DROP" and may_change_rows(statement)
        may_copy = statement.verb in ("INSERT", "CREATE") and "SELECT" in statement.text.upper()
        if not (is_drop or may_copy):
            return

        schema = yield from read_schema()
        targets = set(scan(statement.text).written)
        names = {token.name for token in single_tokens(statement.text)}
        parents = targets - self._copied if is_drop else names - targets
        keys = [k for k in schema.keys_to(parents & set(schema.names)) if k.child not in targets]
        if may_copy:
            self._copied |= {k.parent for k in keys if "*" in names or names >= {*k.parent_columns}}
            return

        keys_by_log = yield from self._track_keys(schema, keys, frees=True)
        for log, log_keys in keys_by_log.items():
            log.may_have_freed = True
            yield from self._execute([*log.tables(), *log.free_all(log_keys, self._revision)])
        self._dropped_logs |= {log for log in self._logs if log.original.table in targets}
        self._copied -= targets
        self._dropped |= targets

    def _track_keys(
        self, schema: Schema, keys: list[ForeignKey], *, frees: bool
    ) -> Steps[dict[ParentLog, list[ForeignKey]]]:
        """Add each key to its parent's log. `frees`: the next statement may free parent keys."""
        keys_by_log = defaultdict(list)
        for key in keys:
            parent = yield from self._parent(schema, key)
            if parent is None:
                continue

            log = next((each for each in self._logs if each.original == parent), None)
            if log is None:
                self._serial += 1
                log = ParentLog(self._serial, parent)
                self._logs.append(log)

            lacks_identities = frees and log.identities is None
            if lacks_identities:
                log.identities = yield from _identities(parent)
            if lacks_identities or key not in log.keys:
                log.keys.setdefault(key, len(log.keys))
                yield from self.suspend()
            keys_by_log[log].append(key)
        return keys_by_log

    def note_rename(self, alter_table: str) -> None:
        """Remember the new name that an ALTER TABLE gives to a table or a column, if any."""
        tokens = single_tokens(alter_table)
        match [token for token in tokens if token.text.upper() not in ("RENAME", ";")]:
            case [*_, old, to, new] if to.upper == "TO":
                self._renames[old.name].append(new.name)

    def suspend(self, *, after_rollback: bool = False) -> Steps[None]:
        """Drop the triggers until the next write: they block DDL, and DDL invalidates them."""
        if self._triggers or (after_rollback and self.is_due):
            yield from self._drop("trigger")
        self._parents = {}
        self._triggers = {}

    @property
    def is_due(self) -> bool:
        """Whether `run` has anything to check."""
        return self._serial > 0

    def begin_revision(self, read_schema: Callable[[], Steps[Schema]]) -> Steps[None]:
        """Forget the freed keys that no child depends on any more, as a new run would."""
        self._revision += 1
        yield from self.suspend()

        for log in list(self._logs):
            if log.may_have_freed:
                yield from self._execute(log.tables())
                log.may_have_freed = bool((yield f"SELECT 1 FROM {log.freed} LIMIT 1"))
            if not log.may_have_freed:
                log.identities = None  # the log stays, since children may precede their parents
                continue
            schema = yield from read_schema()
            for key in self._current_keys(schema, log).values():
                if not (yield from self._parent(schema, key)) or (yield log.orphan_query(key)):
                    break
            else:
                if not (yield from self._check(schema, log)):
                    self._logs.remove(log)

        self._copied = set()
        self._dropped = set()
        self._dropped_logs = set()

    def run(self, schema: Schema) -> Steps[str | None]:
        """Describe the rows that have another parent, and remove the logs."""
        problems = []
        for log in self._logs:
            yield from self._execute(log.tables())
            problems += yield from self._check(schema, log)
        yield from self.suspend()
        yield from self._drop("table")
        self._logs = []
        self._serial = 0
        return "; ".join(dict.fromkeys(problems)) or None

    def _check(self, schema: Schema, log: ParentLog) -> Steps[list[str]]:
        problems = []
        for fk, key in self._current_keys(schema, log).items():
            if log in self._dropped_logs and list(log.keys)[fk].child in self._dropped:
                continue  # the revision has written all rows on both sides
            has_parent = yield from self._bind(schema, log, key)
            if not has_parent:
                continue
            rows = yield log.query(schema, fk, key)
            if rows:
                problems.append(_describe(schema, key, rows))
        return problems

    def _current_keys(self, schema: Schema, log: ParentLog) -> dict[int, ForeignKey]:
        """Return a log's keys that still exist, by number, as they are declared now."""
        current: dict[int, ForeignKey] = {}
        for old, fk in log.keys.items():
            keys = schema.keys_of(set(self._aliases(old.child)))
            names = set(product(*map(self._aliases, (old.parent, *old.columns))))
            candidates = [old] if old in keys else keys
            for key in candidates:
                if (key.parent, *key.columns) in names:
                    current.setdefault(fk, key)
        return current

    def _bind(self, schema: Schema, log: ParentLog, key: ForeignKey) -> Steps[bool]:
        """Give a log the present parent of `key`. Return False if that is missing."""
        if parent := (yield from self._parent(schema, key)):
            names = ((old, new) for old in log.original.columns for new in self._aliases(old)[::-1])
            log.parent = parent
            log.columns = {a: b for a, b in names if b in parent.columns}
        return parent is not None

    def _aliases(self, *names: str) -> list[str]:
        """Return these names, followed by all that they were renamed to."""
        aliases = list(names)
        for name in aliases:
            aliases += [new for new in self._renames.get(name, ()) if new not in aliases]
        return aliases

    def _parent(self, schema: Schema, key: ForeignKey) -> Steps[Parent | None]:
        if key not in self._parents:
            self._parents[key] = yield from read_parent(schema, key)
        return self._parents[key]

    def _drop(self, kind: str, prefix: str = PREFIX) -> Steps[None]:
        names = yield _OBJECTS, (kind, prefix)
        yield from self._execute(f"DROP {kind} temp.{name}" for (name,) in names)

    def _execute(self, statements: Iterable[str]) -> Steps[None]:
        """Run DDL for objects that end with the transaction, so no later session misses them."""
        control = self._control
        before = control.has_temp_schema
        for sql in statements:
            yield sql
            control.has_temp_schema = before


def _identities(parent: Parent) -> Steps[list[tuple[str, ...]]]:
    """Return the sets of columns by which a parent is recognized if it returns to its key."""
    table = parent.table
    key = set(parent.key)
    identities = [
        tuple(name for name in unique if name not in key)
        for unique in parent.unique_keys
        # A number, such as a position, is as likely to be used again as the key.
        if not key <= set(unique) and parent.texts & (set(unique) - key)
    ]
    if identities:
        return identities

    for name in (each.format(table.removesuffix("s")) for each in _NAME_COLUMNS):
        if name in key and parent.texts >= key:
            break  # the key itself names the row
        if name in parent.columns and not (
            yield f"SELECT 1 FROM main.{quoted(table)} GROUP BY {quoted(name)}"
            f" HAVING count(*) > 1 OR typeof({quoted(name)}) = 'integer' LIMIT 1"
        ):
            return [(name,)]
    return []


def _describe(schema: Schema, key: ForeignKey, rows: list[tuple[str, int]]) -> str:
    form = "({})" if len(key.columns) > 1 else "{}"
    values = [form.format(value) for value, _ in rows[:_MAX_NAMED_KEYS]]
    if len(rows) > _MAX_NAMED_KEYS:
        values.append("...")

    count = sum(count for _, count in rows)
    noun = "rows" if count > 1 else "row"
    return (
        f"{count} {noun} of {schema.names[key.child]}"
        f" with {form.format(', '.join(key.columns))} IN ({', '.join(values)})"
        f" would get another parent in {schema.names[key.parent]}"
    )
