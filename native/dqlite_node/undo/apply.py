"""Applies a plan to the live database, in one transaction."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import dqlite_dbapi
from dqlite_dbapi import Connection, IntegrityError, Options
from dqlite_dbapi.backup.schema_stubs import Definition
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.util.escaping import shortened
from dqlite_node.undo import doubts, keys, records, references, rows, triggers
from dqlite_node.undo.changes import Progress
from dqlite_node.undo.doubts import Doubt
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.indexes import Index
from dqlite_node.undo.plan import Plan
from dqlite_node.undo.records import Record
from dqlite_node.undo.references import ForeignKey
from dqlite_node.undo.tables import Table

_BULK_ROWS = 100  #: changed rows from which a member gives a commit a log entry of its own


@dataclass
class Outcome:
    """What the undo did to the rows of one table."""

    table: Table
    left: list[int]  #: the numbers of the staged rows that have changed since
    restored: int = 0
    removed: int = 0
    reverted: int = 0
    new_keys: dict[int, int] = field(default_factory=dict)  #: by the old ones
    is_renumbered: bool = False  #: it has new keys, be they its own or those of its parents
    lost_children: set[str] = field(default_factory=set)  #: tables that referred to its left rows
    doubts: list[Doubt] = field(default_factory=list)

    @property
    def has_changed(self) -> bool:
        """Whether the undo wrote any row."""
        return bool(self.restored or self.removed or self.reverted)


def connect(url: Options | str) -> Connection[Any]:
    """Open a connection for an undo, whatever the application's URL chooses for itself."""
    return dqlite_dbapi.connect(
        url,
        autocommit=True,
        begin="immediate",
        consistency="leader",
        create=False,
        detect_types=0,
        foreign_keys=False,
    )


def upload(live: Connection[Any], plan: Plan, progress: Progress) -> None:
    """Copy the changed rows into temporary tables; `progress` counts rows."""
    total = sum(sum(table.counts.values()) for table in plan.tables.values())
    done = 0
    for table in plan.tables.values():
        for count in rows.upload(live, plan.changes.past, table):
            done += count
            progress(done, total)
    for index in plan.indexes:
        for _ in rows.upload(live, plan.changes.past, index.entries, "kind != 'deleted'"):
            progress(done, total)


def prepare(live: Connection[Any], plan: Plan, *, new_keys: bool) -> dict[str, Outcome]:
    """Find the left rows, new keys and doubts of the uploaded changes, by folded table names.

    It changes only temporary tables, and can run once for each upload. Raises `Refused`.
    """
    _check_definitions(live, plan)
    foreign_keys = references.foreign_keys(live, "main")
    outcomes = {
        name: Outcome(table, rows.mark_left(live, table)) for name, table in plan.tables.items()
    }
    _move_taken_keys(live, plan, outcomes, foreign_keys, is_allowed=new_keys)

    for outcome in outcomes.values():
        table = outcome.table
        outcome.doubts += doubts.doubled_rows(live, plan, table)
        outcome.doubts += doubts.work_on_reused_keys(live, plan, table, foreign_keys)
        if outcome.left and fold(table.name) not in plan.refilled:
            outcome.doubts += doubts.children_of_left_rows(live, plan, table, foreign_keys)
        if outcome.new_keys:
            outcome.doubts += doubts.children_of_earlier_undos(live, plan, table, foreign_keys)
    return outcomes


def reverse(live: Connection[Any], plan: Plan, *, new_keys: bool) -> list[Outcome]:
    """Reverse the uploaded changes in the caller's transaction, which must roll back on an error.

    With `new_keys`, deleted rows get new integer keys if theirs are taken. Raises `Refused`.
    """
    if records.read(live, "main") != plan.records:
        raise Refused("another undo has run meanwhile", "run the command again")
    outcomes = prepare(live, plan, new_keys=new_keys)
    schema = _schema(live)
    definitions = {each.sql for each in schema}  # an index may have been dropped since
    indexes = [each for each in plan.indexes if each.entries.definition in definitions]
    sizes = [index.size(live) for index in indexes]

    with triggers.suspended(live, schema, plan.tables):
        # Inserted rows go first, since they may have the keys or unique values of the others.
        for outcome in reversed(outcomes.values()):
            outcome.removed = rows.remove_inserted(live, outcome.table)
        for outcome in outcomes.values():
            _write_old_values(live, outcome)

    for key in references.foreign_keys(live, "main"):
        _check_parents(live, plan, key, outcomes)
    for index, size in zip(indexes, sizes, strict=True):
        _check_index(live, index, size, outcomes)
    _record(live, plan, outcomes)
    _count_as_bulk(live)
    return list(outcomes.values())


def _count_as_bulk(live: Connection[Any]) -> None:
    """Keep even a small undo from sharing its log entry, so that it can be undone alone."""
    live.execute("CREATE TEMP TABLE dqlite_undo_padding (number)")
    live.executemany("INSERT INTO dqlite_undo_padding VALUES (?)", [(0,)] * _BULK_ROWS)


def _schema(live: Connection[Any]) -> list[Definition]:
    query = "SELECT type, name, tbl_name, sql FROM main.sqlite_master ORDER BY rowid"
    return [Definition(*row) for row in live.execute(query)]


def _check_definitions(live: Connection[Any], plan: Plan) -> None:
    definitions = {each.sql for each in _schema(live)}
    for table in plan.tables.values():
        if table.definition not in definitions:
            raise Refused(f"the table {table.name!r} has been altered or dropped since")


def _move_taken_keys(
    live: Connection[Any],
    plan: Plan,
    outcomes: dict[str, Outcome],
    foreign_keys: Sequence[ForeignKey],
    *,
    is_allowed: bool,
) -> None:
    for outcome in outcomes.values():
        table = outcome.table
        if keys.has_own_integer_key(table, foreign_keys):
            outcome.new_keys = keys.choose_new_keys(live, plan, table)
        if not outcome.new_keys:
            continue

        if not is_allowed:
            raise Refused(
                f"other rows have taken {len(outcome.new_keys):,} of the deleted keys of"
                f" {table.name!r}, such as {min(outcome.new_keys)}",
                "--new-keys gives the old rows new keys; declared foreign keys follow, but"
                " references without a declaration do not. If you have put old rows back yourself,"
                " delete them first, or you get them twice",
            )
        for name in keys.renumber(live, plan, table, outcome.new_keys, foreign_keys):
            outcomes[name].is_renumbered = True


def _write_old_values(live: Connection[Any], outcome: Outcome) -> None:
    try:
        outcome.reverted = rows.revert_updated(live, outcome.table)
        outcome.restored = rows.restore_deleted(live, outcome.table)
    except IntegrityError as error:
        example = keys.taken_value(live, outcome.table)
        conflict = f"{error.message}, such as {example}" if example else error.message
        raise Refused(
            f"old values of {outcome.table.name!r} conflict with its current rows: {conflict}",
            "change or delete the rows that are in the way, and run the command again;"
            " `dqlite-py restore --at TIME --sql` shows the old rows",
        ) from error


def _check_parents(
    live: Connection[Any], plan: Plan, key: ForeignKey, outcomes: dict[str, Outcome]
) -> None:
    orphans = references.touched_orphans(live, "main", key, plan.tables)
    orphans -= plan.orphans_before.get(key, Counter())
    if orphans:
        example = shortened(b", ".join(min(orphans)).decode(errors="backslashreplace"))
        raise Refused(
            f"rows of {key.child!r} would have no parent in {key.parent!r}, such as those with"
            f" {', '.join(key.columns)} = {example}",
            "insert a parent that was deleted since, or move the children of a row that the undo"
            " removes; then run the command again",
        )

    has_left_parents = (
        key.child in outcomes and key.parent in outcomes and outcomes[key.parent].left
    )
    if has_left_parents and references.needs_parents(live, key, plan.tables, only_left=True):
        raise Refused(f"rows of {key.child!r} refer to rows of {key.parent!r} that changed since")
    if has_left_parents and references.needs_parents(live, key, plan.tables, "new", only_left=True):
        outcomes[key.parent].lost_children.add(outcomes[key.child].table.name)


def _check_index(
    live: Connection[Any], index: Index, size_before: int, outcomes: dict[str, Outcome]
) -> None:
    sources = [outcome for name, outcome in outcomes.items() if name in index.sources]
    has_removed = any(each.removed for each in sources)
    left = sum(len(each.left) for each in sources)  # their entries rightly stay as they are
    if index.wrong_entries(live, size_before, has_removed=has_removed) > left:
        text = f"triggers have not set back all of the full-text index {index.table.name!r}"
        sources[0].doubts.append(Doubt(f"{text}; {index.remedy}"))


def _record(live: Connection[Any], plan: Plan, outcomes: dict[str, Outcome]) -> None:
    """Record this undo. If the commit was an undo itself, reverse what that recorded."""
    # A table in which all rows were left can be undone later, such as after a newer commit.
    changed = {name: outcome for name, outcome in outcomes.items() if outcome.has_changed}
    for name, outcome in changed.items():
        records.add(live, Record(plan.stamp, name, outcome.is_renumbered, bool(outcome.left)))

    before = {each.token: each for each in records.read(plan.changes.past, "pre")}
    after = {each.token: each for each in records.read(plan.changes.past, "post")}
    for token, record in (before | after).items():
        if record.table not in changed or (token in before and token in after):
            continue
        outcome = changed[record.table]
        if token in before:
            has_new_keys = record.has_new_keys or outcome.is_renumbered
            has_left_rows = record.has_left_rows or bool(outcome.left)
            records.add(live, Record(record.stamp, record.table, has_new_keys, has_left_rows))
        elif rows.has_left_inserted(live, outcome.table):
            # A second undo of the first commit would double the restored rows that are left.
            records.note_left_rows(live, record)
        else:
            records.remove(live, record)
