"""The subclasses of SQLAlchemy's `Connection` and `RootTransaction` that a dqlite engine uses.

They report what SQLAlchemy's events do not: who has begun a transaction, what ends it, and a
call of `rollback()` on one that has already ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from types import TracebackType
from typing import TYPE_CHECKING, Any, Protocol, cast

from sqlalchemy import MetaData, PoolProxiedConnection, engine
from sqlalchemy.sql.ddl import SchemaDropper

from dqlite_dbapi import Error

from ..common import internals
from .drop_all import dropping_cycles
from .mode import choices_of, choose, state_of
from .pool_return import needs_rollback
from .table_checks import checking_at_once

if TYPE_CHECKING:
    from dqlite_dbapi.core.control import Control


#: Whether a checkout is for a `Connection`, and not for `raw_connection()`.
is_connecting = ContextVar("dqlite_is_connecting", default=False)


class Migration(Protocol):
    """A finished migration run whose transaction the program has yet to end."""

    def roll_back(self) -> None:
        """Roll back in place of the transaction; raises an error if a part is already stored."""

    def warn_if_stored(self) -> None:
        """Log what a rollback has left stored, where an exception would hide another one."""


class Transaction(engine.RootTransaction):
    """SQLAlchemy's transaction, whose rollback tells if it could not undo a migration."""

    __slots__ = ("has_begin_statement", "is_autobegun", "is_rolled_back", "migration")

    def __init__(self, connection: engine.Connection) -> None:
        self.is_autobegun = False  #: whether a statement has begun it, and not `begin()`
        self.has_begin_statement = False  #: whether the program has sent BEGIN in it, for Alembic
        self.is_rolled_back = False  #: whether `rollback()` ends it, and not `close()`
        self.migration: Migration | None = None
        super().__init__(connection)

    def commit(self) -> None:
        """Commit."""
        self.migration = None
        super().commit()

    def rollback(self) -> None:
        """Roll back. Raises Alembic's `CommandError` if a migration in it has committed."""
        if migration := self._take_migration():
            migration.roll_back()
            return
        self.is_rolled_back = True
        if control := _control_of(self.connection):
            state_of(control).last_ddl = None  # its loss is intended, and needs no warning
        super().rollback()

    def close(self) -> None:
        """End the transaction without a commit."""
        self.migration = None
        super().close()

    def __exit__(
        self,
        type_: type[BaseException] | None,
        value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        migration = self._take_migration()
        super().__exit__(type_, value, traceback)
        if migration is not None and type_ is not None:
            migration.warn_if_stored()

    def _take_migration(self) -> Migration | None:
        migration = self.migration
        self.migration = None
        return migration


class Connection(engine.Connection):
    """SQLAlchemy's connection, which also rolls back if a listener for `commit` raises.

    SQLAlchemy then ends its transaction without calling the dialect, even in `rollback()`.
    """

    # Polars recognises SQLAlchemy's connections by the module of their class.
    __module__ = engine.Connection.__module__

    #: The transaction of the last migration, if a revision has ended it and no other has begun.
    ended_by_migration: Transaction | None = None
    #: That of the last invalidated DB-API connection, whose choices the next one gets.
    last_control: Control | None = None
    is_closing = False  #: whether `close()` was called

    def __init__(self, *arguments: Any, **options: Any) -> None:
        with is_connecting.set(True):
            super().__init__(*arguments, **options)

    def close(self) -> None:
        """Roll back, and return the DB-API connection to its pool."""
        self.is_closing = True
        super().close()

    def begin(self) -> engine.RootTransaction:
        """Begin a transaction."""
        if self.get_transaction() is not None:
            return super().begin()  # which raises an error
        self.ended_by_migration = None
        return Transaction(self)

    def commit(self) -> None:
        """Commit the transaction, if there is one."""
        self.ended_by_migration = None
        super().commit()

    def rollback(self) -> None:
        """Roll back. Raises Alembic's `CommandError` if that should undo a committed migration."""
        ended = self.ended_by_migration
        if ended is not None and ended.migration is not None:
            ended.rollback()
        else:
            super().rollback()

    def execution_options(self, **options: Any) -> Connection:
        """Set execution options. Unlike with SQLAlchemy 2.0, refused ones are not recorded."""
        before = self.get_execution_options()
        try:
            super().execution_options(**options)
        except BaseException:
            internals.restore_execution_options(self, before)
            raise
        return self

    def invalidate(self, exception: BaseException | None = None) -> None:
        """Give up the DB-API connection. The next one gets its choices."""
        self.last_control = _control_of(self)
        super().invalidate(exception)

    def _revalidate_connection(self) -> PoolProxiedConnection:
        """Reconnect after a disconnect. SQLAlchemy would not set the execution options again."""
        connection = super()._revalidate_connection()
        if self.last_control is not None:
            choose(connection.control, choices_of(self.last_control))
        return connection

    def _run_ddl_visitor(self, visitorcallable: Any, element: Any, **kwargs: Any) -> None:
        visitor = checking_at_once(visitorcallable, element)
        drops_all = isinstance(element, MetaData) and issubclass(visitorcallable, SchemaDropper)
        if drops_all and kwargs.get("tables") is not None:
            kwargs["tables"] = list(kwargs["tables"])  # which may be an iterator
        with dropping_cycles(self, element, kwargs.get("tables")) if drops_all else nullcontext():
            super()._run_ddl_visitor(visitor, element, **kwargs)

    def _autobegin(self) -> None:
        super()._autobegin()
        if isinstance(transaction := self.get_transaction(), Transaction):
            transaction.is_autobegun = True

    def _commit_impl(self) -> None:
        try:
            super()._commit_impl()
        except BaseException:
            if not (self.closed or self.invalidated) and needs_rollback(self.connection):
                with suppress(Error):  # the first error is the one to show
                    self.connection.rollback()
            raise


def is_closing(connection: engine.Connection) -> bool:
    """Whether `close()` was called on a connection."""
    return isinstance(connection, Connection) and connection.is_closing


def _control_of(connection: engine.Connection) -> Control | None:
    """Return what has a connection's choices, without a reconnect; None once it is closed."""
    if connection.closed:  # the pool has reset them, and may have another user for them
        return None
    if connection.invalidated:
        return getattr(connection, "last_control", None)
    return cast("Control", connection.connection.control)


@contextmanager
def restoring_choices(connection: engine.Connection) -> Iterator[None]:
    """Undo the block's changes to how transactions begin, even if it reconnects."""
    before = choices_of(connection.connection.control)
    try:
        yield
    finally:
        if control := _control_of(connection):
            choose(control, before)
