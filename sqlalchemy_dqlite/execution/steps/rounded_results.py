"""Reads a rounded decimal with the places that each execution gives to `round()`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...common import internals
from ...types.decimals import ComputedNumeric

if TYPE_CHECKING:
    from sqlalchemy.sql.compiler import SQLCompiler

_MAX_PLACES = 37


class RoundedResults:
    """A copy of a compiled statement for each choice of places, which keeps its converters."""

    def __init__(self, names: list[str]) -> None:
        """Take the names of the parameters that give places."""
        self._names = names
        self._copies: dict[tuple[int, ...], SQLCompiler] = {}

    @classmethod
    def of(cls, compiled: SQLCompiler) -> RoundedResults | None:
        """Return those of a statement, or None if it has none."""
        names = [
            n for _, type_, _ in internals.results_of(compiled) for n in _names(compiled, type_)
        ]
        return cls(names) if names else None

    def apply(self, context: Any) -> None:
        """Give an execution the copy for its places."""
        choice = tuple(_places(context, name) for name in self._names)
        if choice not in self._copies:
            self._copies[choice] = internals.changed(context.compiled)
            internals.forget_result_processors(self._copies[choice])
        context.compiled = self._copies[choice]


def with_places(context: Any, type_: Any) -> Any:
    """Return the type that reads a column in one execution."""
    if not (names := _names(context.compiled, type_)):
        return type_
    return ComputedNumeric(scale=max(type_.scale, *(_places(context, name) for name in names)))


def _names(compiled: Any, type_: Any) -> list[str]:
    keys = type_.places_from if isinstance(type_, ComputedNumeric) else ()
    return [compiled.bind_names[compiled.binds[key]] for key in keys if key in compiled.binds]


def _places(context: Any, name: str) -> int:
    given = context.compiled_parameters[0].get(name)
    return min(max(given, 0), _MAX_PLACES) if isinstance(given, int) else 0
