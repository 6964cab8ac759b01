"""The part of a dialect that keeps what its engine has read of the stored definitions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...common.meaning import ConfiguredDialect
from .stored_columns import StoredColumns


class CachingDialect(ConfiguredDialect):
    """What a step may ask of the dialect."""

    def __init__(self, **options: Any) -> None:
        """Begin without knowing a table."""
        self.stored_columns = StoredColumns()
        super().__init__(**options)

    def forget_tables(self) -> None:
        """Drop what the engine has read of the stored definitions."""
        self.stored_columns = StoredColumns()


if TYPE_CHECKING:
    from ...common.typing_aliases import Context

    class StepContext(Context):
        """One execution, as a step gets it."""

        dialect: CachingDialect
