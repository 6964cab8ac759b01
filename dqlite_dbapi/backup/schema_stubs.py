"""Lets Python's SQLite read a database whose definitions it does not understand.

Members have a newer SQLite than most Pythons, and may have functions and collations of their own.
SQLite refuses a whole file for one definition that it cannot parse, although the rows are stored as
in every version. So the connection gets a stub for each such definition: the same columns,
without the expressions that it cannot parse. Only the connection has them; the file keeps its text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.tokenizer import Token, quoted, single_tokens
from dqlite_dbapi.sql.virtual_tables import is_virtual

if TYPE_CHECKING:
    import sqlite3

#: The function that stubs call in place of an expression. SQLite's error shows the name.
STUB_NAME = "this needs a newer SQLite than Python has"
BUILT_IN_COLLATIONS = ("BINARY", "NOCASE", "RTRIM")
_CALL = f"{quoted(STUB_NAME)}()"
_NO_SUCH = re.compile(r"no such (function|collation sequence): (.*)", re.DOTALL)
_SEPARATED = re.compile(r"0[xX][0-9a-fA-F_]+")
_HAS_STRICT = (3, 37)
_HAS_RESET = (3, 35)


class Definition(NamedTuple):
    """A row of `sqlite_master`. `sql` is None for an index that a constraint has made."""

    kind: str
    name: str
    table: str
    sql: str | None


class Expression(NamedTuple):
    """The span in parentheses after `keyword` (CHECK, DEFAULT or AS) in a CREATE TABLE."""

    keyword: str
    start: int
    end: int


def understands(database: sqlite3.Connection) -> bool:
    """Whether SQLite can parse all definitions. Other errors of SQLite are raised."""
    import sqlite3

    try:
        database.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()
    except sqlite3.DatabaseError as error:
        if not str(error).startswith("malformed database schema"):
            raise
        return False
    return True


def can_read(database: sqlite3.Connection, table: str) -> bool:
    """Whether SQLite has what a virtual table needs: its module, options, tokenizer and format."""
    import sqlite3

    try:
        database.execute(f"SELECT * FROM {quoted(table)} LIMIT 1").fetchall()  # noqa: S608 - quoted
    except sqlite3.OperationalError:
        return False
    return True


def skip_unknown(database: sqlite3.Connection) -> None:
    """Let a connection ignore the definitions that it cannot parse.

    It must not change rows then, since it may not know all indexes and triggers.
    """
    if not understands(database):
        database.execute("PRAGMA writable_schema = ON")


def definitions(database: sqlite3.Connection) -> list[Definition]:
    """Call `skip_unknown`, and return the stored definitions in order."""
    skip_unknown(database)
    rows = database.execute("SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY rowid")
    return [Definition(*row) for row in rows]


def make_readable(database: sqlite3.Connection) -> None:
    """Give a connection the stubs that it needs; see `install`.

    A view or a generated column that this SQLite cannot compute raises an error when it is read.
    """
    if not understands(database):
        install(database, for_reading(definitions(database)))


def for_reading(schema: Iterable[Definition]) -> list[Definition]:
    """Return definitions that this SQLite can parse, with all tables and views of `schema`."""
    result = []
    with closing(Parser()) as parser:
        for owner, indexes in with_indexes(schema):
            sql = parser.readable(owner)
            if sql is None:
                result.append(as_view(owner, f"SELECT {_CALL}"))
                continue
            result.append(owner._replace(sql=sql))
            result += [each for each in indexes if not each.sql or parser.accepts(sql, each.sql)]
    return result


def with_indexes(schema: Iterable[Definition]) -> Iterator[tuple[Definition, list[Definition]]]:
    """Yield each table and view with its indexes. Triggers are left out: reading needs none."""
    indexes: dict[str, list[Definition]] = {}
    owners = []
    for each in schema:
        if each.kind == "index":
            indexes.setdefault(fold(each.table), []).append(each)
        elif each.kind != "trigger":
            owners.append(each)
    return ((each, indexes.get(fold(each.name), [])) for each in owners)


def as_view(definition: Definition, select: str) -> Definition:
    """Return a view that replaces a table or a view."""
    return definition._replace(
        kind="view", sql=f"CREATE VIEW {quoted(definition.name)} AS {select}"
    )


def install(database: sqlite3.Connection, schema: Iterable[Definition]) -> None:
    """Let a connection work with these definitions in place of the stored ones.

    They are written in a transaction that is rolled back after SQLite has parsed them. So the
    connection must be allowed to write, but its file stays as it is.
    """
    import sqlite3

    database.execute("PRAGMA writable_schema = ON")
    pages = dict(database.execute("SELECT name, rootpage FROM sqlite_master WHERE rootpage"))
    rows = [(*each, 0 if each.kind == "view" else pages.get(each.name, 0)) for each in schema]

    database.execute("PRAGMA cache_spill = OFF")
    database.execute("BEGIN")
    try:
        database.execute("DELETE FROM sqlite_master WHERE 1")
        database.executemany(
            "INSERT INTO sqlite_master (type, name, tbl_name, sql, rootpage) VALUES (?,?,?,?,?)",
            rows,
        )

        database.execute("PRAGMA writable_schema = RESET")
        if sqlite3.sqlite_version_info < _HAS_RESET:  # these forget the schema when ATTACH fails
            with suppress(sqlite3.OperationalError):
                database.execute("ATTACH '/' AS no_database")
        database.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()
    finally:
        database.rollback()


def add_collations(database: sqlite3.Connection) -> None:
    """Register a stub for each collation that an index uses and the connection lacks.

    SQLite requires them even for a full scan of a table, although it compares no text
    then. Other queries would get wrong results.
    """
    import sqlite3

    with closing(database.cursor()) as cursor:
        cursor.row_factory = None
        names = cursor.execute(
            "SELECT DISTINCT coll FROM sqlite_master AS owner,"
            " pragma_index_list(owner.name) AS list, pragma_index_xinfo(list.name)"
            " WHERE owner.type = 'table' AND owner.rootpage"
        ).fetchall()
        for (name,) in names:
            try:
                cursor.execute(f"SELECT '' < '' COLLATE {quoted(name)}")
            except sqlite3.OperationalError:
                database.create_collation(name, _compare)


def _compare(left: str, right: str) -> int:
    return (left > right) - (left < right)


class Parser:
    """Tries definitions in an empty database. It accepts any name of a function or a collation."""

    def __init__(self) -> None:
        import sqlite3

        self._database = sqlite3.connect(":memory:", isolation_level=None)
        self._added: set[tuple[str, ...]] = set()

    def close(self) -> None:
        """Free the database."""
        self._database.close()

    def accepts(self, *statements: str) -> bool:
        """Whether this SQLite can run the statements, one after the other."""
        import sqlite3

        while True:
            self._database.execute("BEGIN")
            try:
                for each in statements:
                    self._database.execute(each)
            except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
                missing = _NO_SUCH.fullmatch(str(error))
            else:
                return True
            finally:
                self._database.rollback()

            if missing is None or missing.groups() in self._added:
                return False
            self._added.add(missing.groups())
            if missing[1] == "function":
                self._database.create_function(missing[2], -1, no_op, deterministic=True)
            else:
                self._database.create_collation(missing[2], _compare)

    def readable(self, definition: Definition) -> str | None:
        """Return a table or a view in a form that this SQLite can parse, or else None."""
        import sqlite3

        sql = definition.sql or ""
        if is_virtual(sql) or definition.name.startswith("sqlite_") or self.accepts(sql):
            return sql

        sql = _without_separators(sql)
        if definition.kind == "table":
            if sqlite3.sqlite_version_info < _HAS_STRICT:
                sql = without_strict(sql)
            original = sql

            def is_understood(one: Expression) -> bool:
                return self.accepts(with_stubs(original, lambda each: each != one))

            if not self.accepts(sql):
                sql = with_stubs(sql, lambda each: not is_understood(each))
        return sql if self.accepts(sql) else None


def no_op(*_values: Any) -> int:
    """Replace an SQL function whose result does not matter."""
    return 0


def expressions(sql: str) -> Iterator[Expression]:
    """Yield the expressions in the definition of a table."""
    outer = [token for token in single_tokens(sql) if token.depth == 1]
    for keyword, opening, closing_ in zip(outer, outer[1:], outer[2:], strict=False):
        if keyword.upper in ("CHECK", "DEFAULT", "AS") and opening.text == "(":
            yield Expression(keyword.upper, opening.end, closing_.start)


def with_stubs(sql: str, is_unwanted: Callable[[Expression], bool]) -> str:
    """Return the definition of a table with stubs for some of its expressions."""
    unwanted = filter(is_unwanted, expressions(sql))
    return _edited(
        sql, ((*each[1:], "1" if each.keyword == "CHECK" else _CALL) for each in unwanted)
    )


def without_strict(sql: str) -> str:
    """Return the definition of a table that stores the same values, without the option STRICT."""
    tokens = single_tokens(sql)
    end = next((each for each in tokens if each.text == ")" and not each.depth), None)
    if end is None or not any(each.upper == "STRICT" for each in tokens[tokens.index(end) :]):
        return sql

    inner = [each for each in tokens if each.depth == 1]
    # A column's type is its second token. Without STRICT, ANY converts values, and BLOB does not.
    types = [inner[1], *(b for a, b in zip(inner, inner[2:], strict=False) if a.text == ",")]
    edits = [(each.start, each.end, "BLOB") for each in types if each.name == "any"]
    options = " WITHOUT ROWID" if is_without_rowid(tokens) else ""
    return _edited(sql, [*edits, (end.end, len(sql), options)])


def is_without_rowid(tokens: Iterable[Token]) -> bool:
    """Whether the tokens are those of a table WITHOUT ROWID."""
    words = (each.upper for each in tokens if not each.depth)
    return ("WITHOUT", "ROWID") in pairwise(words)


def _without_separators(sql: str) -> str:
    """Write numbers such as 1_000 as SQLite before 3.46 reads them."""
    edits = []
    for token in single_tokens(sql):
        if token.kind == "number":
            hexadecimal = _SEPARATED.match(sql, token.start)
            end = hexadecimal.end() if hexadecimal else token.end
            edits.append((token.start, end, sql[token.start : end].replace("_", "")))
    return _edited(sql, edits)


def _edited(sql: str, edits: Iterable[tuple[int, int, str]]) -> str:
    """Replace parts of a text; each edit has a start, an end and the new text, in order."""
    chunks = []
    done = 0
    for start, end, text in edits:
        chunks += [sql[done:start], text]
        done = end
    return "".join(chunks) + sql[done:]
