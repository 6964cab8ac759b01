"""Applies the arguments of `batch_alter_table` that change a table's definition."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from sqlalchemy.exc import SAWarning

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, Index
from dqlite_dbapi.sql.identifiers import fold, normalized, unquoted

from ...common import internals
from ...reflection.indexes import AS_STORED
from ..common.compile_definitions import compile_index, compile_table
from ..common.log import log
from .apply_operations import Change
from .column_resolution import Operation
from .replaced_constraints import is_same_key, remove_checks, remove_keys, used_by
from .utc_marks import copy_mark

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl
    from sqlalchemy.schema import SchemaItem


def copied(batch: BatchOperationsImpl, stored: Definition | None) -> tuple[Definition, list[Index]]:
    """Return the table of `copy_from` and its indexes.

    Collations, AUTOINCREMENT and the marks for UTC stay as they are stored, since a `Table` cannot
    know them.
    """
    table, _ = compile_table(batch.impl, batch.copy_from)
    indexes = sorted(batch.copy_from.indexes, key=lambda index: str(index.name))
    if stored is not None:
        table.name = stored.name
        for column in table.columns:
            old = stored.column(column.name)
            if old is not None:
                copy_mark(old, column)
                column.put("COLLATE", column.find("COLLATE") or old.find("COLLATE"))
        if stored.rowid_column and _option(batch.copy_from.kwargs, "autoincrement") is None:
            _set_autoincrement(table, stored.is_autoincrement)
    return table, [compile_index(batch.dialect, index) for index in indexes]


def sets_autoincrement(batch: BatchOperationsImpl) -> bool:
    """Whether `copy_from` or `table_kwargs` says if the table has AUTOINCREMENT."""
    given = batch.table_kwargs, {} if batch.copy_from is None else batch.copy_from.kwargs
    return any(_option(each, "autoincrement") is not None for each in given)


def index_operations(
    batch: BatchOperationsImpl, stored: Definition, copy: Definition, indexes: list[Index]
) -> list[Operation]:
    """Make the stored indexes agree with `copy_from`. Those that it does not mention stay."""
    dropped = [column.name for column in stored.columns if copy.column(column.name) is None]
    operations = _drop_indexes(indexes, dropped)

    remaining = {fold(index.name): index for index in indexes if not _uses(index, dropped)}
    for item in batch.copy_from.indexes:
        if internals.is_from_column_flag(item):  # as in Alembic, `Column(index=True)` creates none
            continue
        old = remaining.get(fold(str(item.name)))
        if old is not None and _signature(old) == _signature(compile_index(batch.dialect, item)):
            continue
        if old is not None:
            operations.append(Operation("drop_index", (sa.Index(old.name),), {}))
        operations.append(Operation("create_index", (item,), {}))
    return operations


def _signature(index: Index) -> list[str]:
    """The words of an index, without those that a reflected `Index` lacks."""
    words = normalized(index.sql)
    return [
        word
        for before, word in pairwise(words)
        if "collate" not in (before, word) and word not in ("asc", "desc")
    ]


def _uses(index: Index, columns: list[str]) -> bool:
    return bool(set(map(fold, columns)) & {fold(unquoted(token)) for token in index.references})


def _drop_indexes(indexes: list[Index], columns: list[str]) -> list[Operation]:
    affected = [index for index in indexes if _uses(index, columns)]
    return [Operation("drop_index", (sa.Index(index.name),), {}) for index in affected]


def apply_reflect_args(batch: BatchOperationsImpl, table: Definition) -> None:
    """Apply `reflect_args` and `reflect_kwargs`.

    The table is reflected with and without them, and the difference is what they ask for.
    """
    defaults = {"listeners": [("column_reflect", batch.impl.autogen_column_reflect)]}
    if not batch.reflect_args and batch.reflect_kwargs == defaults:
        return

    plain = _reflect(batch, (), defaults)
    custom = _reflect(batch, batch.reflect_args, batch.reflect_kwargs)
    for column in table.columns:
        before = plain.column(column.name)
        after = custom.column(column.name)
        if before is None or after is None:
            continue
        if normalized(before.type) != normalized(after.type):
            column.type = after.type
        for kind in ("NOT NULL", "DEFAULT", "COLLATE", "AS", "CHECK"):
            if [c.meaning for c in before.find(kind)] != [c.meaning for c in after.find(kind)]:
                column.put(kind, after.find(kind))

    _override_constraints(table, plain, custom)
    overridden = {fold(c.name) for c in batch.reflect_args if isinstance(c, sa.Column)}
    added = [clause for clause, _ in table.clauses() if _is_new(clause, plain, custom)]
    covered = overridden.union(*(used_by(c) for c in added if c.kind == "CHECK"))
    remove_checks(table, covered.issuperset, added, "reflect_args")


def _is_new(clause: Clause, plain: Definition, custom: Definition) -> bool:
    """Whether only the reflection with arguments has this very clause."""
    known = {(each.name, each.meaning) for each, _ in plain.clauses()}
    is_wanted = any(clause is each for each, _ in custom.clauses())
    return is_wanted and (clause.name, clause.meaning) not in known


def _override_constraints(table: Definition, plain: Definition, custom: Definition) -> None:
    """Add the constraints that only `custom` has, and remove the keys that only `plain` has."""
    for clause in custom.constraints:
        if _is_new(clause, plain, custom):
            remove_keys(table, clause, custom.constraints)
            table.add(clause)

    remaining = {(clause.name, clause.meaning) for clause in custom.constraints}
    for key in plain.constraints:
        if (key.name, key.meaning) in remaining:
            continue
        for old, column in list(table.clauses(key.kind)):
            matches = is_same_key(old, column, key) and key.name in (None, old.name)
            if matches and old not in custom.constraints:
                table.exchange(old)
                log.warning("in %s, reflect_args removes %s", table.name, key.text)


def drop_excluded(
    batch: BatchOperationsImpl, table: Definition, indexes: list[Index]
) -> list[Operation]:
    """Drop the columns that `include_columns` in `reflect_kwargs` lacks, and their indexes."""
    listed = batch.reflect_kwargs.get("include_columns")
    names = [column.name for column in table.columns if listed and column.name not in listed]
    drops = [Operation("drop_column", (None, name), {}) for name in names]
    return _drop_indexes(indexes, names) + drops


def _reflect(
    batch: BatchOperationsImpl, args: Sequence[SchemaItem], options: dict[str, Any]
) -> Definition:
    with warnings.catch_warnings():
        # They are about what reflection loses, which the stored definition keeps.
        warnings.simplefilter("ignore", SAWarning)
        inspector = sa.inspect(batch.impl.bind)
        inspector.info_cache[AS_STORED] = True
        where = {"schema": batch.schema, "autoload_with": inspector}
        table = sa.Table(batch.table_name, sa.MetaData(), *args, **where, **options)
    for column in table.columns:
        if isinstance(column.type, sa.types.NullType):  # declared without a type
            column.type = sa.BLOB()
    return compile_table(batch.impl, table)[0]


def apply_table_args(batch: BatchOperationsImpl, change: Change) -> None:
    """Apply `table_args`, `table_kwargs` and `partial_reordering`."""
    table = change.table
    if batch.partial_reordering:
        change.reorder(batch.partial_reordering)

    if batch.table_args:
        # Stubs for the columns that the arguments may name, by an old name or a new one.
        names = {name for slot in change.columns.final for name in (slot.key, slot.name)}
        names -= {item.name for item in batch.table_args if isinstance(item, sa.Column)}
        columns = [sa.Column(name, sa.Integer) for name in names]
        stub = sa.Table(table.name, sa.MetaData(), *columns, schema=batch.schema)
        extra, indexes = compile_table(batch.impl, stub, batch.table_args)
        for column in extra.columns[len(columns) :]:
            _put_column(change, column, batch.table_args)

        added = [change.add(clause) for clause in extra.constraints]
        covered = {name for c in added if c.kind == "CHECK" for name in used_by(c)}
        if batch.copy_from is None:
            remove_checks(table, covered.issuperset, change.added, "table_args")
        for clause in added:
            remove_keys(table, clause, change.added)
        for index in indexes:
            change.add_index(index, may_exist=True)

    _set_options(table, batch.table_kwargs)


def _put_column(change: Change, column: Column, arguments: Sequence[SchemaItem]) -> None:
    old = change.table.column(column.name)
    if old is not None:
        old.type = column.type
        old.clauses = column.clauses
        return
    new = replace(column, source=None, lead="\n\t")
    change.table.columns.append(new)
    columns = (item for item in arguments if isinstance(item, sa.Column))
    change.new_columns[new] = next(item for item in columns if item.name == new.name)


def _option(options: Mapping[str, object], name: str) -> object:
    values = dict(options)
    return values.get(f"dqlite_{name}", values.get(f"sqlite_{name}"))


def _set_options(table: Definition, options: dict[str, Any]) -> None:
    enabled = table.option_set
    for text, name, if_set in (("STRICT", "strict", True), ("WITHOUT ROWID", "with_rowid", False)):
        value = _option(options, name)
        if value is not None:
            enabled = enabled | {text} if bool(value) is if_set else enabled - {text}
    if enabled != table.option_set:
        table.options = " " + ", ".join(sorted(enabled))

    autoincrement = _option(options, "autoincrement")
    if autoincrement is not None and bool(autoincrement) != table.is_autoincrement:
        _set_autoincrement(table, bool(autoincrement))


def autoincrement_new_key(
    batch: BatchOperationsImpl | None, change: Change, old: Definition
) -> None:
    """Give AUTOINCREMENT to an automatic key that a change makes or restates, as in a new table."""
    table, key = change.table, change.table.rowid_column
    options = {**getattr(batch.copy_from, "kwargs", {}), **batch.table_kwargs} if batch else {}
    if key is None or _option(options, "autoincrement") is not None:
        return
    is_restated = any(clause.kind == "PRIMARY" for clause in change.added)
    has_parent = any(fold(key.name) in used_by(*pair) for pair in table.clauses("FOREIGN"))
    is_new = is_restated or key.source is None or old.rowid_column is None
    if is_new and not has_parent and getattr(change.new_columns.get(key), "autoincrement", True):
        _set_autoincrement(table, True)


def drop_invalid_autoincrement(table: Definition) -> None:
    """Remove AUTOINCREMENT from a key that is no longer the rowid, where SQLite refuses it."""
    if table.rowid_column is None:
        _drop_autoincrement(table)


def _drop_autoincrement(table: Definition) -> None:
    for key, _ in list(table.clauses("PRIMARY")):
        for before, token in pairwise(key.body):
            if token.upper == "AUTOINCREMENT":
                table.exchange(
                    key, replace(key, text=key.text[: before.end] + key.text[token.end :])
                )


def _set_autoincrement(table: Definition, is_on: bool) -> None:
    """Add or remove AUTOINCREMENT. As in SQLAlchemy, only an INTEGER PRIMARY KEY gets it."""
    column = table.rowid_column
    if column is None or table.is_autoincrement == is_on:
        return
    if not is_on:
        _drop_autoincrement(table)
        return

    key, _ = next(table.clauses("PRIMARY"))
    conflict = next((n for n, token in enumerate(key.body) if token.upper == "CONFLICT"), None)
    words = [f"CONSTRAINT {quoted(key.name)}"] if key.name else []
    words.append("PRIMARY KEY")
    if conflict:
        words.append(f"ON CONFLICT {key.body[conflict + 1].text}")
    words.append("AUTOINCREMENT")

    table.exchange(key)
    column.put("PRIMARY", [Clause(" ".join(words))])
