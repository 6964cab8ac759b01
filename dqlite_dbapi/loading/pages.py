"""Replaces a database of the cluster by the pages of a source, in one commit: protocol.md, 2.13."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from dqlite_dbapi.core.definitions import forget_definitions
from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.errors import SQLITE_ERROR, DataError, Error, IntegrityError, OperationalError
from dqlite_dbapi.loading.sqlite_source import Source
from dqlite_dbapi.loading.target import LACKING_HINT, not_empty
from dqlite_dbapi.protocol.effects import Call, Flow
from dqlite_dbapi.sql.statement import Statement, lookup

_CHUNK = 1 << 20
_RESERVED = 20  #: an offset in the header
_SQLITE_CORRUPT = 11
_SQLITE_NOTADB = 26
_LACKING = ("no such collation", "no such function", "no such module", "no such tokenizer",
            "unknown function")  # fmt: skip


def suits(source: Source, limit: int) -> bool:
    """Whether the pages of `source` can be sent in a transaction of `limit` bytes."""
    try:
        room = shutil.disk_usage(tempfile.gettempdir()).free
    except OSError:  # there is no folder for temporary files
        return False
    # The target's tokens are added to the pages, and others need the disk too.
    return source.has_usual_pages and 1.1 * source.size < min(limit, room)


def send(
    executor: Executor,
    source: Source,
    report: Callable[[int, int], None],
    *,
    overwrite: bool,
    is_thorough: bool,
) -> Flow[bool]:
    """Send the pages, let the leader check them, and commit. `report` gets bytes: sent, and all.

    Returns False, and sends nothing, if each page has reserved bytes. Only the copy shows that.
    """
    session = executor.session

    def to_same_leader(statement: Statement, params: Sequence[object]) -> Flow[Reply]:
        # The pages belong to the session, and a member of another release ignores the PRAGMAs.
        if executor.session is not session:
            lost = OperationalError("the restore has lost its connection, and changed nothing")
            lost.is_retryable = True
            raise lost
        return executor.send_once(statement, params)

    def run(sql: str, *params: object) -> Flow[Reply]:
        return executor.execute(lookup(sql), params, send=to_same_leader)

    # Only SQLite may open the source: closing a file drops all locks that the process has on it.
    with tempfile.TemporaryDirectory(prefix="dqlite-load-", ignore_cleanup_errors=True) as folder:
        copy = Path(folder, "copy.db")
        copy.touch()
        if source.is_own:
            yield Call(partial(source.copy_to, copy))
        else:  # the program's connection may belong to this thread
            source.copy_to(copy)
        size = copy.stat().st_size
        with copy.open("rb") as file:
            if file.peek()[_RESERVED]:
                return False
            for offset in range(0, size, _CHUNK):
                yield from run("SELECT dqlite_stage(?, ?)", offset, file.read(_CHUNK))
                report(file.tell(), size)

    try:
        yield from run(f"PRAGMA dqlite_check_stage = {is_thorough:d}")
    except Error as error:
        raise _refusal(error) from None
    try:
        yield from run(f"PRAGMA dqlite_replace = {overwrite:d}")
    except IntegrityError as error:  # another program has written to it meanwhile
        raise not_empty(error.message) from None
    forget_definitions()
    return True


def _refusal(error: Error) -> Error:
    """Return the error for the user, from that of the leader's check."""
    if any(words in error.message for words in _LACKING):
        error.hint = LACKING_HINT
    elif (error.code or 0) & 0xFF in (SQLITE_ERROR, _SQLITE_CORRUPT, _SQLITE_NOTADB):
        return DataError(
            error.message,
            code=error.code,
            hint="nothing was changed. If only an index or a value's type is wrong, recompute=True"
            " lets the members build the tables again; else restore another copy, or load what"
            " sqlite3's .recover can read",
        )
    return error
