"""The SQL of an index's keys and of its condition, in the words that CREATE INDEX has for them."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from sqlalchemy import Column, ColumnClause, text
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.sql.visitors import iterate

from dqlite_dbapi.sql.index_parts import IndexParts

from ...common.meaning import meaning_of
from ..inference.elements import Element, origins_of, typed_text

if TYPE_CHECKING:
    from sqlalchemy import Index
    from sqlalchemy.engine import Dialect

    from ..inference.scope import Scope

#: The options that hold the condition of a partial index. The first one that is given counts.
CONDITIONS = ("dqlite_where", "sqlite_where")
#: In typed SQL: an item of JSON, or a text for a Boolean, a UUID or a time, as none is stored.
_READ_OTHERWISE = re.compile(
    r"->|#>|'(t|true|f|false|[\da-f]{8}-[\da-f-]{27}|\d{4}-\d\d-\d\dT[^']*)'", re.IGNORECASE
)
_known: WeakKeyDictionary[Index, dict[type[Dialect], list[str]]] = WeakKeyDictionary()


def sql_in_index(dialect: Dialect, element: Element, *, as_on_file: bool = False) -> str:
    """Compile a key or a condition; with `as_on_file`, as SQLAlchemy does for a SQLite file."""
    compiler: Any = (SQLiteCompiler if as_on_file else dialect.statement_compiler)(dialect, None)
    compiler.place = {"in_index": True}
    element = text(element) if isinstance(element, str) else element
    return str(compiler.process(element, include_table=False, literal_binds=True))


def condition_of(dialect: Dialect, index: Index) -> Element:
    """Return the condition of a partial index, or None."""
    options = dict(index.dialect_kwargs)
    own = next((options[name] for name in CONDITIONS if name in options), None)
    return borrowed_condition(dialect, index) if own is None else own


def borrowed_condition(dialect: Dialect, index: Any) -> Element:
    """Return the `postgresql_where` on which the rule of a unique index depends, or None."""
    options = dict(index.dialect_kwargs)
    condition = options.get("postgresql_where")
    has_own = any(options.get(name) is not None for name in CONDITIONS)
    if condition is None or has_own or not meaning_of(dialect).translates_ddl:
        return None
    is_needed = getattr(index, "unique", False) and not only_skips_nulls(dialect, index, condition)
    return condition if is_needed and not _needs_postgresql(condition) else None


def _needs_postgresql(condition: Element) -> bool:
    parts = [condition] if isinstance(condition, str) else map(typed_text, iterate(condition))
    return any(map(_READ_OTHERWISE.search, parts))


def only_skips_nulls(dialect: Dialect, index: Index, condition: Element) -> bool:
    """Whether an index leaves out only rows with a NULL in it, which never conflict anyway."""
    plain = [each.name.lower() for each in index.expressions if isinstance(each, Column)]
    words = re.sub(r'[][()"]', " ", sql_in_index(dialect, condition)).lower().split()
    return {f"{name} is not null" for name in plain}.issuperset(" ".join(words).split(" and "))


def is_in_condition(value: Element, sign: str) -> bool:
    """Whether a partial index compares a column by this sign."""
    return any(
        re.search(rf'\b{re.escape(column.name)}[")\s]*{sign}(?!=)', str(condition), re.IGNORECASE)
        for column in origins_of(value)
        if isinstance(column, Column)
        for index in getattr(column.table, "indexes", ())
        if (condition := _declared_condition(index)) is not None
    )


def _declared_condition(index: Index) -> Element:
    options = dict(index.dialect_kwargs)
    names = (*CONDITIONS, "postgresql_where") if index.unique else CONDITIONS
    return next((options[name] for name in names if options.get(name) is not None), None)


def expressions_of(dialect: Dialect, table: object) -> list[str]:
    """Return the SQL of all that a table's declared indexes have beside plain columns."""
    found = []
    for index in list(getattr(table, "indexes", ())):
        known = _known.setdefault(index, {})
        if type(dialect) not in known:
            keys = [each for each in index.expressions if not isinstance(each, Column)]
            try:
                parts = [each for each in (*keys, condition_of(dialect, index)) if each is not None]
                texts = [sql_in_index(dialect, each) for each in parts]
            except Exception:  # an index for another database must not fail a query
                texts = []
            known[type(dialect)] = texts
        found += known[type(dialect)]
    return found


def flag_test(scope: Scope, flag: Element) -> str | None:
    """Compile the test of a Boolean column that is the whole condition of a partial index.

    That index has `WHERE flag`, which SQLite does not conclude from a query's `flag = 1`.
    """
    column = origins_of(flag)[0] if isinstance(flag, ColumnClause) else None
    if not isinstance(column, Column) or scope.is_in_schema:
        return None
    known = expressions_of(scope.compiler.dialect, column.table)
    if scope.compiler.preparer.quote(column.name) not in known:
        return None
    sql = scope.sql(flag)
    return f"({sql} = 1 AND {sql})"


def parts_of(dialect: Dialect, index: Index, condition: Element) -> IndexParts:
    """Compile the keys of an index, and a condition or None."""
    listed = ", ".join(sql_in_index(dialect, each) for each in index.expressions)
    keys = IndexParts.parse(f"({listed}\n)").keys if listed else []  # a `text()` may have several
    return IndexParts(keys, None if condition is None else sql_in_index(dialect, condition))
