"""Resolves the column that each operation of a batch refers to, and its final name."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy.exc import OperationalError

from dqlite_dbapi import errors
from dqlite_dbapi.sql.identifiers import fold


class NoSuchColumnError(OperationalError, KeyError):
    """A batch names a column that the table lacks. Alembic's own batch mode raises `KeyError`."""


class NoSuchIndexError(OperationalError, ValueError):
    """A batch drops an index that is missing. Alembic's own batch mode raises `ValueError`."""


class Operation(NamedTuple):
    """A call of a method of Alembic's `DefaultImpl`, as batch mode records it."""

    method: str
    args: tuple[Any, ...]
    options: dict[str, Any]

    @property
    def column_name(self) -> str | None:
        """The column that is added, altered or dropped."""
        if self.method not in ("add_column", "alter_column", "drop_column"):
            return None
        return str(getattr(self.args[1], "name", self.args[1]))


@dataclass(eq=False)
class Slot:
    """Tracks a column through a batch. `key` is its original name, which operations use."""

    key: str
    name: str
    is_new: bool = False
    is_dropped: bool = False


class Columns:
    """The columns of a table, before and after a batch.

    Raises `OperationalError`, as ALTER TABLE does, for an unknown column or a duplicate name.
    """

    def __init__(self, table: str, names: Iterable[str], operations: Sequence[Operation]) -> None:
        self._table = table
        self.slots = [Slot(name, name) for name in names]
        #: The column of each operation; None if it has none, or has nothing to do.
        self.targets = [self._resolve(operation) for operation in operations]
        self.final = [slot for slot in self.slots if not slot.is_dropped]
        seen = set()
        for slot in self.final:
            if fold(slot.name) in seen:
                raise self._error(f"duplicate column name: {slot.name}")
            seen.add(fold(slot.name))

    def find(self, name: str, *, to_rename: bool = False) -> Slot | None:
        """Return the column that had this name first, or else the one that has it now."""
        live = [slot for slot in reversed(self.slots) if not slot.is_dropped]
        original = [slot for slot in live if fold(slot.key) == fold(name)]
        current = [slot for slot in live if fold(slot.name) == fold(name)]
        if to_rename and original and original[0] not in current:  # that column was renamed already
            original, current = current, original
        return next(iter(original + current), None)

    @property
    def final_names(self) -> dict[str, str]:
        """The final name for each folded name by which an operation may call a column."""
        return {fold(slot.key): slot.name for slot in self.final}

    @property
    def outdated_names(self) -> dict[str, str]:
        """The part of `final_names` that no column has at the end. SQL text uses final names."""
        current = {fold(slot.name) for slot in self.final}
        return {old: new for old, new in self.final_names.items() if old not in current}

    def _resolve(self, operation: Operation) -> Slot | None:
        name = operation.column_name
        options = operation.options
        if name is None:
            return None

        if operation.method == "add_column":
            exists = any(fold(s.name) == fold(name) and not s.is_dropped for s in self.slots)
            if exists and options.get("if_not_exists"):
                return None
            self.slots.append(Slot(name, name, is_new=True))
            return self.slots[-1]

        slot = self.find(name, to_rename=options.get("name") is not None)
        if slot is None:
            if options.get("if_exists"):
                return None
            raise self._error(f'no such column: "{name}"', NoSuchColumnError)
        if operation.method == "drop_column":
            slot.is_dropped = True
        elif options.get("name") is not None:
            slot.name = str(options["name"])
        return slot

    def _error(
        self, message: str, kind: type[OperationalError] = OperationalError
    ) -> OperationalError:
        return kind(f"ALTER TABLE {self._table}", None, errors.OperationalError(message))
