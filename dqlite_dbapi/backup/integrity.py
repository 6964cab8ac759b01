"""Runs SQLite's integrity check on a copy, even if only members can compute its expressions.

Python's SQLite may lack a function or a collation of the members, or have an older version of it
that gives other results. It then fails, or reports an intact index as damaged. So a copy is damaged
only if the check also fails without such expressions. That still covers every page and every row.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from itertools import islice, pairwise
from typing import TYPE_CHECKING

from dqlite_dbapi.backup import schema_stubs
from dqlite_dbapi.backup.schema_stubs import BUILT_IN_COLLATIONS, Definition, Parser
from dqlite_dbapi.errors import DataError
from dqlite_dbapi.sql.tokenizer import quoted, single_tokens
from dqlite_dbapi.sql.virtual_tables import is_virtual
from dqlite_dbapi.util.escaping import get_logger

if TYPE_CHECKING:
    import sqlite3

_log = get_logger("dqlite_dbapi.snapshot")
_MAX_SHOWN = 10  #: problems that are shown
_ALL = 2**31 - 1
_VIRTUAL = 2  #: how PRAGMA table_xinfo marks a virtual column
_EXPRESSION = -2  #: how PRAGMA index_xinfo marks an expression
#: A problem with the content of an index, or with the order of a table's primary key.
_KEY_PROBLEM = re.compile(r"(?:row|wrong|non-unique).*? (?:index|order for) (.*)", re.DOTALL)
_NO_CALL = ("", "AND", "OR", "NOT", "IN", "IS", "BETWEEN", "WHEN", "THEN", "ELSE", "WHERE")
#: Operators that are functions, or that write numbers as text, which differs between versions.
_OPERATORS = ("LIKE", "GLOB", "REGEXP", "MATCH", "COLLATE")


def check_integrity(database: sqlite3.Connection) -> None:
    """Run SQLite's integrity check. Raises `DataError` with the first problems that it finds.

    The log names what could not be checked. The connection is unusable afterwards; it must be
    allowed to write (see `schema_stubs.install`).
    """
    import sqlite3

    try:
        (first,) = database.execute("PRAGMA integrity_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        first = str(error)
    if first == "ok":
        return

    # Check again, without the expressions that this SQLite may compute differently.
    unchecked: dict[str, None] = {}
    with closing(Parser()) as parser:
        groups = schema_stubs.with_indexes(schema_stubs.definitions(database))
        schema = [each for group in groups for each in _checkable(parser, *group, unchecked)]
    schema_stubs.install(database, schema)
    schema_stubs.add_collations(database)
    database.create_function(schema_stubs.STUB_NAME, 0, schema_stubs.no_op, deterministic=True)

    keys = unchecked.keys() & {each.name for each in schema if each.kind == "index"}
    keys.update(_unknown_keys(database, schema, unchecked))
    with closing(database.execute(f"PRAGMA integrity_check({_ALL})")) as rows:
        problems = list(islice((text for (text,) in rows if _is_damage(text, keys)), _MAX_SHOWN))
    if problems:
        raise DataError(f"the copy is damaged: {'; '.join(problems)}")

    names = ", ".join({**unchecked, **dict.fromkeys(sorted(keys))})
    if names:
        _log.warning(
            "all pages of the copy are intact, but Python's SQLite %s cannot check the expressions"
            " or collations of %s (%s); members can, with PRAGMA integrity_check",
            sqlite3.sqlite_version,
            names,
            first,
        )


def _is_damage(text: str, unchecked_keys: set[str]) -> bool:
    match = _KEY_PROBLEM.fullmatch(text)
    return text != "ok" and not (match and match[1] in unchecked_keys)


def _checkable(
    parser: Parser, owner: Definition, indexes: list[Definition], unchecked: dict[str, None]
) -> Iterator[Definition]:
    """Yield a table and its indexes in a form that any SQLite can check; note what is omitted."""
    if owner.kind == "view":
        return
    sql = parser.readable(owner)
    if sql is not None and is_virtual(sql):  # its shadow tables are checked
        unchecked[owner.name] = None
        return

    is_known = sql is not None
    if sql is None:  # only its pages can be checked
        has_key = schema_stubs.is_without_rowid(single_tokens(owner.sql or ""))
        columns = "(x PRIMARY KEY) WITHOUT ROWID" if has_key else "(x)"
        sql = f"CREATE TABLE {quoted(owner.name)} {columns}"

    computed = [each for each in schema_stubs.expressions(sql) if each.keyword != "DEFAULT"]
    is_portable = is_known and all(_is_portable(sql[each.start : each.end]) for each in computed)
    if not is_portable or (computed and _has_custom_collation(sql)):
        unchecked[owner.name] = None
        sql = schema_stubs.with_stubs(
            schema_stubs.without_strict(sql), lambda e: e.keyword != "DEFAULT"
        )
    yield owner._replace(sql=sql)

    for each in indexes:
        text = ""
        if each.sql:
            start = next(token.end for token in single_tokens(each.sql) if token.text == "(")
            text = each.sql[start:]
        if is_known and (not text or (_is_portable(text) and parser.accepts(sql, each.sql or ""))):
            yield each
        else:  # an index that should be empty has its pages checked, and one known problem
            unchecked[each.name] = None
            target = f"{quoted(each.name)} ON {quoted(owner.name)}"
            yield each._replace(sql=f"CREATE INDEX {target} (0) WHERE 0")


def _is_portable(expression: str) -> bool:
    """Whether an expression has the same value in every SQLite: it calls no function."""
    for token, following in pairwise(single_tokens(f"{expression}\n;")):
        is_call = following.text == "(" and (token.kind == "quoted" or token.upper not in _NO_CALL)
        is_built_in = token.upper == "COLLATE" and following.name.upper() in BUILT_IN_COLLATIONS
        is_operator = token.upper in _OPERATORS or token.text + following.text in ("->", "||")
        if (is_call or is_operator) and not is_built_in:
            return False
    return True


def _has_custom_collation(sql: str) -> bool:
    pairs = pairwise(single_tokens(sql))
    return any(a.upper == "COLLATE" and b.name.upper() not in BUILT_IN_COLLATIONS for a, b in pairs)


def _unknown_keys(
    database: sqlite3.Connection, schema: list[Definition], unchecked: dict[str, None]
) -> Iterator[str]:
    """Yield the indexes and tables whose keys need a collation or a value that was left out."""
    for table in (each for each in schema if each.kind == "table"):
        columns = database.execute(f"PRAGMA table_xinfo({quoted(table.name)})").fetchall()
        is_changed = table.name in unchecked
        computed = {row[0] for row in columns if is_changed and row[6] == _VIRTUAL}
        has_custom = _has_custom_collation(table.sql or "")

        indexes = database.execute(f"PRAGMA index_list({quoted(table.name)})").fetchall()
        for _, name, _, origin, is_partial in indexes:
            key = database.execute(f"PRAGMA index_xinfo({quoted(name)})").fetchall()
            has_expression = is_partial or any(row[1] == _EXPRESSION for row in key)
            if (has_expression and (computed or has_custom)) or any(
                row[1] in computed or row[4].upper() not in BUILT_IN_COLLATIONS for row in key
            ):
                yield name
                if origin == "pk":
                    yield table.name

        if is_changed and len(columns) == 1:  # the stub for a table that is not understood
            yield table.name
