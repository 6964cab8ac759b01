"""Finds the views, triggers and full-text tables that a change of the schema has broken.

SQLite resolves the names in a view or trigger only when it compiles a statement that uses it. So
this module has the member compile such statements, without running them.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import count, pairwise
from typing import Any

from dqlite_dbapi.errors import Error, NotSupportedError, ProgrammingError
from dqlite_dbapi.sql import Token, quoted, single_tokens
from dqlite_dbapi.sql.identifiers import (
    closing,
    fold,
    is_double_quoted,
    names_in,
    replaced,
    unquoted,
)

from ..common.catalog import SchemaRow, is_refusal
from ..common.log import log
from ..common.strict_mode import follows_sqlite, refuse
from .preserved_trigger_guard import BatchTracker
from .trigger_suspension import SUSPENDED, event_of

_SCHEMA = "SELECT type, name, tbl_name, sql FROM main.sqlite_master WHERE sql IS NOT NULL"
_NO_COLUMN = re.compile(r"no such column: (.*)", re.DOTALL)
_MAX_NAMED = 20  # broken objects in one message
_ids = count()


class _BrokenError(Exception):
    """An object cannot be used; the argument says why."""


class Dependents:
    """Records which views and triggers work, to check later that they still do."""

    def __init__(self, tracker: BatchTracker) -> None:
        """Record which objects work now.

        This only reads, with one request for each view and for each statement of a trigger.
        """
        self._tracker = tracker
        self._run = tracker.run
        self._objects: dict[tuple[str, str], SchemaRow] = {}
        #: For each object that works, the double-quoted names that SQLite takes for strings.
        self._strings: dict[tuple[str, str], set[str]] = {}
        self._names_in = cache(names_in)
        self._compare()

    def check(self, *, is_last: bool = True) -> None:
        """Raise `CommandError` if an object that worked still exists and no longer works.

        Otherwise the present schema is what the next call compares with. Suspended triggers are
        resumed first, and changes of type must be finished. `is_last`: no revision follows.
        """
        if (
            self._tracker.kept
            or self._tracker.paused
            or any(SUSPENDED in each.sql for each in self._objects.values())
        ):
            self._tracker.finish()
        self._compare()
        self._tracker.unfinished.check(is_last=is_last)

    def _compare(self) -> None:
        objects = {(row[0], fold(row[1])): SchemaRow(*row) for row in self._run(_SCHEMA)}
        strings = {key: names for key, names in self._strings.items() if key in objects}

        broken = []
        for key in _affected(self._objects, objects, self._names_in):
            entry = objects[key]
            before = strings.pop(key, None)
            try:
                strings[key] = self._validate(entry)
                if before is not None:
                    _compare_strings(self._objects[key].sql, before, entry.sql, strings[key])
            except _BrokenError as reason:
                if self._is_error(entry, str(reason), has_worked=before is not None):
                    broken.append(f"{entry.kind} {entry.name} ({reason})")

        if broken:
            more = f" and {len(broken) - _MAX_NAMED} more" if len(broken) > _MAX_NAMED else ""
            refuse(
                self._tracker.dialect,
                f"the migration breaks {', '.join(broken[:_MAX_NAMED])}{more}",
                "Drop each of these in the revision, and create it again to match the changed"
                " tables",
            )
        self._objects = objects
        self._strings = strings

    def _is_error(self, entry: SchemaRow, reason: str, *, has_worked: bool) -> bool:
        """Whether a broken object fails the migration. If not, do with it what SQLite would."""
        tracker = self._tracker
        if not follows_sqlite(tracker.dialect):
            return has_worked
        if entry.kind == "trigger" and fold(entry.name) in tracker.kept:
            self._run(tracker.drop_broken(entry.name, reason))
            return False

        depends = entry.kind != "table" and tracker.changed_tables & self._names_in(entry.sql)
        if depends and "column" in reason:  # SQLite's ALTER TABLE refuses that too
            return has_worked
        if has_worked:
            message = "the migration breaks %s %s (%s): drop it, or create it again"
            log.warning(message, entry.kind, entry.name, reason)
        return False

    def _validate(self, entry: SchemaRow) -> set[str]:
        """Return the double-quoted names that are strings; raise `_BrokenError` if it fails."""
        if entry.kind == "table":
            # A full-text table looks at its content table only when it reads a row.
            self._query(f"SELECT * FROM main.{quoted(entry.name)} LIMIT 1")  # noqa: S608
            return set()
        strings: set[str] = set()
        probes = _view_probes(entry) if entry.kind == "view" else _trigger_probes(entry)
        for statement in probes:
            strings |= self._compile(statement)
        if entry.kind == "trigger":
            self._validate_event(entry)
        return strings

    def _compile(self, statement: str) -> set[str]:
        """Compile with backticks for double quotes: SQLite never takes those for a string."""
        ambiguous = [token for token in single_tokens(statement) if is_double_quoted(token)]
        strings: set[str] = set()
        while True:
            edits = [
                (token.start, token.end, "`" + unquoted(token).replace("`", "``") + "`")
                for token in ambiguous
                if unquoted(token) not in strings
            ]
            try:
                # A cached EXPLAIN would not notice a changed schema, so each text is a new one.
                self._query(f"EXPLAIN QUERY PLAN /* {next(_ids)} */ {replaced(statement, edits)}")
            except _BrokenError as reason:
                missing = _NO_COLUMN.fullmatch(str(reason))
                if not missing or missing[1] not in set(map(unquoted, ambiguous)) - strings:
                    raise
                strings.add(missing[1])
            else:
                return strings

    def _validate_event(self, trigger: SchemaRow) -> None:
        """Raise `_BrokenError` if no column of UPDATE OF exists: the trigger would never fire."""
        if watched := [unquoted(token) for token in event_of(trigger.sql)[2::2]]:
            rows = self._query(f"PRAGMA main.table_info({quoted(trigger.table)})")
            if not {fold(row[1]) for row in rows} & set(map(fold, watched)):
                raise _BrokenError(f"no such column: {watched[0]}")

    def _query(self, statement: str) -> list[Any]:
        try:
            return self._run(statement)
        except Error as error:
            # The driver itself refuses some statements that would harm a plain member.
            if not (is_refusal(error) or isinstance(error, NotSupportedError | ProgrammingError)):
                raise
            raise _BrokenError(error.message) from None


def _affected(
    before: dict[tuple[str, str], SchemaRow],
    after: dict[tuple[str, str], SchemaRow],
    names_of: Callable[[str], set[str]],
) -> list[tuple[str, str]]:
    """Return the objects that have changed, or depend directly or indirectly on a change."""
    changed = {entry for _, entry in before.items() ^ after.items()}
    if not changed:
        return []

    dependents = defaultdict(list)
    for key, entry in after.items():
        if entry.kind in ("view", "trigger") or _has_content_table(entry):
            for name in names_of(entry.sql):
                dependents[name].append(key)

    affected: set[tuple[str, str]] = set()
    names = [fold(entry.table) for entry in changed]
    while names:
        for key in dependents.pop(names.pop(), ()):
            affected.add(key)
            names.append(fold(after[key].table))
    return sorted(affected)


def _has_content_table(entry: SchemaRow) -> bool:
    return entry.sql.startswith("CREATE VIRTUAL") and bool(re.search(r"(?i)content\s*=", entry.sql))


def _compare_strings(old: str, were_strings: set[str], new: str, are_strings: set[str]) -> None:
    """Raise `_BrokenError` if a double-quoted name of a column has become a string."""
    before = single_tokens(old)
    after = single_tokens(new)
    columns = {unquoted(token) for token in before if is_double_quoted(token)} - were_strings
    lost = columns & are_strings

    # ALTER TABLE rewrites such names with single quotes, in all views and triggers.
    if len(before) == len(after):
        lost |= columns & {
            unquoted(now)
            for then, now in zip(before, after, strict=True)
            if is_double_quoted(then) and now.kind == "string" and unquoted(then) == unquoted(now)
        }
    if lost:
        raise _BrokenError(f"no such column: {min(lost)}")


def _view_probes(view: SchemaRow) -> Iterator[str]:
    yield f"SELECT * FROM main.{quoted(view.name)}"  # noqa: S608
    tokens = single_tokens(view.sql)
    begin = next(n for n, token in enumerate(tokens) if token.upper == "AS") + 1
    if any(map(is_double_quoted, tokens[begin:])):
        yield view.sql[tokens[begin].start :]


def _trigger_probes(trigger: SchemaRow) -> Iterator[str]:
    """Yield the condition and the statements of a trigger, in a form that compiles by itself."""
    tokens = single_tokens(trigger.sql)
    ends = [n for n, token in enumerate(tokens) if token.text == ";"]
    begin = next(
        n
        for n, token in enumerate(tokens)
        if (token.upper, token.depth) == ("BEGIN", 0)
        and tokens[n + 1].upper
        in ("SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE", "WITH", "VALUES")
    )

    when = next((n for n in range(begin) if tokens[n].upper == "WHEN"), None)
    if when is not None:
        yield "SELECT " + _outside_trigger(trigger, tokens[when + 1 : begin])
    for start, end in pairwise([begin, *ends]):
        yield _outside_trigger(trigger, tokens[start + 1 : end])


def _outside_trigger(trigger: SchemaRow, tokens: Sequence[Token]) -> str:
    """Return the text of `tokens` with stubs for NEW, OLD and RAISE."""
    changes = []
    number = 0
    while number < len(tokens) - 2:
        token = tokens[number]
        following = tokens[number + 1].text
        last = number + 2
        if following == "." and fold(unquoted(token)) in ("new", "old"):
            row = f"main.{quoted(trigger.table)} AS {token.text}"
            text = f"(SELECT {token.text}.{tokens[last].text} FROM {row})"  # noqa: S608
            changes.append((token.start, tokens[last].end, text))
        elif following == "(" and token.upper == "RAISE":
            # Its message may be an expression, which stays.
            has_message = closing(tokens, number + 1) > last + 1
            text = "coalesce(NULL" if has_message else "(NULL"
            changes.append((token.start, tokens[last].end, text))
        number += 1
    return replaced(trigger.sql[: tokens[-1].end], changes)[tokens[0].start :]
