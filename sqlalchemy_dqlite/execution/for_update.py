"""Implements SELECT ... FOR UPDATE with the database's write lock: SQLite has no row locks.

While another connection holds that lock, all rows count as locked. So NOWAIT fails, and SKIP LOCKED
finds no rows. Both wait briefly first, since an ordinary short write holds the lock too.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from dqlite_dbapi import Busy, BusySnapshot
from dqlite_dbapi.sql import BEGIN_BRIEFLY, quoted

from ..common import internals
from ..compiler.constructs.row_locks import SKIPPING_LIMIT, RowLocks
from ..transactions.mode import state_of, take_write_lock

if TYPE_CHECKING:
    from dqlite_dbapi.core.control import Parameters

    from ..common.typing_aliases import Context, Driver

_NO_ROWS = "LIMIT 0 AND"
Execute = Callable[..., object]


def execute_locked(
    driver: Driver, context: Context, execute: Execute, statement: str, parameters: Parameters
) -> None:
    """Take the write lock, and `execute` a statement that has FOR UPDATE."""
    locks = cast("RowLocks", context.compiled.locks)
    skips = locks.if_locked == {"skip"} and _can_skip(context, locks)
    is_brief = skips or "fail" in locks.if_locked
    begins = not driver.in_transaction
    policy = driver.control.policy
    autocommits = begins and not policy.kinds
    if autocommits and not is_brief:  # the lock would end with the statement
        execute(statement, parameters)
        return

    try:
        _lock(driver, context, BEGIN_BRIEFLY if is_brief else "BEGIN IMMEDIATE")
    except Busy as error:
        if not skips or isinstance(error, BusySnapshot):
            hint = "FOR UPDATE needs the write lock of the whole database"
            error.hint = "; ".join(filter(None, (hint, error.hint)))
            raise
        if not driver.control.session.is_ours:  # a linearizable read would need the lock
            execute = partial(execute, consistency="leader")
        with driver.control.autocommit_reads():
            _skip_all_rows(context, execute, statement, parameters)
        return

    if autocommits:
        try:
            execute(statement, parameters)
            driver.commit()
        except Exception:
            driver.rollback()
            raise
        return

    execute(statement, parameters)
    # A worker that finds no job locks nothing in PostgreSQL, and may sleep without a commit.
    may_unlock = skips and begins and not (context.is_crud or policy.locks_reads)
    if may_unlock and context.cursor.description[0][1] is None:  # the first row's type code
        driver.commit()


def _lock(driver: Driver, context: Context, begin: str) -> None:
    """Take the write lock by the statement `begin`, whether a transaction is open or not."""
    transaction = driver.control.transaction
    state = state_of(driver.control)
    # A write to a temporary table does not lock the database.
    if transaction.is_open and transaction.has_write_lock and not driver.control.has_temp_schema:
        return

    is_early = transaction.is_early or not transaction.is_open  # SQLite ignores FOR UPDATE
    try:
        take_write_lock(driver, begin)
        transaction.locked_for_read(was_early=is_early)
    except BusySnapshot:
        # Another connection has committed since this one has read. If only a savepoint has begun
        # the transaction, the program has not asked for one snapshot: begin again with a new one.
        is_wanted = driver.control.policy.is_serializable
        if is_wanted or transaction.has_work or state.begun_by_savepoint != transaction.serial:
            raise

        savepoints = list(transaction.savepoints)
        driver.commit()  # unlike a rollback, this keeps results that are still being read
        state.begun_by_savepoint = transaction.serial
        for name in savepoints:
            driver.execute(f"SAVEPOINT {quoted(name)}").close()
        take_write_lock(driver, begin)


def _can_skip(context: Context, locks: RowLocks) -> bool:
    """Whether the statement's result is known if all rows are locked; else it has to wait.

    An UPDATE or DELETE that picks its own table's rows by SKIP LOCKED changes none.
    """
    if not context.is_crud:
        return True
    table = internals.written_table(context.compiled)
    picks_rows = any(each.is_derived_from(table) for each in locks.skips_in)
    return picks_rows and not context.isinsert


def _skip_all_rows(
    context: Context, execute: Execute, statement: str, parameters: Parameters
) -> None:
    """Produce the result that a statement has when SKIP LOCKED skips every row."""
    if not context.is_crud:
        execute(statement.replace(SKIPPING_LIMIT, _NO_ROWS), parameters)
        return
    internals.set_rowcount(context, 0)
    returned = [f"NULL AS {quoted(name)}" for name in internals.result_names(context.compiled)]
    if returned:
        execute(f"SELECT {', '.join(returned)} LIMIT 0", ())
