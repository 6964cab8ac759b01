"""Finds the values and defaults that do not fit a column's new type."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Column
from dqlite_dbapi.sql.identifiers import literal

from ...compiler.schema.defaults import may_have_been_now
from ..common.catalog import is_refusal
from . import sql
from .rules import ColumnType, Kind, rule

#: Returns the rows of a query.
Rows = Callable[[str], list[Any]]
#: When a value `v` is in a form that queries find; `{}` is its conversion. Times have spellings.
_IS_STORED_FORM = {
    Kind.BOOLEAN: "v IN (0, 1, '0', '1')",
    Kind.BINARY: "{} = v",
    Kind.DATE: "{} = v",
    Kind.UUID: "{} = v",
    Kind.TEXT: "typeof(v) != 'blob'",
    Kind.TIME: "instr({}, v) = 1 AND length(v) IN (8, 12, 15)",
    Kind.DATETIME: "instr({}, v) = 1 AND length(v) IN (10, 19, 23, 26)",
}


class NewType(NamedTuple):
    """The type that a column has got."""

    declared: TypeEngine[Any]
    stored: ColumnType
    former: Kind


def of_values(rows: Rows, table: str, column: Column, new: NewType) -> Iterator[str]:
    """Find a value that an `Enum` does not list, or that is no pickle. `table` is SQL."""
    impl = new.stored.impl
    # For PostgreSQL, a revision may give only the name of an Enum.
    if isinstance(impl, sa.Enum) and impl.enums:
        condition = f"v COLLATE BINARY NOT IN ({', '.join(map(literal, impl.enums))})"
        problem = "has values that its Enum cannot read, such as {}; update them"
    elif isinstance(new.declared, sa.PickleType) and new.declared.pickler is pickle:
        condition = "substr(v, -1) != x'2e'"  # each pickle ends with a dot
        problem = "has values that its PickleType cannot read, such as {}; update them"
    else:
        return

    values = f"SELECT {quoted(column.name)} AS v FROM {table}"
    for (bad,) in rows(f"SELECT {sql.EXCERPT} FROM ({values}) WHERE {condition} LIMIT 1"):
        yield problem.format(sql.excerpt(bad))


def of_default(rows: Rows, column: Column, new: NewType) -> Iterator[str]:
    """Find a default whose value the type cannot read, or a search would not find."""
    for condition, problem in default_checks(column, new):
        try:
            if rows(f"SELECT 1 WHERE {condition}"):
                yield problem
        except (Error, sa.exc.DBAPIError) as error:  # an unknown function has had its warning
            if not is_refusal(getattr(error, "orig", error)):
                raise


def default_checks(column: Column, new: NewType) -> Iterator[tuple[str, str]]:
    """Yield the SQL that is true if the default does not fit the new type, and how to say that."""
    after = new.stored
    for clause in column.find("DEFAULT"):
        default = clause.text_from(1)
        if (new.former, after.kind) == (Kind.DATE, Kind.DATETIME) and may_have_been_now(default):
            problem = (
                "has the default CURRENT_DATE, which may stand for now(); give it the"
                " server_default sa.func.now(), or sa.func.current_date() for midnight"
            )
            yield "1", problem
            continue

        tokens = [each for each in single_tokens(default) if each.text not in ("(", ")", "+", "-")]
        if new.former is not after.kind and after.kind is not Kind.OTHER:
            fits = _IS_STORED_FORM.get(after.kind, "{} IS NOT NULL")
        elif len(tokens) == 1 and tokens[0].kind in ("string", "number"):
            fits = "{} = v" if after.kind is Kind.DATE else "{} IS NOT NULL"
        else:
            continue
        # OFFSET keeps SQLite from computing a random value again for each use.
        value = f"(SELECT {default} AS v LIMIT 1 OFFSET 0)"
        problem = (
            f"has the default {default}, which is not a valid {after.declared}; give it another"
            " server_default"
        )
        test = f"v IS NULL OR {fits.format(rule(None, after))}"
        yield f"(SELECT {test} FROM {value}) IS NOT TRUE", problem
