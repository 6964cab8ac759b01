"""Reads the labels of an `Enum` by a dictionary."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sqlalchemy import types

_Processor = Callable[[Any], Any]


class _Members(dict[object, object]):
    """What a processor has made of each label. One that it refuses is not kept."""

    def __init__(self, read: _Processor) -> None:
        self._read = read

    def __missing__(self, label: object) -> object:
        return self.setdefault(label, self._read(label))


def remembering(type_: types.TypeEngine[Any], read: _Processor) -> _Processor:
    """Return what reads as the type's processor `read`, but runs no Python for a known label."""
    return _Members(read).__getitem__ if type(type_) is types.Enum else read
