"""Lets autogenerate compare and render whole indexes: expressions, collations, order and WHERE."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Any

from alembic.ddl.impl import ComparisonResult
from alembic.ddl.sqlite import SQLiteImpl
from alembic.operations.ops import (
    CreateIndexOp,
    DropColumnOp,
    DropIndexOp,
    DropTableOp,
    ModifyTableOps,
    OpContainer,
)
from sqlalchemy import Column, text
from sqlalchemy.exc import CompileError

from dqlite_dbapi.sql import ddl, single_tokens
from dqlite_dbapi.sql.identifiers import fold, operands
from dqlite_dbapi.sql.index_parts import IndexParts, meaning
from dqlite_dbapi.util.escaping import get_logger

from ...common import internals
from ...compiler.schema.indexes import (
    CONDITIONS,
    borrowed_condition,
    condition_of,
    parts_of,
    sql_in_index,
)
from ...reflection.indexes import AS_STORED, for_text
from ..common.strict_mode import follows_sqlite

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.operations.ops import MigrateOperation, UpgradeOps
    from sqlalchemy import ClauseElement, Index

_log = get_logger("alembic.autogenerate.dqlite")


@cache
def _register_comparator() -> None:
    # Not at the top: Alembic may load this module while it is imported itself.
    from alembic.autogenerate import comparators
    from alembic.util import DispatchPriority, PriorityDispatchResult

    @comparators.dispatch_for("autogenerate", priority=DispatchPriority.FIRST)
    def ask_for_whole_indexes(context: AutogenContext, *_: object) -> PriorityDispatchResult:
        if isinstance(context.migration_context.impl, IndexImpl):
            context.inspector.info_cache[AS_STORED] = True
        return PriorityDispatchResult.CONTINUE

    @comparators.dispatch_for("autogenerate", priority=DispatchPriority.LAST)
    def keep_unseen_indexes(context: AutogenContext, upgrade: UpgradeOps) -> PriorityDispatchResult:
        if isinstance(impl := context.migration_context.impl, IndexImpl):
            impl.keep_unseen_indexes(upgrade)
        return PriorityDispatchResult.CONTINUE


class IndexImpl(SQLiteImpl):
    """The part of Alembic's SQLite support that compares the indexes of models with stored ones."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        _register_comparator()

    def skip_foreign_indexes(self, stored: set[Index], declared: set[Index]) -> None:
        """Remove from both sets the indexes that `ddl_if()` keeps for other databases."""
        foreign = {each for each in declared if not internals.is_created_on(self.connection, each)}
        declared -= foreign
        names = {each.name for each in foreign} - {each.name for each in declared}
        stored -= {each for each in stored if each.name in names}

    def keep_unseen_indexes(self, upgrade: UpgradeOps) -> None:
        """Drop no index that a file would not report, unless it is replaced or loses a column."""
        gone = {each.table_name for each in upgrade.ops if isinstance(each, DropTableOp)}
        for changes in list(upgrade.ops):
            if isinstance(changes, ModifyTableOps) and changes.table_name not in gone:
                self._keep_unseen(changes)
                if changes.is_empty():
                    upgrade.ops.remove(changes)

    def _keep_unseen(self, changes: ModifyTableOps) -> None:
        created = {each.index_name for each in changes.ops if isinstance(each, CreateIndexOp)}
        dropped = {fold(each.column_name) for each in changes.ops if isinstance(each, DropColumnOp)}
        for drop in [each for each in changes.ops if isinstance(each, DropIndexOp)]:
            index = drop.to_index()
            if index.name in created or not self._is_unseen_on_file(index):
                continue
            keys, condition = self.parts(index)
            used = (operands(single_tokens(sql)) for sql in (*keys, condition or ""))
            if dropped.isdisjoint(token.name for tokens in used for token in tokens):
                _log.warning("index %s is not in the models, but stays, as on SQLite", index.name)
                changes.ops.remove(drop)

    def _is_unseen_on_file(self, stored: Index) -> bool:
        """Whether the program was written for SQLite, whose autogenerate skips such an index.

        Its revisions may have created the index by hand, and its models need not have it.
        """
        if not follows_sqlite(self.dialect):
            return False
        return ddl.Index("", f"({', '.join(self.parts(stored).keys)})").has_expression

    def compare_indexes(self, metadata_index: Index, reflected_index: Index) -> ComparisonResult:
        """Compare what CREATE INDEX would store for a model with what is stored."""
        try:
            old, new = self.parts(reflected_index), self.parts(metadata_index)
        except CompileError as error:  # raised again unless `include_object` leaves the index out
            return ComparisonResult.Different(str(error))
        tables = (each.table for each in (metadata_index, reflected_index))
        columns = {fold(each.name) for table in tables if table is not None for each in table.c}

        def words(sql: str | None) -> tuple[str, ...]:
            return meaning(sql or "", columns)

        old_keys, new_keys = ([words(key) for key in each.keys] for each in (old, new))
        has_same_rows = words(old.condition) == words(new.condition)
        is_plain = all(isinstance(each, Column) for each in metadata_index.expressions)
        if is_plain and follows_sqlite(self.dialect):  # what only a revision has added stays
            if new.condition is None and not has_same_rows:
                has_same_rows = True
                _log.warning(
                    "index %s keeps its condition %s, as on SQLite, though its model has none: add"
                    " it as sqlite_where, or drop and create the index in a revision",
                    reflected_index.name,
                    old.condition,
                )
            if not self._is_unseen_on_file(reflected_index):
                old_keys = [key[:1] for key in old_keys]

        changes = []
        if bool(reflected_index.unique) != bool(metadata_index.unique):
            was_unique = bool(reflected_index.unique)
            changes.append(f"unique={was_unique} to unique={not was_unique}")
        if old_keys != new_keys:
            changes.append(f"expression {tuple(old.keys)} to {tuple(new.keys)}")
        if not has_same_rows:
            changes.append(f"condition {old.condition!r} to {new.condition!r}")
        return ComparisonResult.Different(changes) if changes else ComparisonResult.Equal()

    def parts(self, index: Index) -> IndexParts:
        """Compile an index. Raises `CompileError` if its SQL is for another database."""
        try:
            return parts_of(self.dialect, index, condition_of(self.dialect, index))
        except CompileError as error:
            raise CompileError(
                f"cannot compile the index {index.name!r}: {error}; if it is for another database,"
                ' add .ddl_if(dialect="postgresql") or the like to its Index'
            ) from error

    def spell_conditions(self, operations: Iterable[MigrateOperation]) -> None:
        """Give each partial index of a new revision its condition in the words of CREATE INDEX.

        A unique index that has one only for PostgreSQL gets that as its own, for a SQLite file.
        """
        for operation in operations:
            if isinstance(operation, OpContainer):
                self.spell_conditions(operation.ops)
            elif isinstance(operation, CreateIndexOp | DropIndexOp):
                options = operation.kw
                if (borrowed := borrowed_condition(self.dialect, operation.to_index())) is not None:
                    options["sqlite_where"] = borrowed
                for name in CONDITIONS:
                    if options.get(name) is not None:
                        options[name] = text(for_text(sql_in_index(self.dialect, options[name])))

    def render_ddl_sql_expr(
        self, expr: ClauseElement, is_server_default: bool = False, **kw: Any
    ) -> str:
        """Return the SQL of an expression for a revision.

        There a key of an index becomes a `literal_column()`, and a condition a `text()`.
        """
        if kw.get("is_index"):
            return sql_in_index(self.dialect, expr)
        sql = super().render_ddl_sql_expr(expr, is_server_default, **kw)
        return sql if is_server_default else for_text(sql)
