"""Adapts how Alembic's autogenerate compares schemas and renders operations."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, MutableMapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from alembic.operations.ops import (
    CreateForeignKeyOp,
    CreateUniqueConstraintOp,
    DropConstraintOp,
    ModifyTableOps,
)
from sqlalchemy import Boolean

from dqlite_dbapi.sql.ddl import columns_of, parse_column
from dqlite_dbapi.sql.identifiers import fold, normalized
from dqlite_dbapi.sql.internal_tables import OWN_TABLES
from dqlite_dbapi.sql.virtual_tables import TableKinds
from dqlite_dbapi.util.escaping import get_logger

from ...common.clock import DEFAULT_NOW
from ...common.internals import reverse_of
from ...compiler.schema.defaults import is_same_default, is_sqlites_clock
from ...reflection.tables import table_kinds
from ...types.colspecs import stored_type
from ..common.catalog import Catalog
from ..common.constraint_names import default_name
from .indexes import IndexImpl

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.operations.ops import MigrateOperation, MigrationScript, OpContainer
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy import Column, Index, Table, UniqueConstraint

_log = get_logger("alembic.autogenerate.dqlite")


class _BatchWithConvention(ModifyTableOps):
    """A batch whose `naming_convention` gives keys their default names, also on plain SQLite."""

    def __init__(self, change: ModifyTableOps, has_parent: bool) -> None:
        super().__init__(change.table_name, change.ops, schema=change.schema)
        _register_renderer()
        table = "%(table_name)s"
        columns = ["%(column_0_N_name)s"]
        parent = "%(referred_table_name)s" if has_parent else None
        self.convention = {
            "fk": default_name("FOREIGN", table, columns, parent),
            "uq": default_name("UNIQUE", table, columns),
        }


@cache
def _register_renderer() -> None:
    # Not at the top: Alembic may load this module while it is imported itself.
    from alembic.autogenerate import renderers

    @renderers.dispatch_for(_BatchWithConvention)
    def render(context: AutogenContext, batch: _BatchWithConvention) -> list[str]:
        lines: list[str] = renderers.dispatch(ModifyTableOps)(context, batch)
        end = ") as batch_op:"
        if lines and lines[0].endswith(end):
            lines[0] = f"{lines[0].removesuffix(end)}, naming_convention={batch.convention!r}{end}"
        return lines


def _foreign_keys(change: MigrateOperation) -> list[CreateForeignKeyOp]:
    """Return the foreign keys that the operations on one table add or drop."""
    operations = change.ops if isinstance(change, ModifyTableOps) else ()
    keys = (reverse_of(each) or each for each in operations)
    return [key for key in keys if isinstance(key, CreateForeignKeyOp)]


class AutogenerateImpl(IndexImpl):
    """The part of Alembic's SQLite support that compares models with a database."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._kinds: dict[str | None, TableKinds] = {}
        #: For the tables that a comparison has reflected; the next one reflects new ones.
        self._catalogs: MutableMapping[Table, Catalog] = WeakKeyDictionary()
        self._unique_names: set[str] = set()  # given to constraints that are stored without one

        options = self.context_opts
        # Batches also run on plain SQLite. For env.py, `alembic_plugin` notes another choice.
        default = options.get("script") is not None or options.get("render_as_batch", True)
        options["render_as_batch"] = bool(options.get("dqlite_render_as_batch", default))
        options["include_name"] = self._name_filter(options.get("include_name"))
        options["include_object"] = self._object_filter(options.get("include_object"))
        user_hook = options.get("process_revision_directives")
        options["process_revision_directives"] = self._with_constraint_names(user_hook)

    def _name_filter(self, user_hook: Callable[..., bool] | None) -> Callable[..., bool]:
        """Wrap the user's `include_name`, to ignore this package's own tables and virtual ones."""

        def include(name: str | None, kind: str, parents: Mapping[str, str | None]) -> bool:
            if kind == "schema":  # a comparison begins
                self._kinds.pop(name, None)
            is_table = kind == "table" and name is not None
            if is_table and (name in OWN_TABLES or self._is_virtual(name, parents["schema_name"])):
                return False
            return user_hook is None or user_hook(name, kind, parents)

        return include

    def _object_filter(self, user_hook: Callable[..., bool] | None) -> Callable[..., bool]:
        """Wrap the user's `include_object`, to ignore the models of virtual tables.

        A table that may hold the data of one is never dropped. An index that cannot be compiled
        raises `CompileError`, unless the user's hook leaves it out.
        """

        def include(item: Any, name: str | None, kind: str, reflected: bool, other: object) -> bool:
            if kind == "table" and self._is_virtual(name, item.schema):
                return False
            if user_hook is not None and not user_hook(item, name, kind, reflected, other):
                return False
            is_dropped = kind == "table" and reflected and other is None
            if is_dropped and fold(item.name) in self._table_kinds(item.schema).possible_shadows:
                _log.info("table %s is not dropped: it may hold the data of a virtual table", name)
                return False
            if kind == "index" and not reflected:
                self.parts(item)
            return True

        return include

    def _is_virtual(self, table: str | None, schema: str | None) -> bool:
        """Whether a table is a virtual one, or a shadow table of one."""
        kinds = self._table_kinds(schema)
        name = fold(table or "")
        return name in kinds.virtual or name in kinds.shadows

    def _table_kinds(self, schema: str | None) -> TableKinds:
        if schema not in self._kinds:
            connection = self._catalog(schema).connection
            self._kinds[schema] = (
                table_kinds(connection, schema) if connection else TableKinds.of([])
            )
        return self._kinds[schema]

    def _catalog(self, schema: str | None) -> Catalog:
        """The schema to read; one that only the models know has no objects."""
        catalog = Catalog(None if self.as_sql else self.connection, self._exec, schema)
        if schema is None or any(row[1] == schema for row in catalog.rows("PRAGMA database_list")):
            return catalog
        return Catalog(None, self._exec, schema)

    def _catalog_of(self, table: Table) -> Catalog:
        """The schema of a reflected table, read for all tables that were reflected with it."""
        if table not in self._catalogs:
            tables = {
                each for each in table.metadata.tables.values() if each.schema == table.schema
            }
            tables.add(table)
            catalog = self._catalog(table.schema)
            catalog.prefetch([each.name for each in tables])
            self._catalogs.update(dict.fromkeys(tables, catalog))
        return self._catalogs[table]

    def _catalogs_for(self, changes: Iterable[MigrateOperation]) -> dict[str | None, Catalog]:
        """The schemas in which foreign keys change, read for all tables of those keys."""
        tables = defaultdict(set)
        for change in changes:
            for key in _foreign_keys(change):
                tables[key.kw.get("source_schema")].add(key.source_table)

        catalogs = {schema: self._catalog(schema) for schema in tables}
        for schema, catalog in catalogs.items():
            catalog.prefetch(tables[schema])
        return catalogs

    def _with_constraint_names(self, user_hook: Callable[..., Any] | None) -> Callable[..., None]:
        """Wrap the user's `process_revision_directives`, to name keys and spell conditions."""

        def process(
            context: MigrationContext, revision: object, scripts: list[MigrationScript]
        ) -> None:
            for script in scripts:
                for upgrade in script.upgrade_ops_list:
                    self._name_all_keys(upgrade, is_upgrade=True)
                for downgrade in script.downgrade_ops_list:
                    self._name_all_keys(downgrade, is_upgrade=False)
                self.spell_conditions([*script.upgrade_ops_list, *script.downgrade_ops_list])
            if user_hook is not None:
                user_hook(context, revision, scripts)

        return process

    def _name_all_keys(self, group: OpContainer, *, is_upgrade: bool) -> None:
        catalogs = self._catalogs_for(group.ops)
        group.ops = [self._name_keys(each, catalogs, is_upgrade=is_upgrade) for each in group.ops]

    def _name_keys(
        self, change: MigrateOperation, catalogs: Mapping[str | None, Catalog], *, is_upgrade: bool
    ) -> MigrateOperation:
        """Name the keys that the operations on one table add or drop.

        An upgrade that drops a key without a stored name gets the convention that gives it one.
        """
        if not isinstance(change, ModifyTableOps):
            return change
        pairs: list[tuple[Any, MigrateOperation]] = [
            (each, reverse_of(each) or each) for each in change.ops
        ]
        parents = self._parents(_foreign_keys(change), catalogs)
        has_parent = any(len(tables) > 1 for tables in parents.values())

        drops_unnamed = False
        for operation, key in pairs:
            name = getattr(operation, "constraint_name", "")
            if isinstance(operation, DropConstraintOp):
                drops_unnamed |= name is None or name in self._unique_names
            if name is None and isinstance(key, CreateForeignKeyOp):
                parent = key.referent_table if has_parent else None
                name = default_name("FOREIGN", key.source_table, key.local_cols, parent)
                operation.constraint_name = name
            elif name is None and isinstance(key, CreateUniqueConstraintOp):
                operation.constraint_name = default_name("UNIQUE", key.table_name, key.columns)
        return _BatchWithConvention(change, has_parent) if is_upgrade and drops_unnamed else change

    def _parents(
        self, keys: Sequence[CreateForeignKeyOp], catalogs: Mapping[str | None, Catalog]
    ) -> dict[tuple[str, ...], set[str]]:
        """For each list of columns of one table, the tables that it refers to, now or by `keys`."""
        parents = defaultdict(set)
        for key in keys:
            parents[tuple(map(fold, key.local_cols))].add(fold(key.referent_table))
        if keys:
            key = keys[0]
            table = catalogs[key.kw.get("source_schema")].definition(key.source_table)
            if table:
                for clause, column in table.clauses("FOREIGN"):
                    parents[tuple(map(fold, columns_of(clause, column)))].add(
                        fold(clause.parent[0])
                    )
        return parents

    def correct_for_autogen_constraints(
        self,
        conn_unique_constraints: Collection[UniqueConstraint],
        conn_indexes: set[Index],
        metadata_unique_constraints: Collection[UniqueConstraint],
        metadata_indexes: set[Index],
    ) -> None:
        """Name the unique constraints that have no name; else Alembic overlooks their removal.

        Unlike the inherited method, this keeps the indexes on expressions.
        """
        for unique in conn_unique_constraints:
            if unique.name is None:
                unique.name = default_name("UNIQUE", unique.table.name, unique.columns.keys())
                self._unique_names.add(unique.name)
        self.skip_foreign_indexes(conn_indexes, metadata_indexes)

    def compare_type(self, inspector_column: Column[Any], metadata_column: Column[Any]) -> bool:
        """Return whether types differ. They do not if the column is declared as its model would be.

        Reflection alone cannot tell: it gives TEXT for CLOB, and NUMERIC for any unknown name.
        """
        if not super().compare_type(inspector_column, metadata_column):
            return False

        table: Table | None = inspector_column.table
        stored = None if table is None else self._catalog_of(table).definition(table.name)
        column = stored.column(inspector_column.name) if stored else None
        if column is None:
            return True

        declared_as = self.dialect.type_compiler_instance.process
        expected = declared_as(metadata_column.type, type_expression=metadata_column)
        return normalized(parse_column(f"c {expected}").type) != normalized(column.type)

    def compare_server_default(
        self,
        inspector_column: Column[Any],
        metadata_column: Column[Any],
        rendered_metadata_default: str | None,
        rendered_inspector_default: str | None,
    ) -> bool:
        """Return whether defaults differ, comparing the model's as the dialect would declare it.

        `'it''s'` and `'it's'` count as equal, and so do `false` and `0`.
        """
        stored = rendered_inspector_default
        if stored is not None and rendered_metadata_default is not None:
            compiler = self.dialect.ddl_compiler(self.dialect, None)  # type: ignore[arg-type]
            expected = compiler.get_column_default_string(metadata_column) or ""
            is_clock = expected == DEFAULT_NOW and is_sqlites_clock(stored)
            if is_clock or is_same_default(expected, stored):
                return False
            if isinstance(stored_type(metadata_column.type, self.dialect), Boolean):
                return True  # Alembic would take the text 'false', which is read as True, for false

        unescaped = stored and re.sub("(?<=.)''(?=.)", "'", stored)
        return all(
            super(AutogenerateImpl, self).compare_server_default(
                inspector_column, metadata_column, rendered_metadata_default, default
            )
            for default in (stored, unescaped)
        )
