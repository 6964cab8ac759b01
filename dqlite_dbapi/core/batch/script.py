"""Runs the statements of a script in few requests, with the same result as one by one."""

from __future__ import annotations

import re
from collections.abc import Sequence

from dqlite_dbapi.core.batch.sender import Many
from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.foreign_keys import warn_of_new_keys
from dqlite_dbapi.core.rows import RowBuffer
from dqlite_dbapi.core.transaction import may_change_data
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Kind
from dqlite_dbapi.sql.statement import last_write_calls, lookup
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_sql
from dqlite_dbapi.wire.responses import Progress, decode_result
from dqlite_dbapi.wire.values import encode_text

_EXEC, _EXEC_MANY = int(Request.EXEC_SQL), int(Request.EXEC_MANY)
#: Statements that can share a request: they write, and leave no state that the driver has to know.
_SHARES = re.compile(
    r"(?:insert|replace|update|delete|(?:create|drop|alter)(?!.*\btemp(?:orary)?\b))\b",
    re.IGNORECASE | re.DOTALL,
)
_INSERTS = re.compile("insert|replace", re.IGNORECASE)
_WRITES = re.compile("insert|replace|update|delete", re.IGNORECASE)
#: Characters that cannot be sent; such a statement fails alone.
_WRONG = re.compile("[\0\ud800-\udfff]")
#: Characters of the statements in one request; a single one may be longer.
_MAX_TEXT = 1 << 16


def run_script(executor: Executor, texts: Sequence[str]) -> Flow[None]:
    """Commit, unless in a `transaction()` block, then run `texts` as `Script` does.

    An error says which one has failed, and how many before it are committed.
    """
    if not executor.transaction.blocks:
        yield from executor.commit()
    script = Script(executor, texts)
    try:
        yield from script.run()
    except Error as error:
        if len(texts) > 1:  # not in the text, which is SQLite's alone
            place = f"statement {script.done + 1} of the script; {script.committed} committed"
            error.hint = f"{place}; {error.hint}" if error.hint else place
        committed = map(lookup, texts[: script.committed])
        if error.is_retryable and any(map(may_change_data, committed)):
            error.is_retryable = False  # the same call would apply those again
        raise


class Script:
    """Runs each of `texts`, a single statement, as it stands, without implicit BEGIN."""

    def __init__(self, executor: Executor, texts: Sequence[str]) -> None:
        self.committed = 0  #: how many statements are, after an error
        self._executor = executor
        self._texts = texts
        self._many = Many[str](
            *(executor, self._encode, self._send_plain), name="statements", implicit=False
        )

    @property
    def done(self) -> int:
        """Number of statements that are done; after an error, those before the failing one."""
        return self._many.done

    def run(self) -> Flow[None]:
        """Run all statements."""
        executor, many = self._executor, self._many
        while many.done < len(self._texts):
            was_open = executor.transaction.is_open
            self.committed = self.committed if was_open else many.done
            try:
                yield from self._go_on()
            except Error:
                self.committed = self.committed if was_open else many.done
                raise

    def _go_on(self) -> Flow[None]:
        """Run the next statement, or the next few together."""
        executor, many = self._executor, self._many
        group = _sharing(self._texts, many.done)
        # A supervisor has to see each one, and so may the check of stand-ins.
        if len(group) > 1 and executor.supervisor is None and not executor.stand_ins:
            if executor.trace is not None:
                for text in group:
                    executor.call_program(executor.trace, text)
            warn_of_new_keys(executor, group)
            yield from many.run(lambda rest: lookup(_needing_last_write(rest) or group[0]), group)
            return
        reply = yield from executor.execute(lookup(self._texts[many.done]), (), implicit=False)
        many.done += 1
        if isinstance(reply, RowBuffer) and reply.more:
            yield from executor.stream.abandon()

    def _encode(self, group: Sequence[str]) -> bytes:
        """Encode the request for a `group` of statements: 0 stands for that in place of rows."""
        if any(map(_WRITES.match, group)):
            self._executor.written_in = self._executor.session
        return encode_sql(_EXEC_MANY, encode_text(";".join(group), "the SQL text"), ())

    def _send_plain(self, group: Sequence[str]) -> Flow[Progress]:
        statement = lookup(group[0])
        frame = yield from self._executor.session.call(encode_sql(_EXEC, statement.encoded, ()))
        changed = decode_result(frame.body).rows_affected if statement.kind is Kind.WRITE else 0
        return Progress(1, changed, None)


def _sharing(texts: Sequence[str], start: int) -> list[str]:
    """Return the statements from `start` on that can share a request."""
    group: list[str] = []
    size = 0
    for position in range(start, len(texts)):
        text = texts[position]
        size += len(text)
        if size > _MAX_TEXT or not _SHARES.match(text) or _WRONG.search(text):
            break
        group.append(text)
    return group


def _needing_last_write(group: Sequence[str]) -> str | None:
    """Return a statement that may ask for a write before the `group`, which a new session lacks."""
    has_written = False
    for text in group:
        calls = last_write_calls(text)
        if "last_insert_rowid" in calls or (calls and not has_written):
            return text
        if _INSERTS.match(text):
            break
        has_written |= _WRITES.match(text) is not None
    return None
