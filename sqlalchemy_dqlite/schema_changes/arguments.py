"""The arguments of `batch_alter_table` that change a definition: what each of them asks for."""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from sqlalchemy.exc import SAWarning

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, Index, columns_of
from dqlite_dbapi.sql.names import fold, normalized, unquoted

from . import compiled
from .change import Change
from .columns import Operation

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl


def copied(batch: BatchOperationsImpl, stored: Definition | None) -> tuple[Definition, list[Index]]:
    """Return the table of `copy_from` and its indexes.

    Collations and AUTOINCREMENT stay as they are stored, since a reflected `Table` lacks them.
    """
    table, _ = compiled.table(batch.impl, batch.copy_from)
    indexes = sorted(batch.copy_from.indexes, key=lambda index: str(index.name))
    if stored is not None:
        table.name = stored.name
        for column in table.columns:
            old = stored.column(column.name)
            if old is not None and not column.find("COLLATE"):
                column.put("COLLATE", old.find("COLLATE"))
        if stored.is_autoincrement and _option(batch.copy_from.kwargs, "autoincrement") is None:
            _set_autoincrement(table, True)
    return table, [compiled.index(batch.dialect, index) for index in indexes]


def index_operations(
    batch: BatchOperationsImpl, stored: Definition, copy: Definition, indexes: list[Index]
) -> list[Operation]:
    """Drop the stored indexes of columns that `copy_from` lacks, and create its missing ones."""
    gone = {fold(column.name) for column in stored.columns if copy.column(column.name) is None}
    operations, kept = [], set()
    for index in indexes:
        if gone & {fold(unquoted(token)) for token in index.references}:
            operations.append(Operation("drop_index", (sa.Index(index.name),), {}))
        else:
            kept.add(fold(index.name))
    for item in batch.copy_from.indexes:
        # As in Alembic, `Column(index=True)` creates none.
        if fold(str(item.name)) not in kept and not item._column_flag:
            operations.append(Operation("create_index", (item,), {}))
    return operations


def override(batch: BatchOperationsImpl, table: Definition) -> None:
    """Apply `reflect_args` and `reflect_kwargs`.

    The table is reflected with and without them, and the difference is what they ask for.
    """
    own = {"listeners": [("column_reflect", batch.impl.autogen_column_reflect)]}
    if not batch.reflect_args and batch.reflect_kwargs == own:
        return
    plain, wanted = (
        _reflect(batch, (), own),
        _reflect(batch, batch.reflect_args, batch.reflect_kwargs),
    )
    for column in table.columns:
        before, after = plain.column(column.name), wanted.column(column.name)
        if before is None or after is None:
            continue
        if normalized(before.type) != normalized(after.type):
            column.type = after.type
        for kind in ("NOT NULL", "DEFAULT", "COLLATE", "AS", "CHECK"):
            if [c.meaning for c in before.find(kind)] != [c.meaning for c in after.find(kind)]:
                column.put(kind, after.find(kind))
    known = {(clause.name, clause.meaning) for clause in plain.constraints}
    for clause in wanted.constraints:
        if (clause.name, clause.meaning) not in known:
            _remove_unnamed_twin(table, clause)
            table.add(clause)


def left_out(batch: BatchOperationsImpl, table: Definition) -> list[str]:
    """Return the columns that `include_columns` in `reflect_kwargs` does not list."""
    listed = batch.reflect_kwargs.get("include_columns")
    return [column.name for column in table.columns if listed and column.name not in listed]


def _reflect(batch: BatchOperationsImpl, args: Any, options: dict[str, Any]) -> Definition:
    with warnings.catch_warnings():
        # They are about what reflection loses, which the stored definition keeps.
        warnings.simplefilter("ignore", SAWarning)
        where = {"schema": batch.schema, "autoload_with": batch.impl.bind}
        table = sa.Table(batch.table_name, sa.MetaData(), *args, **where, **options)
    for column in table.columns:
        if isinstance(column.type, sa.types.NullType):  # declared without a type
            column.type = sa.BLOB()
    return compiled.table(batch.impl, table)[0]


def extend(batch: BatchOperationsImpl, change: Change) -> None:
    """Apply `table_args`, `table_kwargs` and `partial_reordering`."""
    table = change.table
    if batch.partial_reordering:
        change.reorder(batch.partial_reordering)
    if batch.table_args:
        # Stand-ins for the columns that the arguments may name, by an old name or a new one.
        names = {name for slot in change.columns.final for name in (slot.key, slot.name)}
        names -= {item.name for item in batch.table_args if isinstance(item, sa.Column)}
        columns = [sa.Column(name, sa.Integer) for name in names]
        stand_in = sa.Table(table.name, sa.MetaData(), *columns, schema=batch.schema)
        more, indexes = compiled.table(batch.impl, stand_in, batch.table_args)
        for column in more.columns[len(columns) :]:
            _put_column(table, column)
        for clause in more.constraints:
            _remove_unnamed_twin(table, clause.renamed(change.columns.final_names, table.name))
            change.add(clause)
        for index in indexes:
            change.add_index(index, may_exist=True)
    _set_options(table, batch.table_kwargs)


def _put_column(table: Definition, column: Column) -> None:
    old = table.column(column.name)
    if old is None:
        table.columns.append(replace(column, source=None, lead="\n\t"))
    else:
        old.type, old.clauses = column.type, column.clauses


def _remove_unnamed_twin(table: Definition, clause: Clause) -> None:
    """Remove the key that `clause` restates, as revisions do for one that reflection loses."""

    def subject(key: Clause, column: Column | None) -> Any:
        parent = fold(key.parent[0]) if key.kind == "FOREIGN" else None
        return [fold(name) for name in columns_of(key, column)], parent

    if clause.kind in ("UNIQUE", "FOREIGN"):
        for old, column in list(table.clauses(clause.kind)):
            if old.name is None and subject(old, column) == subject(clause, None):
                table.exchange(old)


def _option(options: Any, name: str) -> Any:
    given = dict(options)
    return given.get(f"dqlite_{name}", given.get(f"sqlite_{name}"))


def _set_options(table: Definition, options: dict[str, Any]) -> None:
    chosen = table.option_set
    for text, name, if_set in (("STRICT", "strict", True), ("WITHOUT ROWID", "with_rowid", False)):
        value = _option(options, name)
        if value is not None:
            chosen = chosen | {text} if bool(value) is if_set else chosen - {text}
    if chosen != table.option_set:
        table.options = " " + ", ".join(sorted(chosen))
    autoincrement = _option(options, "autoincrement")
    if autoincrement is not None and bool(autoincrement) != table.is_autoincrement:
        _set_autoincrement(table, bool(autoincrement))


def _set_autoincrement(table: Definition, is_on: bool) -> None:
    """Add or remove AUTOINCREMENT. As in SQLAlchemy, only an INTEGER PRIMARY KEY gets it."""
    column = table.rowid_column
    if column is None or table.is_autoincrement == is_on:
        return
    key, _ = next(table.clauses("PRIMARY"))
    conflict = next((n for n, token in enumerate(key.body) if token.upper == "CONFLICT"), None)
    words = [f"CONSTRAINT {quoted(key.name)}"] if key.name else []
    words += ["PRIMARY KEY", *([f"ON CONFLICT {key.body[conflict + 1].text}"] if conflict else ())]
    table.exchange(key)
    column.put("PRIMARY", [Clause(" ".join([*words, "AUTOINCREMENT"] if is_on else words))])
