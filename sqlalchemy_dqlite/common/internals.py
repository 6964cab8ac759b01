"""All access to the private APIs of SQLAlchemy and Alembic.

Other modules reach a private name through a function of this one. Only a subclass may use or
override what it inherits, and `NAMES` lists those names too. SQLAlchemy's names are checked when
this module is imported, and Alembic's when a migration context is made for dqlite.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import cache, partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, cast

import sqlalchemy

if TYPE_CHECKING:
    from alembic.ddl.impl import DefaultImpl
    from alembic.operations.ops import MigrateOperation
    from alembic.runtime.environment import EnvironmentContext
    from alembic.runtime.migration import MigrationContext, RevisionStep
    from sqlalchemy import (
        ColumnElement,
        Constraint,
        Engine,
        FunctionElement,
        GenerativeSelect,
        Index,
        Insert,
        QueuePool,
        Table,
        TableClause,
        TableValuedAlias,
        Update,
        Values,
    )
    from sqlalchemy.connectors.asyncio import AsyncAdapt_dbapi_cursor
    from sqlalchemy.engine import Connection, Transaction
    from sqlalchemy.engine.default import DefaultExecutionContext
    from sqlalchemy.engine.interfaces import DBAPICursor
    from sqlalchemy.orm import Session, SessionTransaction
    from sqlalchemy.pool import ConnectionPoolEntry
    from sqlalchemy.schema import SchemaItem
    from sqlalchemy.sql.compiler import DDLCompiler, SQLCompiler
    from sqlalchemy.sql.dml import DMLState
    from sqlalchemy.sql.selectable import ForUpdateArg
    from sqlalchemy.types import TypeEngine

    from .typing_aliases import DialectArg

#: Returns the steps of a migration, given the present versions and the context.
Plan = Callable[..., Iterable["RevisionStep"]]
Callbacks = Iterable[Callable[..., None]]

#: For each library: its name, the versions that are supported, and those that were tested.
VERSIONS = {
    "sqlalchemy": ("SQLAlchemy", ">=2.0.45,<2.2", "2.0.45 to 2.1.11"),
    "alembic": ("Alembic", ">=1.18,<1.22", "1.18.0 to 1.21.0"),
}
#: The names that each module must have. Instance attributes and option keys are in parentheses:
#: they are searched for in the module's source.
NAMES = {
    "sqlalchemy.sql.compiler": "InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT"
    " SQLCompiler._insertmanyvalues (implicit_sentinel) (_result_columns) (dml_compile_state)"
    " (asfrom_froms) SQLCompiler._generate_generic_binary SQLCompiler._add_to_result_map"
    " (_label_resolve_dict) (columns_plus_names) (_cached_metadata) SQLCompiler._bind_processors"
    " (sentinel_columns) (insert_crud_params) (single_values_expr)",
    "sqlalchemy.sql.ddl": "DDLIf._should_execute",
    "sqlalchemy.sql.dml": "Insert._values Insert._multi_values Insert._select_names"
    " Insert._post_values_clause Insert._annotations Insert.include_insert_from_select_defaults",
    "sqlalchemy.sql.elements": "_label_reference _textual_label_reference ColumnElement._proxies"
    " ClauseElement._from_objects (_memoized_keys) BindParameter._is_crud BindParameter._clone"
    " BindParameter._with_binary_element_type (_orig_key) (_bindparams)",
    "sqlalchemy.sql.functions": "FunctionElement._with_ordinality",
    "sqlalchemy.orm.persistence": "(_emit_insert_table) (_emit_update_table)",
    "sqlalchemy.dialects.sqlite.json": "JSONIndexType._format_value JSONPathType._format_value",
    "sqlalchemy.sql.schema": "(_type_bound) (_create_rule) (_column_flag) (_ddl_if)",
    "sqlalchemy.sql.sqltypes": "ARRAY._apply_item_processor",
    "sqlalchemy.sql.type_api": "TypeEngine._variant_mapping TypeEngine._isnull",
    "sqlalchemy.sql.selectable": "Select._for_update_arg Select._has_row_limiting_clause"
    " Select._fetch_clause Select._fetch_clause_options Select._offset_clause"
    " Select._order_by_clauses TableClause._deannotate TableValuedAlias._render_derived"
    " Select._distinct Select._distinct_on Values._data Select._all_selected_columns",
    "sqlalchemy.connectors.asyncio": "AsyncAdapt_dbapi_module AsyncAdapt_dbapi_ss_cursor"
    " AsyncAdapt_dbapi_connection._cursor_cls AsyncAdapt_dbapi_connection._ss_cursor_cls"
    " (_adapt_connection) (_connection) (_cursor) (_execute_mutex) (_rows)",
    "sqlalchemy.dialects.sqlite.base": "SQLiteDialect._get_table_sql"
    " SQLiteDialect._get_table_pragma SQLiteDialect._default_multi_reflect"
    " SQLiteDialect._resolve_type_affinity SQLiteCompiler._on_conflict_target"
    " DATETIME._storage_format (update_values_to_set) (_json_deserializer)",
    "sqlalchemy.engine.base": "Connection._autobegin Connection._trans_context_manager"
    " Connection._commit_impl Engine._connection_cls"
    " Connection._revalidate_connection Connection._run_ddl_visitor (_execution_options)"
    " Connection._handle_dbapi_exception",
    "sqlalchemy.engine.default": "DefaultDialect._get_server_version_info (_dbapi_connection)"
    " (_rowcount) DefaultExecutionContext.cursor_fetch_strategy"
    " DefaultExecutionContext._expanded_parameters",
    "sqlalchemy.engine.cursor": "FullyBufferedCursorFetchStrategy",
    "sqlalchemy.engine.reflection": "Inspector._operation_context",
    "sqlalchemy.orm.session": "_sessions SessionTransaction._connection_for_bind (_connections)",
    "sqlalchemy.pool.base": "Pool._creator Pool._dialect (_connection_record) (_dispatch)"
    " (finalize_callback)",
    "sqlalchemy.pool.impl": "(_max_overflow)",
    "sqlalchemy.util": "await_only greenlet_spawn",
    "sqlalchemy.util.concurrency": "in_greenlet",
    "sqlalchemy.util.topological": "sort",
    "alembic.command": "(destination_rev) (dont_mutate) (revision_context)",
    "alembic.ddl.base": "ColumnName RenameTable",
    "alembic.ddl.impl": "DefaultImpl._exec DefaultImpl.get_by_dialect",
    "alembic.ddl.sqlite": "SQLiteImpl visit_rename_table",
    "alembic.operations.batch": "ApplyBatchImpl._transfer_elements_to_new_table"
    " BatchOperationsImpl.flush (self.batch) (self.new_table)",
    "alembic.operations.ops": "(self._reverse)",
    "alembic.runtime.environment": "EnvironmentContext._remove_proxy",
    "alembic.runtime.migration": "MigrationContext.autocommit_block"
    " MigrationContext.begin_transaction MigrationContext.run_migrations"
    " (self._in_external_transaction) (self._migrations_fn) (self._transaction) (self._version)"
    " (self.on_version_apply_callbacks)",
}
#: Names that only SQLAlchemy 2.0 has, so they cannot be required.
NAMES_OF_2_0 = {"_ordered_values"}


def _has(module_name: str, name: str) -> bool:
    try:
        module = import_module(module_name)
        if not name.startswith("("):
            attrgetter(name)(module)
            return True
    except ImportError, AttributeError:
        return False

    with suppress(OSError, UnicodeError):
        source = Path(module.__file__ or "").with_suffix(".py").read_text(encoding="utf-8")
        word = re.escape(name.strip("()"))
        # The lookbehind comes last, so that the search can begin with a literal.
        return re.search(rf"{word}\b(?<!\w{word})", source) is not None
    return True  # installed without sources


def _check(library: str, error: type[Exception]) -> None:
    """Raise `error` if the installed version of a library lacks one of `NAMES`."""
    for module, names in NAMES.items():
        if module.partition(".")[0] != library:
            continue
        for name in names.split():
            if not _has(module, name):
                title, supported, tested = VERSIONS[library]
                raise error(
                    f"dqlite-python cannot use {title} {import_module(library).__version__}:"
                    f" {module} has no {name.strip('()').removeprefix('self.')}. It was tested"
                    f" with {title} {tested}; run pip install '{library}{supported}', or upgrade"
                    " dqlite-python"
                )


@cache
def check_alembic() -> None:
    """Raise Alembic's `CommandError` if Alembic lacks a name that this package uses."""
    from alembic.util import CommandError

    _check("alembic", CommandError)


_check("sqlalchemy", ImportError)

# -- SQLAlchemy: types, schemas and statements

#: Says that the keys of a multi-row INSERT grow in the order of its rows.
ANY_AUTOINCREMENT: Any = import_module(
    "sqlalchemy.sql.compiler"
).InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT


def resolve_type(dialect: DialectArg, name: str) -> TypeEngine[Any]:
    """Return the type that the dialect reflects for a declared one, given in upper case."""
    resolved: TypeEngine[Any] = dialect._resolve_type_affinity(name)
    return resolved


def variants_of(type_: TypeEngine[Any]) -> dict[str, TypeEngine[Any]]:
    """Return the types that `with_variant()` has given, by the name of their dialect."""
    return dict(type_._variant_mapping)


def is_type_bound(constraint: Constraint) -> bool:
    """Whether a type has made the constraint, as a Boolean or an Enum does."""
    return bool(constraint._type_bound)


def is_created(constraint: Constraint, compiler: DDLCompiler) -> bool:
    """Whether CREATE TABLE would write the constraint."""
    return constraint._create_rule is None or bool(constraint._create_rule(compiler))


def is_from_column_flag(item: Index) -> bool:
    """Whether `index=True` or `unique=True` of a column has made the index or constraint."""
    return bool(item._column_flag)


def has_ddl_condition(index: Index) -> bool:
    """Whether `ddl_if()` decides if an index is created."""
    return index._ddl_if is not None


def is_created_on(connection: Connection | None, index: Index) -> bool:
    """Whether `create_all()` would create an index, as far as its `ddl_if()` decides."""
    rule, create = index._ddl_if, sqlalchemy.schema.CreateIndex(index)
    return rule is None or rule._should_execute(create, index, connection)


def sort_topologically[T](pairs: Collection[tuple[T, T]], items: Iterable[T]) -> list[T]:
    """Sort `items` so that the first of each pair precedes the second, as batch mode does."""
    return list(import_module("sqlalchemy.util.topological").sort(pairs, items))


def sorts_rows_by_key(compiled: SQLCompiler) -> bool:
    """Whether SQLAlchemy matches the results of a multi-row INSERT to its rows by their keys."""
    batch = compiled._insertmanyvalues
    return batch is not None and bool(batch.implicit_sentinel)


def ordered_values(compiled: SQLCompiler) -> tuple[str, bool]:
    """Describe one row of a multi-row INSERT whose results are to be in the order of its rows.

    Returns the SQL of its values, and whether they include the key by which SQLAlchemy sorts the
    results. For any other statement, it returns "" and False.
    """
    batch = compiled._insertmanyvalues
    if batch is None or not batch.sentinel_columns:
        return "", False
    key = batch.sentinel_columns[0]
    has_key = batch.implicit_sentinel and any(each[0] is key for each in batch.insert_crud_params)
    return batch.single_values_expr, has_key


def for_update_of(select: GenerativeSelect) -> ForUpdateArg | None:
    """Return the arguments of `with_for_update()`, or None."""
    return select._for_update_arg


def has_limit(select: GenerativeSelect) -> bool:
    """Whether a SELECT has LIMIT, OFFSET or FETCH."""
    return bool(select._has_row_limiting_clause)


def written_table(compiled: SQLCompiler) -> TableClause:
    """Return the table of an INSERT, UPDATE or DELETE."""
    state = cast("DMLState", compiled.dml_compile_state)
    return cast("TableClause", state.dml_table._deannotate())


def result_names(compiled: SQLCompiler) -> list[str]:
    """Return the names of the columns that a statement returns."""
    return [each.keyname for each in compiled._result_columns]


def results_of(compiled: SQLCompiler) -> list[tuple[str, TypeEngine[Any], Any]]:
    """Return the name, the type and the expression of each column that a statement returns."""
    results = []
    for each in compiled._result_columns:
        first = next((one for one in each.objects if not isinstance(one, str)), None)
        results.append((each.keyname, each.type, getattr(first, "element", first)))  # of a label
    return results


def forget_result_processors(compiled: SQLCompiler) -> None:
    """Make the next execution choose again how it converts the columns of its result."""
    compiled._cached_metadata = None


def raise_as_statement_error(context: DefaultExecutionContext, error: Exception) -> None:
    """Raise a driver's error as SQLAlchemy does if the statement itself fails."""
    connection = context.root_connection
    connection._handle_dbapi_exception(error, context.statement, None, context.cursor, context)


def has_distinct_on(select: sqlalchemy.Select[Any]) -> bool:
    """Whether a SELECT has `distinct()` with columns."""
    return bool(select._distinct_on)


def set_rowcount(context: DefaultExecutionContext, count: int) -> None:
    """Set the `rowcount` of a statement's result."""
    context._rowcount = count


def set_rows(context: DefaultExecutionContext, cursor: DBAPICursor) -> None:
    """Give a statement's result all rows of another cursor."""
    strategy = import_module("sqlalchemy.engine.cursor").FullyBufferedCursorFetchStrategy
    context.cursor_fetch_strategy = strategy(cursor, cursor.description)


# -- SQLAlchemy: the parts of expressions and statements

_elements = import_module("sqlalchemy.sql.elements")


#: True if `with_variant()` has given a type others. It runs for each part of an expression.
has_variants: Callable[[TypeEngine[Any]], object] = attrgetter("_variant_mapping")


def json_deserializer(dialect: Any) -> object:
    """Return the `json_deserializer` that the program has given to its engine, or None."""
    return dialect._json_deserializer


def storage_format(type_: object) -> str | None:
    """Return the format in which one of SQLite's types stores a date or time; None for others."""
    return getattr(type_, "_storage_format", None)


def changed[T](element: T, /, **attributes: object) -> T:
    """Return a shallow copy of an element that has other attributes."""
    copy = object.__new__(type(element))
    derived = getattr(element, "_memoized_keys", ())
    vars(copy).update({k: v for k, v in vars(element).items() if k not in derived}, **attributes)
    return copy


#: Returns what the column of an alias or subquery stands for: of a UNION, each part.
proxied_by: Callable[[ColumnElement[Any]], Sequence[ColumnElement[Any]]] = attrgetter("_proxies")


def standing_for(name: str, sources: Sequence[ColumnElement[Any]]) -> ColumnElement[Any]:
    """Return a subquery's column by its name, with what it stands for there."""
    column = sqlalchemy.column(name, sources[0].type if sources else None)
    column._proxies = list(sources)
    return column


def all_selected(query: Any) -> list[Any]:
    """Return what a query selects. Unlike `selected_columns`, it includes each `text()`."""
    return list(query._all_selected_columns)


def is_label_reference(element: object) -> bool:
    """Whether a key of ORDER BY or GROUP BY may be compiled as the name of a label."""
    return isinstance(element, _elements._label_reference | _elements._textual_label_reference)


def is_distinct(query: object) -> bool:
    """Whether a statement is a SELECT DISTINCT."""
    return isinstance(query, sqlalchemy.Select) and query._distinct


def is_plain_value(value: object) -> bool:
    """Whether `values()` has made a parameter of a Python value."""
    return isinstance(value, sqlalchemy.BindParameter) and value._is_crud


def parameters_of(text: sqlalchemy.TextClause) -> dict[str, Any]:
    """Return the parameters of a `text()`, by their names in it."""
    return text._bindparams


def as_expression(value: Any) -> Any:
    """Return a value of an upsert as an expression that is no `is_plain_value`."""
    if is_plain_value(value):
        copy = value._clone(maintain_key=True)  # a cached statement finds it by its original
        copy._is_crud = False
        return copy
    if hasattr(value, "__clause_element__"):
        return value.__clause_element__()
    if value is None or isinstance(value, sqlalchemy.ClauseElement):
        return value
    return sqlalchemy.BindParameter(None, value, sqlalchemy.types.NULLTYPE, unique=True)


def add_unsent_parameter(compiler: SQLCompiler, parameter: Any) -> str:
    """Have each execution find the value of a parameter that the SQL lacks; return its name."""
    copy = parameter._clone()  # with a name of its own, unless the program has given it one
    copy.literal_execute = False
    lists = compiler.post_compile_params
    compiler.visit_bindparam(copy, skip_bind_expression=True)  # type: ignore[no-untyped-call]
    compiler.post_compile_params = lists
    return compiler.bind_names[copy]


def with_other_type(parameter: Any, type_: TypeEngine[Any]) -> Any:
    """Return an anonymous parameter once more, with a name and a type of its own."""
    copy = parameter._clone()  # a cached statement finds it by its original
    copy.type = type_
    return copy


def parameter_counts(context: Any) -> list[int]:
    """Return how many values an execution sends for each parameter of its compiled statement."""
    compiled, lists = context.compiled, context._expanded_parameters
    written = {compiled.bind_names.get(each) for each in compiled.literal_execute_params}
    counts = dict.fromkeys(written, 0) | {name: len(items) for name, items in lists.items()}
    return [counts.get(name, 1) for name in compiled.positiontup]


def with_type_of(value: Any, column: ColumnElement[Any]) -> Any:
    """Return a parameter that has no type with that of its column, as SQLAlchemy stores it."""
    is_untyped = isinstance(value, sqlalchemy.BindParameter) and value.type._isnull
    return value._with_binary_element_type(column.type) if is_untyped else value


def name_as_value(compiler: SQLCompiler, parameter: Any) -> str | None:
    """Return the name of a parameter if an INSERT or UPDATE stores it in the column of that name.

    In the further rows of one INSERT, the name ends with `_m` and the number of the row.
    """
    name: str = compiler.truncated_names.get(("bindparam", parameter.key), parameter.key)
    is_replaced = parameter.unique and name in (compiler.column_keys or ())
    is_renamed = is_replaced and not name.startswith(f"{parameter._orig_key}_")
    return name if parameter._is_crud or is_renamed else None


def is_table_column(element: object) -> bool:
    """Whether an element is a table's column, or stands for just one in an alias or subquery."""
    while isinstance(element, sqlalchemy.Column):
        if len(element._proxies) != 1:
            return not element._proxies
        element = element._proxies[0]
    return False


def next_result_position(compiler: SQLCompiler) -> int:
    """Return how many columns a compiler has added to the result."""
    return len(compiler._result_columns)


def next_result_column(compiler: SQLCompiler, keys: Iterable[object]) -> ColumnElement[Any] | None:
    """Return the expression that a compiler is adding to the result under these keys."""
    for key in keys:
        if isinstance(key, sqlalchemy.ColumnElement):
            return key
    # A column that is selected twice has only a name the second time.
    state = compiler.stack[-1].get("compile_state") if compiler.stack else None
    entries = getattr(state, "columns_plus_names", ())[len(compiler._result_columns) :]
    return entries[0].column if entries and entries[0].repeated else None


def are_of_one_row(first: ColumnElement[Any], second: ColumnElement[Any]) -> bool:
    """Whether two expressions both read the same table or alias, and no other."""
    sources = {*first._from_objects}
    return len(sources) == 1 and sources == {*second._from_objects}


def sort_keys_of(query: GenerativeSelect) -> Sequence[ColumnElement[Any]]:
    """Return the keys of a query's ORDER BY."""
    return query._order_by_clauses


def referred_to(compiler: SQLCompiler, key: Any) -> Any:
    """Return the expression for which a sort key stands, as a label or by its name."""
    if isinstance(key, _elements._label_reference):
        return key.element
    if isinstance(key, _elements._textual_label_reference) and compiler.stack:
        state = compiler.stack[-1].get("compile_state")
        return getattr(state, "_label_resolve_dict", [{}])[0].get(key.element, key)
    return key


def fetch_of(query: GenerativeSelect) -> tuple[Any, Any, dict[str, bool]]:
    """Return the count of a query's FETCH, its offset or None, and its options."""
    return query._fetch_clause, query._offset_clause, query._fetch_clause_options or {}


def has_ordinality(call: FunctionElement[Any]) -> bool:
    """Whether a function in FROM has WITH ORDINALITY."""
    return call._with_ordinality


def renames_columns(alias: TableValuedAlias) -> bool:
    """Whether a function in FROM has `render_derived()`."""
    return alias._render_derived


def compiled_statement(compiler: SQLCompiler) -> Any:
    """Return the innermost statement that a compiler is working on."""
    return compiler.stack[-1]["selectable"]


def target_of(statement: Insert | Update) -> Any:
    """Return the table of an INSERT or UPDATE; the ORM's bulk statements name a parent's apart."""
    notes = statement._annotations
    return notes.get("_emit_insert_table", notes.get("_emit_update_table", statement.table))


def rows_of(statement: Insert | Update) -> list[Any]:
    """Return the rows that `values()` or `ordered_values()` has given to an INSERT or UPDATE."""
    if statement._multi_values:
        rows = [row for group in statement._multi_values for row in group]
        keys = statement.table.c.keys()
        return [
            row if isinstance(row, dict) else dict(zip(keys, row, strict=False)) for row in rows
        ]
    if ordered := getattr(statement, "_ordered_values", None):
        return [dict(ordered)]
    return [statement._values] if statement._values else []


def data_of(values: Values) -> list[Sequence[Any]]:
    """Return the rows of a `values()` in FROM."""
    return [row for group in values._data for row in group]


def with_rows(statement: Insert | Update, rows: list[dict[Any, Any]]) -> Insert | Update:
    """Return a copy of an INSERT or UPDATE that has these rows."""
    if statement._multi_values:
        return changed(statement, _multi_values=(rows,))
    if getattr(statement, "_ordered_values", None):
        return changed(statement, _ordered_values=list(rows[0].items()))
    return changed(statement, _values=sqlalchemy.util.immutabledict(rows[0]))


def select_names(insert: Insert) -> tuple[list[str], bool]:
    """Return the keys of the columns that `from_select()` fills, and whether it adds defaults."""
    return list(insert._select_names or ()), insert.include_insert_from_select_defaults


def with_select(insert: Insert, names: list[str], query: GenerativeSelect) -> Insert:
    """Return a copy of an INSERT ... SELECT that fills these columns from this query."""
    return changed(insert, _select_names=names, select=query)


def is_upsert(insert: Insert) -> bool:
    """Whether an INSERT has ON CONFLICT."""
    return insert._post_values_clause is not None


# -- SQLAlchemy: connections and sessions


class _Await(Protocol):
    def __call__[T](self, awaitable: Awaitable[T], /) -> T: ...


#: Waits for an awaitable in code that SQLAlchemy runs in a greenlet.
await_: _Await = import_module("sqlalchemy.util").await_only
#: Whether the caller runs in such a greenlet.
in_greenlet: Callable[[], bool] = import_module("sqlalchemy.util.concurrency").in_greenlet
#: Runs a blocking function in such a greenlet.
greenlet_spawn: Callable[..., Awaitable[Any]] = import_module("sqlalchemy.util").greenlet_spawn


def execute_mutex(cursor: AsyncAdapt_dbapi_cursor) -> AbstractAsyncContextManager[None]:
    """Return the asyncio lock that an adapted cursor holds while it runs a statement."""
    return cursor._adapt_connection._execute_mutex


def set_connection_class(engine: Engine, cls: type[Connection]) -> None:
    """Have `engine.connect()` return instances of `cls`."""
    engine._connection_cls = cls


def on_return_to_pool(connection: Connection, reset: Callable[[Any], None]) -> None:
    """Call `reset` once, when the connection returns to its pool; a detached one never does."""
    pooled = connection.connection
    if pooled._connection_record is not None:
        on_entry_return(pooled._connection_record, reset)


def on_entry_return(entry: ConnectionPoolEntry, reset: Callable[[Any], None]) -> None:
    """Call `reset` once, when a pool's entry is checked in."""
    entry.finalize_callback.append(reset)  # type: ignore[attr-defined]


def autobegin(connection: Connection) -> None:
    """Begin SQLAlchemy's transaction if there is none, as the next statement would."""
    if connection.get_transaction() is None:
        connection._autobegin()


def is_in_with(connection: Connection) -> bool:
    """Whether a `with` statement is going to end the connection's transaction."""
    return connection._trans_context_manager is not None


def lifo_copy(pool: QueuePool) -> QueuePool:
    """Return a new queue pool like `pool`, which hands out the connection that was used last."""
    return type(pool)(
        pool._creator, pool_size=pool.size(), max_overflow=pool._max_overflow,
        timeout=pool.timeout(), use_lifo=True, _dispatch=pool.dispatch, dialect=pool._dialect,
    )  # fmt: skip


def sessions() -> Iterator[Session]:
    """Yield all sessions of the process."""
    for reference in import_module("sqlalchemy.orm.session")._sessions.valuerefs():
        if (session := reference()) is not None:
            yield session


def restore_execution_options(connection: Connection, options: Any) -> None:
    """Give a connection an earlier result of `get_execution_options`, without applying it."""
    connection._execution_options = options


def connections_of(transaction: SessionTransaction) -> dict[Any, tuple[Any, ...]]:
    """Return a session transaction's connections. Each entry ends with whether it closes that."""
    connections: dict[Any, tuple[Any, ...]] = transaction._connections
    return connections


def wrap_connection_for_bind(
    transaction: SessionTransaction, wrapper: Callable[..., Connection]
) -> None:
    """Have a session's transaction get its connections by `wrapper(original, bind, options)`."""
    original = transaction._connection_for_bind
    transaction._connection_for_bind = partial(wrapper, original)  # type: ignore[method-assign]


# -- Alembic


def executor_of(impl: DefaultImpl) -> Callable[..., Any]:
    """Return the method that runs a statement, or writes it to an offline script."""
    method: Callable[..., Any] = impl._exec
    return method


def copied_table(impl: DefaultImpl, table: Table, extra: Iterable[SchemaItem]) -> Table:
    """Return batch mode's copy of a table, with `extra` columns and constraints."""
    from alembic.operations.batch import ApplyBatchImpl

    batch = ApplyBatchImpl(impl, table, tuple(extra), {}, reflected=False)
    batch._transfer_elements_to_new_table()
    return cast("Table", batch.new_table)


def reverse_of(operation: MigrateOperation) -> MigrateOperation | None:
    """Return the operation that creates what `operation` drops, or None."""
    return getattr(operation, "_reverse", None)


@cache
def compile_renames_as_sqlite(dialect_name: str) -> None:
    """Have a dialect write the renaming of tables and columns as SQLite does."""
    from alembic.ddl import base, sqlite
    from sqlalchemy.ext.compiler import compiles

    compiles(base.RenameTable, dialect_name)(sqlite.visit_rename_table)
    if hasattr(sqlite, "visit_column_name"):
        compiles(base.ColumnName, dialect_name)(sqlite.visit_column_name)


def is_reading_command(options: dict[str, Any]) -> bool:
    """Whether a context's options are those of `current`, `check` or `revision`."""
    return bool(options.get("dont_mutate") or "revision_context" in options)


def has_destination(options: dict[str, Any]) -> bool:
    """Whether a context's options are those of `upgrade`, `downgrade` or `stamp`."""
    return "destination_rev" in options


def version_table(context: MigrationContext) -> Table:
    """Return the `Table` in which a migration context keeps its versions."""
    return context._version


def own_transaction(context: MigrationContext) -> Transaction | None:
    """Return the transaction that `context.begin_transaction()` is going to end, or None."""
    return context._transaction


def replace_own_transaction(context: MigrationContext, transaction: Transaction | None) -> None:
    """Have `context.begin_transaction()` end this transaction, if a revision has ended its own."""
    context._transaction = context._transaction and transaction


def is_in_external_transaction(context: MigrationContext) -> bool:
    """Whether a migration context leaves the end of the transaction to its caller."""
    return bool(context._in_external_transaction)


def set_in_external_transaction(context: MigrationContext) -> None:
    """Keep a migration context from beginning and ending transactions."""
    context._in_external_transaction = True


def hooks_of(context: MigrationContext) -> tuple[Plan | None, Callbacks]:
    """Return the function that plans a run's steps (or None), and the callbacks after each."""
    return context._migrations_fn, context.on_version_apply_callbacks


def set_hooks(context: MigrationContext, plan: Plan, callbacks: Callbacks) -> None:
    """Replace what `hooks_of` returns."""
    context._migrations_fn = plan
    context.on_version_apply_callbacks = callbacks


def after_env_py(environment: EnvironmentContext, callback: Callable[[], None]) -> None:
    """Call `callback` when env.py has ended, also by an error."""
    # `__exit__` calls this method, and has itself been looked up by now.
    original = environment._remove_proxy

    def remove_proxy(*args: Any, **kwargs: Any) -> None:
        original(*args, **kwargs)
        callback()

    environment._remove_proxy = remove_proxy  # type: ignore[method-assign]
