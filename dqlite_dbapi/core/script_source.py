"""Runs SQL text into a temporary SQLite file, from which it can be copied into a cluster."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from dqlite_dbapi.core.stand_ins import is_virtual
from dqlite_dbapi.core.text_file import opened_text
from dqlite_dbapi.errors import DataError, InterfaceError
from dqlite_dbapi.sql import Kind, Line, advice, classify, is_begun, numbered, quoted, shown

if TYPE_CHECKING:
    import sqlite3

#: How a dump declares a virtual table: it writes the schema table directly.
_DECLARED = re.compile(
    r"INSERT INTO sqlite_(?:master|schema)\s*\(type,name,tbl_name,rootpage,sql\)\s*"
    r"VALUES\s*\('table','((?:[^']|'')*)'",
    re.IGNORECASE,
)
#: Not VACUUM INTO, which writes to another file.
_VACUUM = re.compile(r"VACUUM(\s+\w+)?", re.IGNORECASE)
_ROLLBACK = re.compile(r"ROLLBACK(\s+TRANSACTION)?", re.IGNORECASE)
#: What only dumps of other database systems contain; `\restrict` is one of psql's commands.
_OTHER_SYSTEM = re.compile(
    r"(?:SET|USE|LOCK|COPY)\s|SELECT\s+pg_catalog\.|\\\w|CREATE\s.*\bENGINE\s*=",
    re.IGNORECASE | re.DOTALL,
)
#: Settings of sqlite3's shell, and its comments. They change no data.
_SETTING = re.compile(
    r"#|\.(?:bail|changes|dbconfig|echo|headers?|mode|nullvalue|print|separator|timeout|timer|width)\b"
)
_LONGEST_PATH = 4096
#: What no SQL text looks like, such as `copies/app.sql`.
_FILE_NAME = re.compile(r"[^\s;]+\.\w+")
#: Functions by which a script could run code in this process.
_UNSAFE = ("fts3_tokenizer", "load_extension")
#: PRAGMAs that hold for the whole process, or for files elsewhere. They are left out.
_FOREIGN = frozenset(
    {
        *("data_store_directory", "hard_heap_limit", "mmap_size", "soft_heap_limit"),
        "temp_store_directory",
    }
)


def read_script(
    script: str | Iterable[str] | os.PathLike[str], path: Path, encoding: str | None = None
) -> None:
    """Run SQL text into a new SQLite file at `path`.

    `script` is the text, its lines or statements, or the path of a file. `encoding` of the file;
    None: the one that its first bytes tell, or UTF-8. The script cannot attach other files.
    `DataError` names the statement that failed, or says that the end of the script is missing;
    `InterfaceError` if there is no such file.
    """
    if isinstance(script, str) and _is_file(script):
        script = Path(script)
    elif isinstance(script, str) and _FILE_NAME.fullmatch(script):
        raise InterfaceError(f"there is no file {script}")
    if isinstance(script, os.PathLike):
        with opened_text(script, encoding) as lines:
            _run_all(lines, path)
    else:
        _run_all(script, path)


def _run_all(script: str | Iterable[str], path: Path) -> None:
    """Run each statement, and check that the last transaction was committed.

    Virtual tables need care. A dump writes their definition directly into the schema table, where
    SQLite sees it only after the file was opened again. Python's dumps then insert rows into them,
    which fails; these rows are skipped, because the shadow tables, which follow, contain them too.
    Dumps by Python 3.10 and 3.11.2 create virtual tables as usual, and then create their shadow
    tables a second time, which SQLite refuses. For these dumps, `_run` rewrites the definition.
    """
    import sqlite3

    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("PRAGMA synchronous = OFF")
        if sqlite3.sqlite_version_info < (3, 50):  # newer dumps write line ends with this function
            database.create_function("unistr", 1, unistr, deterministic=True)
        database.set_authorizer(_authorize)
        unread: set[str] = set()
        last = ""
        for count, (line, last) in enumerate(_statements(script)):
            declared = _DECLARED.match(last)
            if declared is not None:
                unread.add(declared[1].replace("''", "'"))
            try:
                if not _VACUUM.fullmatch(last):  # the copy of the file is compact anyway
                    _run(database, last, unread)
            except (sqlite3.Error, sqlite3.Warning, ValueError, MemoryError) as error:
                raise DataError(
                    f"the script failed in SQLite: {error}, in line {line}: {shown(last)}",
                    hint=_remedy(str(error), last) or (None if count else _no_sql(last)),
                ) from error
        if database.in_transaction:
            raise DataError(
                "the script ends within a transaction, so its end is missing",
                hint="make the dump again; its last line is COMMIT;",
            )
        if _ROLLBACK.fullmatch(last):
            raise DataError(
                "the script ends with ROLLBACK, so it contains nothing",
                hint="sqlite3 ends the dump of a damaged file so; .recover may read more of it",
            )


def _remedy(error: str, statement: str) -> str | None:
    """Return a hint if the cause of an error is known."""
    if statement.startswith("."):
        return "only sqlite3's shell has this command; let it run the script, and restore its file"
    if _OTHER_SYSTEM.match(statement):
        return "MySQL and PostgreSQL write such statements; export each table as a CSV file instead"
    if error.startswith("near ") and "\\'" in statement:
        return "MySQL writes \\' for a quotation mark in a text; SQLite needs it twice: 'O''Neil'"
    if error.endswith("disk is full"):
        return "the script runs in a temporary file first; TMPDIR can name a folder with more room"
    if error.startswith("no such table"):
        return (
            "a script must create the tables that it uses; to run it on those of the database,"
            " use dqlite-py sql URL < SCRIPT"
        )
    return advice(error)


def _no_sql(statement: str) -> str | None:
    """Return a hint if the first statement of a script is none."""
    if classify(statement).kind is not Kind.OTHER:
        return None
    return (
        "is it an SQL script? CSV files are recognised by their names, *.csv or *.tsv, and by the"
        " option --separator"
    )


def unistr(text: str | None) -> str | None:
    r"""Do what SQLite's function does since 3.50: replace `\u000a` and the like by characters."""

    def character(found: re.Match[str]) -> str:
        digits = next(filter(None, found.groups()), None)
        if digits is None:
            if found.group() == "\\\\":
                return "\\"
            raise ValueError("invalid Unicode escape")
        return chr(int(digits, 16))

    return None if text is None else _ESCAPE.sub(character, text)


_HEX = "[0-9a-fA-F]"
_ESCAPE = re.compile(
    rf"\\(?:\\|u({_HEX}{{4}})|U({_HEX}{{8}})|\+({_HEX}{{6}})|({_HEX}{{4}})|)", re.DOTALL
)


def _run(database: sqlite3.Connection, statement: str, unread: set[str]) -> None:
    """Execute one statement of a dump.

    `unread`: virtual tables that are defined in the schema table, but that SQLite has not seen yet.
    """
    import sqlite3

    try:
        database.execute(statement)
    except sqlite3.Error as error:
        if str(error).removeprefix("no such table: ") in unread:
            return  # a row for a virtual table, which the shadow tables contain too
        _, is_collation, name = str(error).partition("no such collation sequence: ")
        if is_collation:  # the members may have it
            database.create_collation(name, lambda left, right: (left > right) - (left < right))
            database.execute(statement)
            return
        tables = dict(database.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'"))
        owner = _owner(tables, statement)
        if owner is None:
            raise
        _write_by_hand(database, owner, tables[owner])
        unread.add(owner)
        database.execute(statement)


def _owner(tables: dict[str, str], statement: str) -> str | None:
    """Return the virtual table that has already made the shadow table that `statement` creates."""
    text = statement.strip().rstrip(";")
    own = next((name for name, sql in tables.items() if sql == text), "")
    virtual = (name for name, sql in tables.items() if is_virtual(sql))
    return max((name for name in virtual if own.startswith(f"{name}_")), key=len, default=None)


def _write_by_hand(database: sqlite3.Connection, name: str, sql: str) -> None:
    """Replace a virtual table by its bare definition, without shadow tables."""
    database.execute(f"DROP TABLE {quoted(name)}")
    database.execute("PRAGMA writable_schema = ON")
    database.execute(
        "INSERT INTO sqlite_master (type, name, tbl_name, rootpage, sql)"
        " VALUES ('table', ?1, ?1, 0, ?2)",
        (name, sql),
    )
    database.execute("PRAGMA writable_schema = OFF")


def _is_file(text: str) -> bool:
    """Whether the text is the name of a file, and not SQL."""
    try:
        return len(text) < _LONGEST_PATH and Path(text).is_file()
    except (OSError, ValueError):
        return False


def _authorize(action: int, first: str | None, function: str | None, *_more: object) -> int:
    """Refuse ATTACH and DETACH, by which a script could write to other files, and `_UNSAFE`."""
    import sqlite3

    if action == sqlite3.SQLITE_PRAGMA and str(first).lower() in _FOREIGN:
        return sqlite3.SQLITE_IGNORE
    attaches = action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_DETACH)
    is_unsafe = action == sqlite3.SQLITE_FUNCTION and str(function).lower() in _UNSAFE
    return sqlite3.SQLITE_DENY if attaches or is_unsafe else sqlite3.SQLITE_OK


def _ended(lines: Iterable[str]) -> Iterator[str]:
    """Yield lines or statements with line ends, without which a comment would go on."""
    return (line if line.endswith(("\n", "\r")) else f"{line}\n" for line in lines)


def _statements(script: str | Iterable[str]) -> Iterator[Line]:
    """Yield the complete statements of a text, or of its pieces."""
    import sqlite3

    pieces: list[str] = []
    size = tried = 0
    first, is_open = 1, False  # whether a statement has begun; it is only known if that matters
    for piece in script.splitlines(keepends=True) if isinstance(script, str) else _ended(script):
        if "\0" in piece:
            line = first + sum(each.count("\n") for each in pieces)
            raise DataError(f"the script contains a NUL character in line {line}")
        if _SETTING.match(piece) and not is_open:
            is_open = is_begun("".join(pieces))
            piece = piece if is_open else "\n"  # noqa: PLW2901 - it keeps its line
        pieces.append(piece)
        size += len(piece)
        # A value may have many lines that end like a statement. So the text has to grow before it
        # is looked at again.
        if size > 1.5 * tried and piece.rstrip().endswith(";"):
            text = "".join(pieces)
            if sqlite3.complete_statement(text):
                yield from numbered(text, first)
                first += text.count("\n")
                pieces.clear()
                size, is_open = 0, False
            tried = size
    yield from numbered("".join(pieces), first)
