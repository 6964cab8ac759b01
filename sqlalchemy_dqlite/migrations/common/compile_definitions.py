"""Turns SQLAlchemy's columns, constraints and tables into parts of a definition."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from alembic.ddl.base import AddColumn
from alembic.ddl.impl import DefaultImpl
from alembic.util import CommandError
from sqlalchemy.engine import Dialect
from sqlalchemy.exc import CompileError, InvalidRequestError, NoReferenceError
from sqlalchemy.schema import CreateColumn, CreateIndex, CreateTable
from sqlalchemy.types import TypeEngine

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, Index, parse_column
from dqlite_dbapi.sql.identifiers import replaced

from ...common import internals
from ...compiler.schema.defaults import problem_of_constant
from ...compiler.schema.ignored_options import check_server_default

if TYPE_CHECKING:
    from sqlalchemy.schema import SchemaItem


def compile_column(dialect: Dialect, item: sa.Column[Any]) -> Column:
    """Compile a column that belongs to a table."""
    return parse_column(str(CreateColumn(item).compile(dialect=dialect)))


def compile_added_column(dialect: Dialect, item: sa.Column[Any]) -> Column:
    """Compile a column as Alembic's ADD COLUMN does, which `@compiles(AddColumn)` may change."""
    check_server_default(dialect, item)
    sql = str(AddColumn(item.table.name, item).compile(dialect=dialect))
    tokens = single_tokens(sql)
    words = [token.upper for token in tokens]
    if (
        words[:2] != ["ALTER", "TABLE"]
        or "ADD" not in words
        or ";" in (t.text for t in tokens[:-1])
    ):
        raise CommandError(
            f"cannot add {item.table.name}.{item.name}: @compiles(AddColumn) must return one"
            f" ALTER TABLE ... ADD COLUMN, not {sql!r}. Run other statements with op.execute()"
        )

    at = words.index("ADD") + 1
    if words[at] == "COLUMN":
        at += 1
    return parse_column(sql[tokens[at].start :].rstrip("; \n"))


def default_of(
    dialect: Dialect, value: object, stored: Column, kinds: Sequence[Any]
) -> list[Clause]:
    """Compile a server default, for the first of `kinds` that SQLite has, or the stored type."""
    for kind in (*kinds, reflected_type(dialect, stored.type)):
        try:
            declared = stub_column(dialect, kind).type
        except CompileError:
            continue
        clauses = stub_column(dialect, kind, server_default=value).find("DEFAULT")
        if not clauses:
            return clauses

        # The table, and so autogenerate, has one name for several types. The default tells which.
        sql = clauses[0].text_from(1)
        others: list[TypeEngine[Any]] = []
        if isinstance(kind, sa.DATETIME) and problem_of_constant(sql, kind, dialect):
            others = [sa.DateTime(timezone=True)]
            if any(map(str.isalpha, sql)):  # without a unit, it may be a mistaken time
                others.append(sa.Interval())
        elif declared.startswith("CHAR") and stored.type.upper() == "CHAR(32)" and "-" in sql:
            others = [sa.Uuid()]
        for other in others:
            found = stub_column(dialect, other, server_default=value).find("DEFAULT")
            if not problem_of_constant(found[0].text_from(1), other, dialect):
                return found
        return clauses
    return stub_column(dialect, sa.Integer, server_default=value).find("DEFAULT")


def stub_column(
    dialect: Dialect,
    kind: TypeEngine[Any] | type[TypeEngine[Any]] | None,
    *extra: SchemaItem,
    **options: Any,
) -> Column:
    """Compile a column with the arguments of `sqlalchemy.Column`, for its type or a clause."""
    item = sa.Column("c", kind, *extra, **options)
    sa.Table("t", sa.MetaData(), item)
    return compile_column(dialect, item)


def compile_constraint(dialect: Dialect, item: sa.Constraint) -> Clause | None:
    """Compile a constraint. Return None if SQLite cannot use it, like a key to another schema."""
    compiler = dialect.ddl_compiler(dialect, None)  # type: ignore[arg-type]
    if not internals.is_created(item, compiler):
        return None
    try:
        text = compiler.process(item)
    except InvalidRequestError:
        if not internals.is_type_bound(item):
            raise
        # The naming convention needs a name, and the Boolean or Enum has none.
        item.name = None
        text = compiler.process(item)
    return Clause(text, "\n\t") if text else None


def compile_index(dialect: Dialect, item: sa.Index) -> Index:
    """Compile an index as SQLite stores it, without the name of its schema."""
    sql = str(CreateIndex(item).compile(dialect=dialect))
    tokens = single_tokens(sql)
    at = next(n for n, token in enumerate(tokens) if token.upper == "INDEX") + 1
    if tokens[at + 1].text == ".":
        sql = replaced(sql, [(tokens[at].start, tokens[at + 1].end, "")])
    return Index(str(item.name), sql)


def compile_table(
    impl: DefaultImpl, item: sa.Table, extra: Sequence[SchemaItem] = ()
) -> tuple[Definition, list[Index]]:
    """Compile a table with `extra` columns and constraints, and the indexes among those."""
    # Alembic's copy has stubs for the parents of the table's keys, but not for those in `extra`.
    copy = internals.copied_table(impl, item, extra)
    for key in copy.foreign_keys:
        try:
            _ = key.column
        except NoReferenceError:
            *schema, parent, name = key.target_fullname.split(".")
            stub = sa.Table(parent, copy.metadata, schema=".".join(schema) or None)
            stub.append_column(sa.Column(name, sa.Integer))

    definition = Definition.parse(item.name, str(CreateTable(copy).compile(dialect=impl.dialect)))
    copy.name = item.name
    return definition, [compile_index(impl.dialect, each) for each in copy.indexes]


def reflected_type(dialect: Dialect, declared: str) -> TypeEngine[Any]:
    """Return the type that SQLAlchemy reflects for a declared one, without its arguments."""
    return internals.resolve_type(dialect, declared.partition("(")[0].strip().upper())
