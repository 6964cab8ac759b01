"""Makes FastAPI commit the work of `Depends(pool)` before it sends the response.

FastAPI ends a generator only after the response and its background tasks, which may still use the
connection. So the pool declares a dependency of its own, which ends with the handler and commits.
FastAPI finds it in the pool's signature.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar

from dqlite_dbapi.util.escaping import get_logger

F = TypeVar("F", bound=Callable[..., Any])
_log = get_logger("dqlite_dbapi.pool")
#: The first release of FastAPI in which dependencies have a `scope`.
_HAS_SCOPES = (0, 121)
#: From the first of these releases to before the second, all dependencies end before the response.
_ENDS_EARLY = ((0, 106), (0, 118))


def without_parameters(method: F) -> F:
    """Hide the parameters of `method`, which frameworks would expect from the HTTP client."""
    itself = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    method.__dict__["__signature__"] = inspect.Signature([itself])
    return method


class DependencySignature:
    """A pool's `__signature__`. If the program uses FastAPI, it has the parameter `_in_use`."""

    def __init__(self, commit: Callable[[], object]) -> None:
        """`commit`: a generator function that yields the value for `_in_use`, and then commits."""
        self._commit = commit

    def __get__(self, pool: object, owner: type) -> inspect.Signature | None:
        # The `__call__` of a subclass does not take the parameter.
        is_ours = pool is not None and hasattr(owner.__call__, "__signature__")
        return _signature(self._commit) if is_ours and "fastapi" in sys.modules else None


@cache
def _signature(commit: Callable[[], object]) -> inspect.Signature | None:
    """Return a signature that depends on `commit`, or None if FastAPI is too old for that."""
    fastapi = sys.modules["fastapi"]
    version = tuple(map(int, re.findall(r"\d+", fastapi.__version__)[:2]))
    if version < _HAS_SCOPES:
        if not _ENDS_EARLY[0] <= version < _ENDS_EARLY[1]:
            _log.warning(
                "with FastAPI %s, Depends(pool) commits after the response: call commit() in each"
                " handler that writes, or upgrade to FastAPI 0.121 or later",
                fastapi.__version__,
            )
        return None

    ends_with_handler = fastapi.Depends(commit, scope="function", use_cache=False)

    # FastAPI does not let a generator depend directly on one that ends before it.
    async def pass_on(lent: Any = ends_with_handler) -> Any:
        return lent

    default = fastapi.Depends(pass_on, use_cache=False)
    return inspect.Signature(
        [inspect.Parameter("_in_use", inspect.Parameter.KEYWORD_ONLY, default=default)]
    )
