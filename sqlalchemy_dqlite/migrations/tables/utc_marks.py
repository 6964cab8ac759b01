"""Decides which columns have the mark for UTC after a change, and checks it in offline scripts."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from sqlalchemy import BindParameter
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import UNIFORM_MARK, UTC_MARK, Clause, Column, Definition
from dqlite_dbapi.sql.identifiers import literal
from dqlite_dbapi.sql.names import scan

from ...common.clock import DEFAULT_NOW
from ...common.meaning import meaning_of
from ...compiler.schema.defaults import is_sqlites_clock
from ...types.times import has_other_zone
from ..conversion import sql

if TYPE_CHECKING:
    from ...common.typing_aliases import DialectArg

_FAILURE = (
    " has times of an unknown zone, and this script needs UTC. Run the revision without --sql, or"
    " write the script with timezone=utc in the URL if the times are UTC, else timezone=naive"
)


def takes_marks(dialect: DialectArg, table: Definition) -> bool:
    """Whether further time columns of a table are marked.

    Beside a column without the mark they are not: Python cannot subtract naive from aware times.
    """
    if dialect.timezone is not None:
        return bool(dialect.timezone == "utc")
    return all(each.is_utc for each in table.columns if each.is_time and each.source is not None)


def retype(dialect: DialectArg, table: Definition, old: Column, new: Column, using: object) -> None:
    """Set the mark of a column that gets the type of `new`.

    Stored times become UTC only if the revision converts them, or if the URL says that they are.
    They become uniform only if it converts them.
    """
    is_converted = using is not None or not old.is_time or bool(old.find("AS"))
    is_naive = dialect.timezone == "naive" and meaning_of(dialect).translates_ddl
    if new.is_utc:
        is_known = dialect.timezone == "utc" or using is not None or old.is_utc
        if is_known or (not old.is_time and takes_marks(dialect, table)):
            _mark(old, is_uniform=new.is_uniform and is_converted)
    elif old.is_time and new.is_time and (using is not None or old.is_utc):  # `timezone=naive`
        _mark(old, is_uniform=is_naive and is_converted)
    elif old.is_utc and not new.is_time:
        old.gap = " "


def _mark(column: Column, *, is_uniform: bool) -> None:
    column.gap = UNIFORM_MARK if is_uniform or column.is_uniform else UTC_MARK
    defaults = (each.text_from(1) for each in column.find("DEFAULT"))
    if is_uniform and any(map(is_sqlites_clock, defaults)):
        column.put("DEFAULT", [Clause(f"DEFAULT {DEFAULT_NOW}")])


def copy_mark(old: Column, new: Column) -> None:
    """Give a column of `copy_from` the mark of the stored one, and the clock that goes with it."""
    new.gap = old.gap
    was_short = any(is_sqlites_clock(each.text_from(1)) for each in old.find("DEFAULT"))
    if was_short and any(each.text_from(1) == DEFAULT_NOW for each in new.find("DEFAULT")):
        new.put("DEFAULT", old.find("DEFAULT"))


def settle_new_columns(dialect: DialectArg, table: Definition) -> None:
    """Take the mark from the added columns, if their neighbours lack it."""
    if not takes_marks(dialect, table):
        for column in table.columns:
            if column.source is None and column.is_utc:
                column.gap = " "


def respelled(old: Definition, new: Definition) -> dict[str, str]:
    """Return the values for the uniform columns of a script's rebuild, by their names.

    A script cannot know whether the stored columns are uniform already.
    """
    rule = f"coalesce({sql.DATETIME_IN_UTC}, v)"
    return {
        column.name: sql.let(rule, v=f"+{quoted(old.name)}.{quoted(source.name)}")
        for column in new.columns
        if column.is_uniform
        and not column.find("AS")
        and (source := old.column(column.source or ""))
    }


def guard(table: str, columns: Collection[str] | None = None) -> str:
    """Return a statement for a script that fails if time columns of a table lack the mark."""
    listed = "" if columns is None else f" AND c.name IN ({', '.join(map(literal, columns))})"
    return (
        f"SELECT json_extract('0', t.name || '.' || c.name || {literal(_FAILURE)})\n"
        "FROM sqlite_master AS t, pragma_table_xinfo(t.name) AS c\n"
        f"WHERE t.type = 'table' AND t.name = {literal(table)} COLLATE NOCASE{listed}\n"
        "AND (c.type LIKE 'datetime%' OR c.type LIKE 'timestamp%')\n"
        "AND replace(t.sql, '\"', '') NOT GLOB '*[^A-Za-z0-9_]'"
        " || replace(c.name, '\"', '') || ' /[*] UTC [*]/*'"
    )


def guards_of_values(dialect: DialectArg, statement: Any) -> Iterator[str]:
    """Yield the guards that a script needs because it converts a statement's times to UTC."""
    if dialect.timezone is not None:
        return
    compiled = statement.compile(dialect=dialect)
    # `bulk_insert` and `inline_literal` make parameters that are always written as literals.
    binds = (each for each in visitors.iterate(statement) if isinstance(each, BindParameter))
    given = (*compiled.params.values(), *(each.value for each in binds))
    lists = (each if isinstance(each, list | tuple) else [each] for each in given)
    if any(has_other_zone(value) for each in lists for value in each):
        yield from map(guard, sorted(scan(compiled.string).tables))
