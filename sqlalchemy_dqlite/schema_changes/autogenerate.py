"""What autogenerate compares, and what it writes."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Any

from alembic.ddl.sqlite import SQLiteImpl
from alembic.operations.ops import CreateForeignKeyOp, CreateUniqueConstraintOp

from ..migration_run import OWN_TABLES

if TYPE_CHECKING:
    from sqlalchemy import Column, UniqueConstraint


class AutogenerateImpl(SQLiteImpl):
    """The part of Alembic's SQLite support that compares models with a database."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        options = self.context_opts
        options["render_as_batch"] = options.get("dqlite_render_as_batch", True)
        options["include_name"] = _without_own_tables(options.get("include_name"))
        chosen = options.get("process_revision_directives")
        options["process_revision_directives"] = _with_constraint_names(chosen)

    def correct_for_autogen_constraints(
        self, conn_unique_constraints: Collection[UniqueConstraint], *others: Any
    ) -> None:
        """Name the unique constraints that have no name; else Alembic overlooks their removal."""
        for found in conn_unique_constraints:
            if found.name is None:
                found.name = _name("uq", found.table.name, found.columns.keys())
        super().correct_for_autogen_constraints(conn_unique_constraints, *others)  # type: ignore[no-untyped-call]

    def compare_type(self, inspector_column: Column[Any], metadata_column: Column[Any]) -> bool:
        """Return whether types differ; an automatic key is INTEGER, whatever the models say."""
        if metadata_column.primary_key:
            declared_as = self.dialect.type_compiler_instance.process
            declared = declared_as(metadata_column.type, type_expression=metadata_column)
            if declared == str(inspector_column.type):
                return False
        return super().compare_type(inspector_column, metadata_column)

    def compare_server_default(
        self,
        inspector_column: Column[Any],
        metadata_column: Column[Any],
        rendered_metadata_default: str | None,
        rendered_inspector_default: str | None,
    ) -> bool:
        """Return whether defaults differ; `'it''s'` and `'it's'` count as equal."""
        stored = rendered_inspector_default
        default = getattr(metadata_column.server_default, "arg", None)
        if isinstance(default, str):
            literal = "'" + default.replace("'", "''") + "'"
            if stored in (literal, f"({literal})"):
                return False
        single = stored and re.sub("(?<=.)''(?=.)", "'", stored)
        return all(
            super(AutogenerateImpl, self).compare_server_default(
                inspector_column, metadata_column, rendered_metadata_default, found
            )
            for found in (stored, single)
        )


def _without_own_tables(chosen: Callable[..., bool] | None) -> Callable[..., bool]:
    """Wrap the user's `include_name`, so that autogenerate ignores this package's own tables."""

    def include(name: str | None, kind: str, parents: Any) -> bool:
        if kind == "table" and name in OWN_TABLES:
            return False
        return chosen is None or chosen(name, kind, parents)

    return include


def _with_constraint_names(chosen: Callable[..., Any] | None) -> Callable[..., None]:
    """Wrap the user's `process_revision_directives`, so that no constraint is without a name."""

    def process(context: Any, revision: Any, scripts: list[Any]) -> None:
        for script in scripts:
            for part in (*script.upgrade_ops_list, *script.downgrade_ops_list):
                for change in part.ops:
                    for operation in getattr(change, "ops", ()):
                        if getattr(operation, "constraint_name", "") is None:
                            operation.constraint_name = _constraint_name(operation)
        if chosen is not None:
            chosen(context, revision, scripts)

    return process


def _constraint_name(operation: Any) -> str | None:
    """The name, as in `_NAMES`, of a constraint that an operation adds or drops."""
    added = getattr(operation, "_reverse", None) or operation
    if isinstance(added, CreateForeignKeyOp):
        return _name("fk", added.source_table, added.local_cols)
    if isinstance(added, CreateUniqueConstraintOp):
        return _name("uq", added.table_name, added.columns)
    return None


def _name(kind: str, table: str, columns: Iterable[str]) -> str:
    """Make a name as `_NAMES` does."""
    return "_".join((kind, table, *columns))
