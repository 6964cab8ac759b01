"""Opens a SQLite file or connection as a `Source`, without changing it."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from dqlite_dbapi.backup import schema_stubs
from dqlite_dbapi.backup.snapshot import reading
from dqlite_dbapi.errors import InterfaceError, NotSupportedError
from dqlite_dbapi.loading.sqlite_source import Source
from dqlite_dbapi.util.escaping import file_uri
from dqlite_dbapi.util.text_file import require_database

if TYPE_CHECKING:
    import sqlite3


@contextmanager
def _read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a file without changing it."""
    import sqlite3

    uri = f"{file_uri(path)}?mode=ro"
    with ExitStack() as stack:
        database = _connect(uri, stack)
        try:
            schema_stubs.understands(database)
        except sqlite3.OperationalError:
            # After a crash SQLite first writes to the file: it undoes or completes a transaction.
            # It also writes beside a file in WAL mode. So that is done with a copy.
            names = [f"{path.name}{suffix}" for suffix in ("", "-journal", "-wal")]
            present = [name for name in names if path.with_name(name).exists()]
            if len(present) == 1 and not _is_in_wal_mode(path):
                raise

            folder = tempfile.TemporaryDirectory(prefix="dqlite-load-", ignore_cleanup_errors=True)
            copy = Path(stack.enter_context(folder))
            for name in present:
                shutil.copyfile(path.with_name(name), copy / name)
            database = _connect(file_uri(copy / path.name), stack)
        except sqlite3.DatabaseError:
            require_database(path)
            raise
        yield database


@contextmanager
def _readable(database: sqlite3.Connection, *, is_own: bool) -> Iterator[sqlite3.Connection]:
    """Yield a connection that can read all tables, even if their definitions need a newer SQLite.

    Schema stubs need a writable file, so they get a temporary copy. `is_own`: no
    program uses the connection, so that it may skip views, indexes and triggers.
    """
    import _sqlite3  # `sqlite3` may be our replacement, whose connections SQLite refuses

    if schema_stubs.understands(database):
        yield database
        return

    if is_own:
        schema = schema_stubs.definitions(database)
        tables = {each for each in schema if each.kind == "table"}
        if tables <= set(schema_stubs.for_reading(tables)):
            yield database
            return

    with ExitStack() as stack:
        folder = tempfile.TemporaryDirectory(prefix="dqlite-load-", ignore_cleanup_errors=True)
        path = Path(stack.enter_context(folder)) / "copy.db"
        with closing(_sqlite3.connect(path)) as target:
            database.backup(target)
        copy = _connect(file_uri(path), stack)
        schema_stubs.make_readable(copy)
        yield copy


def _connect(uri: str, stack: ExitStack) -> sqlite3.Connection:
    import sqlite3

    database = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    return stack.enter_context(closing(database))


def _load_extensions(database: sqlite3.Connection, paths: Sequence[str | os.PathLike[str]]) -> None:
    import sqlite3

    if isinstance(paths, str | os.PathLike):
        raise InterfaceError(f"extensions is {paths!r}; it must be a list of paths")
    for path in paths:
        if not hasattr(database, "load_extension"):
            raise NotSupportedError(
                f"cannot load {path}: this Python's sqlite3 was built without extensions",
                hint="use another Python, such as that of Debian, uv or conda",
            )

        database.enable_load_extension(True)
        try:
            database.load_extension(os.fspath(path))
        except sqlite3.OperationalError as error:
            raise InterfaceError(f"cannot load the extension {path}: {error}") from None
        finally:
            database.enable_load_extension(False)


def _is_in_wal_mode(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(20)[18:] == b"\2\2"


@contextmanager
def open_source(
    source: str | os.PathLike[str] | sqlite3.Connection,
    extensions: Sequence[str | os.PathLike[str]] = (),
) -> Iterator[Source]:
    """Read from a file, or from an open connection, which stays open.

    `extensions` are loaded into the connection that reads.

    Raises `DataError` if SQLite cannot read the source, and `InterfaceError` if the file does not
    exist or an extension fails to load.
    """
    import sqlite3

    is_file = not isinstance(source, sqlite3.Connection)
    with ExitStack() as stack:
        if not isinstance(source, sqlite3.Connection):
            path = Path(source).absolute()
            if not path.is_file():
                raise InterfaceError(f"there is no file {path}")
            # Closing a file drops the locks that the process has on it. So a file that has the size
            # of a database is opened by SQLite alone, unless SQLite cannot read it.
            if path.stat().st_size % 512:
                require_database(path)

        with reading("source"):
            if not isinstance(source, sqlite3.Connection):
                source = stack.enter_context(_read_only(path))
            readable = stack.enter_context(_readable(source, is_own=is_file))
            _load_extensions(readable, extensions)
            yield stack.enter_context(closing(Source(readable, is_own=is_file)))
