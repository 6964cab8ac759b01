"""The inspector of an engine, which takes no write lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from sqlalchemy.engine import reflection

from ..common.driver_calls import driver_connection
from ..transactions.active_migrations import run_on_database_of
from ..transactions.connection import restoring_choices
from ..transactions.mode import TransactionSettings, state_of

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection


class DqliteInspector(reflection.Inspector):
    """Reflects an engine without the write lock, however the program's transactions begin.

    Reflection of a connection is part of the program's transaction, and begins it as usual.
    In a revision, an engine is reflected on the migration's connection, which sees its changes.
    """

    @contextmanager
    def _operation_context(self) -> Iterator[Connection]:
        with super()._operation_context() as connection:
            if connection is self.bind:
                yield connection
                return

            driver = driver_connection(connection.connection)
            if (run := run_on_database_of(driver)) is not None:
                yield run.connection
                return

            state = state_of(driver.control)
            with restoring_choices(connection), driver.control.autocommit_reads():
                state.settings = TransactionSettings(read_only=state.settings.read_only)
                yield connection
