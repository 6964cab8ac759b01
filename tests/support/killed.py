"""Ends a function between any two of its calls, as a kill of the process would."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest


class Killed(BaseException):
    """The process ends here."""


@contextmanager
def killed_at(
    number: int, calls: Iterable[tuple[Any, str]], monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Leave the `with` block at the call with this number.

    `calls`: owners and names of the functions that count. Calls of threads that run already do not,
    such as those that read the logs of the session's members.
    """
    left = number
    others = set(threading.enumerate()) - {threading.current_thread()}

    def counted(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            nonlocal left
            if threading.current_thread() not in others:
                left -= 1
                if left == 0:
                    raise Killed
            return function(*arguments, **options)

        return call

    with monkeypatch.context() as patch, suppress(Killed):
        for owner, name in calls:
            patch.setattr(owner, name, counted(getattr(owner, name)))
        yield
