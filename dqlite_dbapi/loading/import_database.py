"""Copies a SQLite database into a cluster: chooses the way, and repeats it after a failover.

Whatever replaces data is one commit, of the source's pages or of its rows. Only an empty database
may be filled in several transactions.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import NamedTuple

from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.errors import DataError, Error, InterfaceError, NotSupportedError
from dqlite_dbapi.loading import pages
from dqlite_dbapi.loading.batches import is_too_large
from dqlite_dbapi.loading.rows import RowCopy
from dqlite_dbapi.loading.sqlite_source import Source
from dqlite_dbapi.loading.target import Target
from dqlite_dbapi.options import Options, parse
from dqlite_dbapi.protocol.backoff import Retries, draw
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.util.escaping import get_logger

_log = get_logger("dqlite_dbapi.load")
#: Bytes of a transaction that any member takes, also one that does not tell its limit.
_SAFE_SIZE = 8 << 20
_IN_PARTS = (
    "nothing was changed. With the option batch, an empty database is filled in several"
    " transactions; `dqlite-py drop-database` removes the old one"
)


class Loaded(NamedTuple):
    """The result of a load: the number of rows by table.

    `resumed`: whether it completed an interrupted load, whose rows it has written again.
    `violations`: number of rows that break foreign keys; None if that could not be checked.
    """

    tables: dict[str, int]
    resumed: bool
    violations: int | None

    @property
    def rows(self) -> int:
        """Number of rows in all tables."""
        return sum(self.tables.values())


class RestoreOptions(NamedTuple):
    """The options of `dqlite_dbapi.snapshot.restore`."""

    overwrite: bool
    batch: int | None
    check: bool
    deadline: float
    progress: Callable[[int, int], object] | None
    recompute: bool


class _Limits(NamedTuple):
    """What the leader allows."""

    may_stage: bool = False  #: whether it takes pages from this user
    size: int = 0  #: bytes of a transaction
    timeout: int = 0  #: ms of a statement, such as CREATE INDEX; 0: no limit


def loading_options(options: Options) -> Options:
    """Return the options for the connection that a load opens, from those of the program."""
    return parse(
        options,
        create=options.create,  # so that the source is not reported as an unused SQLite file
        autocommit=True,
        foreign_keys=False,
        consistency="leader",
        failover="outcome",
        transaction_timeout=None,
        slow_query=None,
        row_factory=None,
        detect_types=0,
    )


class Importer:
    """Runs one restore. It needs a connection of its own."""

    def __init__(self, executor: Executor, source: Source, options: RestoreOptions) -> None:
        if options.batch is not None and options.batch < 1:
            raise InterfaceError(f"batch is {options.batch}; it must be 1 or more")
        if options.overwrite and source.is_empty:
            raise DataError(
                "the source is empty, so the tables of the target were kept",
                hint="a full disk leaves such files",
            )
        self._executor = executor
        self._source = source
        self._options = options
        self._target = Target(executor, source, options.deadline)
        self._total = sum(source.counts.values())
        self._was_interrupted = False

    def run(self) -> Flow[Loaded]:
        """Copy everything, and report what will not work in the cluster."""
        options = self._options
        rows = RowCopy(self._target, self._source, options.batch, self._report)
        attempts = None
        while True:
            try:
                is_done = yield from self._commit_once(rows)
                break
            except Error as error:
                yield from self._executor.rollback()
                now = time.monotonic
                attempts = attempts or Retries(now() + options.deadline, now, draw)
                # Not after an unknown outcome: a second commit would undo the writes in between.
                if (pause := attempts.pause(error)) is None:
                    raise
                _log.info("beginning the restore again after: %s", error.details)
            yield Sleep(pause)
        if not is_done:
            yield from rows.in_parts()

        violations = yield from self._target.count_violations()
        yield from self._target.probe_schema()
        return Loaded(self._source.counts, self._was_interrupted, violations)

    def _report(self, done: int) -> None:
        if self._options.progress is not None:
            self._options.progress(done, self._total)

    def _commit_once(self, rows: RowCopy) -> Flow[bool]:
        """Restore in one commit. Return False instead if the rows have to go in several."""
        options, source, target = self._options, self._source, self._target
        self._was_interrupted |= yield from target.drop_interrupted()
        is_empty = yield from target.is_empty(is_required=not options.overwrite)
        may_stage, limit, timeout = yield from self._limits()

        if may_stage and not (options.batch or options.recompute) and pages.suits(source, limit):
            sending = pages.send(
                self._executor,
                source,
                lambda sent, size: self._report(self._total * sent // size),
                overwrite=options.overwrite,
                is_thorough=options.check,
            )
            if (yield from sending):
                return True

        yield from rows.expect(values=options.check, generated=not options.recompute)
        # Members build the tables anew, and may need more pages than the source has.
        if is_empty and (options.batch or timeout or 2 * source.used_size > limit):
            return False
        # Our members refuse what is too large for them. Others would be harmed by it.
        if not self._executor.session.is_ours:
            size = source.used_size + (yield from target.used_size())
            if size > limit:
                raise NotSupportedError(
                    f"the old and the new data have {size >> 20} MiB, but the leader runs plain"
                    f" libdqlite, which can replace only {limit >> 20} MiB in one commit",
                    hint=_IN_PARTS,
                )
        try:
            yield from rows.at_once(overwrite=options.overwrite)
        except Error as error:
            error.hint = _IN_PARTS if is_too_large(error) else error.hint
            raise
        return True

    def _limits(self) -> Flow[_Limits]:
        if not json.loads(self._executor.session.description or "{}").get("stage"):
            return _Limits(size=_SAFE_SIZE)
        [(limits,)] = yield from self._target.load.query("SELECT dqlite_stage_limits()")
        return _Limits(*json.loads(limits)[: len(_Limits._fields)])
