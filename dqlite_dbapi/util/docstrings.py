"""Adds declared options to docstrings, so that `help()` explains them without the manual."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping

#: Whole words that fit on a line. `textwrap` would slow the import down.
_LINE = re.compile(r"(\S.{0,87})(?: |$)")


def with_keywords[T](texts: Mapping[str, str]) -> Callable[[T], T]:
    """Return a decorator that lists `texts`, by their names, under "Keyword Args" in a docstring.

    That section comes before "Returns" and "Raises". The docstring may have begun it already.
    """

    def decorate(target: T) -> T:
        if target.__doc__ is None:  # python -OO
            return target

        docstring = inspect.cleandoc(target.__doc__)
        following = "\n\nReturns:" if "\n\nReturns:" in docstring else "\n\nRaises:"
        start, heading, end = docstring.partition(following)
        if "\nKeyword Args:" not in start:
            start += "\n\nKeyword Args:"

        for name, text in texts.items():
            start += "\n    " + "\n        ".join(_LINE.findall(f"{name}: {text}"))
        target.__doc__ = start + heading + end
        return target

    return decorate
