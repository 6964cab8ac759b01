"""Keeps adapters from running twice: one that reads a file would find it empty."""

from __future__ import annotations

from collections.abc import Sequence


class _Adapted:
    """The result of an adapter, as a parameter that no adapter converts again."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __conform__(self, _protocol: object) -> object:
        return self._value


def as_adapted(values: Sequence[object], adapted: Sequence[object]) -> list[object]:
    """Return parameters that stand for `adapted`, which the adapters have made of `values`."""
    # `__conform__` cannot return None.
    return [
        old if new is old or new is None else _Adapted(new)
        for old, new in zip(values, adapted, strict=True)
    ]
