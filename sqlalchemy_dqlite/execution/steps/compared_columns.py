"""Finds the columns with which a statement compares its parameters."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import lru_cache
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from sqlalchemy import BinaryExpression, BindParameter, ColumnClause, TableClause
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.identifiers import fold

from ...types.colspecs import is_time

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

    from .stored_tables import Place

_SIGNS = {"<", ">", "=", "!", "BETWEEN"}
_MIRROR = str.maketrans("<>", "><")


@lru_cache(maxsize=128)
def comparisons_in(sql: str) -> dict[int | str, tuple[str, str]]:
    """Return the name and the sign before each parameter, as `at` and `<` in `at < ?`.

    The key is the parameter's name or position. `? > at` counts as `at < ?`.
    """
    tokens, found = single_tokens(sql), {}
    parameters = [at for at, token in enumerate(tokens) if token.kind == "parameter"]
    for position, at in enumerate(parameters):
        for side in (tokens[at + 1 : at + 4], tokens[max(at - 3, 0) : at][::-1]):
            signs = [*takewhile(lambda token: (token.upper or token.text) in _SIGNS, side)]
            if signs and len(signs) < len(side):
                sign = "".join(token.text.upper() for token in sorted(signs, key=lambda t: t.start))
                is_mirrored = signs[0].start > tokens[at].start
                sign = sign.translate(_MIRROR) if is_mirrored else sign
                found[tokens[at].text[1:] or position] = side[len(signs)].name, sign
    return found


def compared_columns(
    statement: Any, keys: Collection[str], dialect: Dialect
) -> frozenset[Place] | None:
    """Return the time columns that these parameters meet; None unless each one meets some."""
    met: dict[str, set[Place]] = {}
    for part in visitors.iterate(statement):  # from the outside in, so the nearest columns stay
        if isinstance(part, BinaryExpression) and (places := {*time_columns_in(part, dialect)}):
            binds = (each for each in visitors.iterate(part) if isinstance(each, BindParameter))
            met |= {each.key: places for each in binds if each.key in keys}
    return frozenset().union(*met.values()) if len(met) == len(keys) else None


def time_columns_in(element: Any, dialect: Dialect) -> Iterator[Place]:
    """Yield the tables' `DateTime` columns in an expression, also those behind subqueries."""
    for part in visitors.iterate(element):
        for base in part.base_columns if isinstance(part, ColumnClause) else ():
            if not isinstance(base, ColumnClause):
                yield from time_columns_in(base, dialect)
            elif isinstance(base.table, TableClause) and is_time(base.type, dialect):
                yield fold(base.table.name), fold(base.name)
