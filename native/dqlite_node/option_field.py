"""Declares an option of a member as a field of a dataclass, with its default, bounds and help.

The checks, the service's flags, `help(Node)` and the manual's tables are made from these fields.
"""

from __future__ import annotations

import math
from dataclasses import field, fields
from typing import Any, NamedTuple

from dqlite_node.errors import NodeError

MAX_SIZE = 2**62  #: bytes; help texts do not mention a maximum as large as this


class Option(NamedTuple):
    """The declaration of an option: its default, help text and valid values."""

    default: Any
    help: str
    metavar: str | None = None  #: the value's name in the help, which gives its unit
    default_text: str = ""  #: the default in words, if its value does not tell it
    minimum: float | None = None  #: None if the value is no number
    maximum: float = math.inf
    excludes_minimum: bool = False
    is_int: bool = False  #: whether a float is refused
    choices: tuple[object, ...] = ()
    name: str = ""  #: the keyword, if it differs from the field's name
    flag: str | None = ""  #: the service's flag, if it differs from the keyword; None: it has none
    flag_default: str = ""  #: the service's default, if it differs from that of `Node`
    is_secret: bool = False

    @property
    def description(self) -> str:
        """The help, with the bounds that a reader would not expect."""
        if not self.minimum:
            return self.help
        bounds = self._bounds(has_maximum=self.maximum < MAX_SIZE)
        return f"{self.help} {bounds[0].upper()}{bounds[1:]}."

    def problem(self, value: object) -> str | None:
        """Return what is wrong with a value; None if the option accepts it."""
        if value is None:
            return None
        if self.choices and value not in self.choices:
            return f"must be one of {', '.join(map(repr, self.choices))}, not {value!r}"
        if self.default == () and isinstance(value, str):
            return "must be a list, not a single string"
        if self.minimum is None:
            return None

        bounds = self._bounds(has_maximum=self.maximum < math.inf)
        if not isinstance(value, int | float) or (self.is_int and isinstance(value, float)):
            return f"must be {bounds}, as {'an int' if self.is_int else 'a number'}, not {value!r}"
        is_enough = value > self.minimum if self.excludes_minimum else value >= self.minimum
        return None if is_enough and value <= self.maximum else f"must be {bounds}, not {value!r}"

    def _bounds(self, *, has_maximum: bool) -> str:
        minimum = self._format(self.minimum or 0)
        if has_maximum:
            return f"from {minimum} to {self._format(self.maximum)}"
        return f"above {minimum}" if self.excludes_minimum else f"at least {minimum}"

    def _format(self, number: float) -> str:
        for unit, size in (("EiB", 2**60), ("MiB", 2**20), ("KiB", 2**10)):
            if self.metavar == "BYTES" and number >= size:
                return f"{number / size:g} {unit}"
        return str(number)


def option[T](default: T, text: str, metavar: str | None = None, **details: Any) -> T:
    """Return the field for an option; `text` is its help, and `details` are those of `Option`."""
    spec = Option(default, text, metavar, **details)
    return field(default=default, repr=not spec.is_secret, metadata={"option": spec})


def declared(owner: Any) -> dict[str, Option]:
    """Return the options of a dataclass by the names of their fields; each has its `name`."""
    specs = {each.name: each.metadata["option"] for each in fields(owner) if each.metadata}
    return {name: each._replace(name=each.name or name) for name, each in specs.items()}


def check_values(options: object, address: str | None = None) -> None:
    """Raise NodeError if a field of the dataclass `options` has a value that it does not accept."""
    for name, each in declared(options).items():
        if problem := each.problem(getattr(options, name)):
            raise NodeError(f"{each.name} {problem}", address=address)
