"""Lets a function know whether an argument was passed, although its default is a plain value."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


class DefaultText(str):
    """A default string, which an option of the connection overrides."""

    __slots__ = ()


class DefaultSeconds(float):
    """A default duration, which an option of the connection overrides."""


def is_given(argument: object) -> bool:
    """Return whether the caller has passed `argument`, even if it equals the default."""
    return not isinstance(argument, DefaultText | DefaultSeconds)


def plain_defaults(function: F) -> F:
    """Make `inspect.signature` show such defaults as `str` and `float`, which tools expect."""
    signature = inspect.signature(function)
    plain: dict[type, type] = {DefaultText: str, DefaultSeconds: float}
    parameters = []
    for parameter in signature.parameters.values():
        kind = plain.get(type(parameter.default))
        if kind is None:
            parameters.append(parameter)
        else:
            parameters.append(parameter.replace(default=kind(parameter.default)))

    vars(function)["__signature__"] = signature.replace(parameters=parameters)
    return function
