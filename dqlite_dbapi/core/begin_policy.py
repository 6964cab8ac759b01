"""Holds the settings that say when and how a connection begins its transactions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from dqlite_dbapi.options import LEGACY_TRANSACTION_CONTROL, Options
from dqlite_dbapi.sql import Kind

#: Values of the option `begin` with which a transaction has no lock before its first write.
LAZY_MODES = ("deferred", "concurrent")
#: Statements before which a transaction is begun if autocommit is off.
_BEGINS = frozenset({Kind.WRITE, Kind.SCHEMA, Kind.SAVEPOINT})
#: The same for `sqlite3`'s legacy mode, in which CREATE TABLE is committed by itself.
_LEGACY_BEGINS = frozenset({Kind.WRITE})


def _kinds_to_begin_on(
    autocommit: bool | int, isolation_level: str | None, *, reads_begin: bool = False
) -> frozenset[Kind]:
    """Return the kinds of statements before which a transaction is begun.

    `autocommit`: -1 is `LEGACY_TRANSACTION_CONTROL`. `reads_begin`: a SELECT is one of them.
    """
    if autocommit is True or isolation_level is None:
        return frozenset()
    if autocommit:
        return _LEGACY_BEGINS
    return _BEGINS | {Kind.READ} if reads_begin else _BEGINS


class BeginPolicy:
    """Combines `autocommit`, `isolation_level` and the option `begin`."""

    def __init__(self, options: Options) -> None:
        self.autocommit = options.autocommit

        # As with sqlite3, `isolation_level` is only for transactions that a write begins.
        self.reads_begin = options.begin not in LAZY_MODES and not options.isolation_level
        #: Kinds of statements before which a transaction is begun.
        self.kinds = _kinds_to_begin_on(
            options.autocommit, options.isolation_level, reads_begin=self.reads_begin
        )

        self.mode = options.begin  #: one of `BEGIN_MODES`
        self._lazy_mode = options.begin if options.begin in LAZY_MODES else "deferred"
        level = "" if options.begin in LAZY_MODES else options.begin.upper()
        self.isolation_level = options.isolation_level or level
        self.is_retried = False  # whether `run_transaction` would retry after a conflict

    def apply_autocommit(self, autocommit: bool | int) -> None:
        """Begin transactions as `autocommit` says."""
        self.autocommit = autocommit
        self.kinds = _kinds_to_begin_on(autocommit, "", reads_begin=self.reads_begin)

    def apply_isolation_level(self, level: str | None) -> None:
        """Begin transactions as `isolation_level` says."""
        if self.autocommit != LEGACY_TRANSACTION_CONTROL:
            self.autocommit = level is None
        self.kinds = _kinds_to_begin_on(self.autocommit, level)
        if level is not None:
            self.isolation_level = level
            self.mode = level.lower() or self._lazy_mode

    @contextmanager
    def autocommit_reads(self) -> Iterator[None]:
        """Keep SELECTs in the block from beginning a transaction, despite the option `begin`.

        This is for pings and other reads that the program has not asked for.
        """
        kinds = self.kinds
        self.kinds = kinds - {Kind.READ}
        try:
            yield
        finally:
            self.kinds = kinds
