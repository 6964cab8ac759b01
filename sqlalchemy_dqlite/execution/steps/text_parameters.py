"""Makes texts of the times and decimals that a statement writes to columns of text.

The driver cannot know their columns. It would drop the offset of a time, and store 5.00 as `5.0`.
"""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from sqlalchemy import Enum, String

from ...common.meaning import meaning_of
from ...types.colspecs import stored_type
from .stored_tables import control_of

if TYPE_CHECKING:
    from sqlalchemy.sql.compiler import SQLCompiler

    from ...common.typing_aliases import Context

_USUAL = frozenset({str, type(None)})


class TextParameters:
    """The parameters of type `String` in an INSERT or UPDATE."""

    def __init__(self, keys: list[Any]) -> None:
        """Take their positions or names."""
        self._keys = keys
        self._values = itemgetter(keys[0], *keys)  # a tuple even for one key

    @classmethod
    def of(cls, compiled: SQLCompiler) -> TextParameters | None:
        """Return them, or None if the statement has none."""
        dialect = compiled.dialect
        is_write = compiled.isinsert or compiled.isupdate
        if not (is_write and meaning_of(dialect).translates_expressions):
            return None
        names = {
            name
            for bind, name in compiled.bind_names.items()
            if isinstance(type_ := stored_type(bind.type, dialect), String)
            and not isinstance(type_, Enum)
        }
        moving = {compiled.bind_names[each] for each in compiled.post_compile_params}
        moving |= {compiled.bind_names[each] for each in compiled.literal_execute_params}
        keys = []
        for at, name in enumerate(compiled.positiontup or ()):
            if name in moving:  # the list of an IN shifts all later ones
                break
            keys += [at] * (name in names)
        return cls(keys) if keys else None

    def apply(self, context: Context) -> None:
        """Convert the values of one execution, unless the program has adapters for them."""
        rows: Any = context.parameters
        if _USUAL.issuperset(map(type, chain.from_iterable(map(self._values, rows)))):
            return
        control, converted = control_of(context), [list(row) for row in rows]
        for row in converted:
            for at in self._keys:
                if isinstance(value := row[at], datetime | Decimal) and control.is_plain(value):
                    row[at] = format(value, "f") if isinstance(value, Decimal) else str(value)
        context.parameters = list(map(tuple, converted))
