"""Runs SQL text into a temporary SQLite file, from which it can be copied into a cluster."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, TextIO

from dqlite_dbapi.backup.snapshot import reading
from dqlite_dbapi.errors import DataError, InterfaceError
from dqlite_dbapi.sql import (
    Kind,
    Line,
    advice,
    classify,
    misleading_name,
    quoted,
    shown,
    split_insert,
)
from dqlite_dbapi.sql.script_lines import scan
from dqlite_dbapi.sql.virtual_tables import TableKinds
from dqlite_dbapi.util.escaping import get_logger, shell_words, shortened
from dqlite_dbapi.util.text_file import opened_text, refuse_other_kinds

if TYPE_CHECKING:
    import sqlite3

_log = get_logger("dqlite_dbapi.load")
#: The file type is detected from at most this many characters and lines.
_HEAD = 1 << 16
_HEAD_LINES = 20
#: Errors that no further text can fix. WINDOW, OVER and FILTER are keywords only in context.
_FINAL_ERROR = re.compile(
    r'near "(?!(?:EXPLAIN|WINDOW|OVER|FILTER)").*syntax error|unrecognized token: "[0-9#$]',
    re.IGNORECASE | re.DOTALL,
)
_MAYBE_NEWER = re.compile("syntax error|unrecognized token|no such function|number of arguments")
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
_MAX_PATH = 4096
#: A file name such as `copies/app.sql`, which cannot be SQL.
_FILE_NAME = re.compile(r"[^\s;]+\.\w+")
#: Functions by which a script could run code in this process.
_UNSAFE = ("fts3_tokenizer", "load_extension")
#: PRAGMAs that affect the whole process, or other files.
_IGNORED_PRAGMAS = frozenset(
    {
        "data_store_directory",
        "hard_heap_limit",
        "mmap_size",
        "soft_heap_limit",
        "temp_store_directory",
    }
)
_COMPUTED = """
    WITH tables AS (SELECT name AS t FROM sqlite_master WHERE type = 'table' AND rootpage)
    SELECT 1 FROM tables, pragma_table_xinfo(t) WHERE hidden
    UNION SELECT 1 FROM tables, pragma_index_list(t) AS list, pragma_index_xinfo(list.name)
    WHERE partial OR cid = -2 OR upper(coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')"""


def read_script(
    script: str | Iterable[str] | os.PathLike[str], path: Path, encoding: str | None = None
) -> None:
    """Run SQL text into a new SQLite file at `path`.

    `script` is the text, its lines or statements, or the path of a file. `encoding` of the file;
    None: the one that its first bytes indicate, or UTF-8. The script cannot attach other files.

    Raises `DataError` if a statement fails or the end of the script is missing, and
    `InterfaceError` if there is no such file.
    """
    if isinstance(script, str) and _is_file(script):
        script = Path(script)
    elif isinstance(script, str) and _FILE_NAME.fullmatch(script):
        raise InterfaceError(f"there is no file {script}")

    if isinstance(script, os.PathLike):
        with opened_text(script, encoding) as file:
            _run_all(_checked_lines(file, os.fspath(script)), path)
    elif isinstance(script, str):
        _run_all(script.splitlines(True), path)
    else:
        _run_all(_with_ends(script), path)


def has_computed_values(path: Path) -> bool:
    """Whether a file has indexes or stored values that members may compute or sort differently."""
    import sqlite3

    with reading("script's result"), closing(sqlite3.connect(path)) as database:
        return bool(database.execute(_COMPUTED).fetchall())


def _checked_lines(file: TextIO, name: str) -> Iterator[str]:
    """Return the lines of a file. Raises `DataError` at once if its first lines are not SQL.

    Without a semicolon, a file of another kind would be read whole, as one statement.
    """
    head = file.read(_HEAD)
    refuse_other_kinds(head, name)

    whole_words = io.StringIO(head[: max(head.rfind("\n"), head.rfind(" "), 0)], newline="")
    statements = scan(islice(whole_words, _HEAD_LINES), _SETTING)
    # Two, since the first column name of a CSV file may be valid SQL: `Release Date;Title`.
    for count, line in enumerate(islice(statements, 2)):
        error = _syntax_error(line.statement)
        if error and (separator := _separator(head)):
            raise DataError(
                f"{name} looks like a CSV file, not an SQL script",
                hint=f"load it with `dqlite-py load --separator {shell_words(separator)}`",
            )
        if error and not count:
            raise _failure(error, line, is_first=True) from error

    # The head may end within a line, which the file's next line completes.
    *lines, last = head.split("\n")
    return chain((f"{line}\n" for line in lines), [last + file.readline()], file)


def _syntax_error(prefix: str) -> Exception | None:
    """Return SQLite's error if no statement can start with `prefix`."""
    import sqlite3

    with closing(sqlite3.connect(":memory:")) as database:
        database.set_authorizer(_authorize)
        try:
            database.execute(f"EXPLAIN {prefix}")
        except (sqlite3.Error, sqlite3.Warning) as error:
            return error if _FINAL_ERROR.match(str(error)) else None
    return None


def _separator(head: str) -> str | None:
    """Return what separates the values, as --separator takes it, if the first lines are a table."""
    lines = [re.sub('"[^"]*"', "", line) for line in head.splitlines()[:_HEAD_LINES] if line]
    if any(line.endswith(");") for line in lines):  # SQL with a mistake
        return None

    for separator in "\t,|;":
        counts = [line.count(separator) for line in lines]
        is_regular = len(lines) > 1 and counts.count(counts[0]) > len(lines) / 2
        if is_regular and counts[0] and separator in lines[0].rstrip(";"):
            return separator.replace("\t", "tab")
    return None


def _failure(error: Exception, line: Line, *, is_first: bool) -> DataError:
    reason = shortened(str(error), 200)  # SQLite quotes a token, which may be most of the file
    hint = _hint(reason, line.statement)
    if not hint and is_first:
        hint = _not_sql_hint(line.statement)
    return DataError(
        f"the script failed in SQLite: {reason}, in line {line.number}: {shown(line.statement)}",
        hint=hint,
    )


def _run_all(lines: Iterable[str], path: Path) -> None:
    """Run each statement, and check that the last transaction was committed.

    Virtual tables need care. A dump writes their definition directly into the schema table, where
    SQLite sees it only after the file was opened again. Python's dumps then insert rows into them,
    which fails; these rows are skipped, because the shadow tables, which follow, contain them too.
    Dumps by Python 3.10 and 3.11.2 create virtual tables as usual, and then create their shadow
    tables a second time, which SQLite refuses. For these dumps, `_run` rewrites the definition.
    """
    import sqlite3

    with closing(sqlite3.connect(path, isolation_level=None, cached_statements=0)) as database:
        database.execute("PRAGMA synchronous = OFF")
        if sqlite3.sqlite_version_info < (3, 50):  # newer dumps write line ends with this function
            database.create_function("unistr", 1, unistr, deterministic=True)
        database.set_authorizer(_authorize)

        unseen: set[str] = set()
        last = ""
        has_warned = False
        for count, line in enumerate(scan(lines, _SETTING)):
            last = line.statement
            declared = _DECLARED.match(last)
            if declared is not None:
                unseen.add(declared[1].replace("''", "'"))

            try:
                if not _VACUUM.fullmatch(last):  # the copy of the file is compact anyway
                    _run_chunked(database, last, unseen)
            except (sqlite3.Error, sqlite3.Warning, ValueError, MemoryError) as error:
                raise _failure(error, line, is_first=not count) from error

            if not has_warned and (note := misleading_name(line)):
                _log.warning("%s", note)
                has_warned = True

        if database.in_transaction:
            raise DataError(
                "the script ends within a transaction, so its end is missing",
                hint="make the dump again; its last line is COMMIT;",
            )
        if _ROLLBACK.fullmatch(last):
            raise DataError(
                "the script ends with ROLLBACK, so it contains nothing",
                hint="sqlite3 ends the dump of a damaged file this way; .recover may read more of"
                " it",
            )


def _hint(error: str, statement: str) -> str | None:
    """Return a hint if the cause of an error is known."""
    if statement.startswith("."):
        return "only sqlite3's shell has this command; let it run the script, and restore its file"
    if _OTHER_SYSTEM.match(statement):
        return "MySQL and PostgreSQL write such statements; export each table as a CSV file instead"
    if error.startswith("near ") and "\\'" in statement:
        return "MySQL writes \\' for a quotation mark in a text; SQLite needs it twice: 'O''Neil'"
    if error.endswith("disk is full"):
        return "the script runs in a temporary file first; TMPDIR can point to a larger disk"
    if error.startswith("no such table"):
        return (
            "a script must create the tables that it uses; to run it on those of the database,"
            " use dqlite-py sql URL < SCRIPT"
        )
    if advice(error) is None and statement[:6].upper() == "CREATE" and _MAYBE_NEWER.search(error):
        return (
            "if that is no mistake, it needs the members' newer SQLite or their functions; they run"
            " the script with dqlite-py sql URL < SCRIPT"
        )
    return advice(error)


def _not_sql_hint(statement: str) -> str | None:
    """Return a hint if the first statement of a script does not look like SQL."""
    if classify(statement).kind is not Kind.OTHER:
        return None
    return (
        "is it an SQL script? CSV files are recognised by their names, *.csv or *.tsv, and by the"
        " option --separator"
    )


def unistr(text: str | None) -> str | None:
    r"""Do what SQLite's function does since 3.50: replace `\u000a` and the like by characters."""

    def character(match: re.Match[str]) -> str:
        digits = next(filter(None, match.groups()), None)
        if digits is None:
            if match.group() == "\\\\":
                return "\\"
            raise ValueError("invalid Unicode escape")
        return chr(int(digits, 16))

    return None if text is None else _ESCAPE.sub(character, text)


_HEX = "[0-9a-fA-F]"
_ESCAPE = re.compile(
    rf"\\(?:\\|u({_HEX}{{4}})|U({_HEX}{{8}})|\+({_HEX}{{6}})|({_HEX}{{4}})|)", re.DOTALL
)


def _run_chunked(database: sqlite3.Connection, statement: str, unseen: set[str]) -> None:
    """Execute a statement. An INSERT of many rows runs as several, which takes less memory."""
    import sqlite3

    chunks = split_insert(statement)
    first = next(chunks)
    if first is statement:
        _run(database, statement, unseen)
        return

    database.execute("SAVEPOINT dqlite_parts")
    try:
        for chunk in chain([first], chunks):
            _run(database, chunk, unseen)
    except sqlite3.IntegrityError as error:
        if "FOREIGN KEY" not in str(error):
            raise
        # A row may refer to a later one of the same statement.
        database.execute("ROLLBACK TO dqlite_parts")
        _run(database, statement, unseen)
    database.execute("RELEASE dqlite_parts")


def _run(database: sqlite3.Connection, statement: str, unseen: set[str]) -> None:
    """Execute one statement of a dump.

    `unseen`: virtual tables that are defined in the schema table, but that SQLite has not seen yet.
    """
    import sqlite3

    try:
        database.execute(statement)
    except sqlite3.Error as error:
        if str(error).removeprefix("no such table: ") in unseen:
            return  # a row for a virtual table, which the shadow tables contain too

        _, is_collation, name = str(error).partition("no such collation sequence: ")
        if is_collation:  # the members may have it
            database.create_collation(name, lambda left, right: (left > right) - (left < right))
            database.execute(statement)
            return

        # The dump may create a shadow table that its virtual table has already made.
        tables = dict(database.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'"))
        owner = _owner(tables, statement)
        if owner is None:
            raise
        _declare_in_schema(database, owner, tables[owner])
        unseen.add(owner)
        database.execute(statement)


def _owner(tables: dict[str, str], statement: str) -> str | None:
    """Return the virtual table that has already made the shadow table that `statement` creates."""
    text = statement.strip().rstrip(";")
    shadow = next((name for name, sql in tables.items() if sql == text), "")
    virtual = TableKinds.of(tables.items()).virtual.values()
    return max(
        (each.name for each in virtual if each.owns(shadow) is not False), key=len, default=None
    )


def _declare_in_schema(database: sqlite3.Connection, name: str, sql: str) -> None:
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
        return len(text) < _MAX_PATH and Path(text).is_file()
    except OSError, ValueError:
        return False


def _authorize(action: int, first: str | None, function: str | None, *_more: object) -> int:
    """Refuse ATTACH and DETACH, by which a script could write to other files, and `_UNSAFE`."""
    import sqlite3

    if action == sqlite3.SQLITE_PRAGMA and str(first).lower() in _IGNORED_PRAGMAS:
        return sqlite3.SQLITE_IGNORE
    attaches = action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_DETACH)
    is_unsafe = action == sqlite3.SQLITE_FUNCTION and str(function).lower() in _UNSAFE
    return sqlite3.SQLITE_DENY if attaches or is_unsafe else sqlite3.SQLITE_OK


def _with_ends(lines: Iterable[str]) -> Iterator[str]:
    """Yield lines or statements with line ends, without which a comment would never end."""
    return (line if line.endswith(("\n", "\r")) else f"{line}\n" for line in lines)
