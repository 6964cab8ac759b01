"""Turns SQLAlchemy's columns, constraints and tables into parts of a definition."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from alembic.ddl.impl import DefaultImpl
from sqlalchemy.engine import Dialect
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.schema import CreateColumn, CreateIndex, CreateTable
from sqlalchemy.types import TypeEngine

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, Index, parse_column
from dqlite_dbapi.sql.names import replaced


def column(dialect: Dialect, item: sa.Column[Any]) -> Column:
    """Compile a column that belongs to a table."""
    return parse_column(str(CreateColumn(item).compile(dialect=dialect)))


def attributes(dialect: Dialect, kind: Any, *more: Any, **options: Any) -> Column:
    """Compile a column with the arguments of `sqlalchemy.Column`, for its type or a clause."""
    item = sa.Column("c", kind, *more, **options)
    sa.Table("t", sa.MetaData(), item)
    return column(dialect, item)


def constraint(dialect: Dialect, item: Any) -> Clause | None:
    """Compile a constraint. None if SQLite has no use for it, as for a key to another schema."""
    compiler: Any = dialect.ddl_compiler(dialect, None)  # type: ignore[arg-type]
    if item._create_rule is not None and not item._create_rule(compiler):
        return None
    try:
        text = compiler.process(item)
    except InvalidRequestError:
        if not item._type_bound:
            raise
        # The naming convention needs a name, and the Boolean or Enum has none.
        item.name = None
        text = compiler.process(item)
    return Clause(text, "\n\t") if text else None


def index(dialect: Dialect, item: sa.Index) -> Index:
    """Compile an index as SQLite stores it, without the name of its schema."""
    sql = str(CreateIndex(item).compile(dialect=dialect))
    tokens = single_tokens(sql)
    at = next(n for n, token in enumerate(tokens) if token.upper == "INDEX") + 1
    if tokens[at + 1].text == ".":
        sql = replaced(sql, [(tokens[at].start, tokens[at + 1].end, "")])
    return Index(str(item.name), sql)


def table(
    impl: DefaultImpl, item: sa.Table, more: Sequence[Any] = ()
) -> tuple[Definition, list[Index]]:
    """Compile a table, with `more` columns and constraints; also the indexes among those."""
    # Not at the top: Alembic loads this package while it is imported itself.
    from alembic.operations.batch import ApplyBatchImpl

    # Alembic's copy has stand-ins for the tables that foreign keys refer to.
    batch = ApplyBatchImpl(impl, item, tuple(more), {}, reflected=False)
    batch._transfer_elements_to_new_table()
    copy: Any = batch.new_table
    definition = Definition.parse(item.name, str(CreateTable(copy).compile(dialect=impl.dialect)))
    copy.name = item.name
    return definition, [index(impl.dialect, each) for each in copy.indexes]


def reflected_type(dialect: Any, declared: str) -> TypeEngine[Any]:
    """Return the type that SQLAlchemy reflects for a declared one, without its arguments."""
    found: TypeEngine[Any] = dialect._resolve_type_affinity(
        declared.partition("(")[0].strip().upper()
    )
    return found
