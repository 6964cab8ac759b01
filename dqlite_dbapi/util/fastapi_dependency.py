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
from typing import Any

from dqlite_dbapi.errors import NotSupportedError

#: The first release of FastAPI in which dependencies have a `scope`.
_HAS_SCOPES = (0, 121)
#: From the first of these releases to before the second, all dependencies end before the response.
_ENDS_EARLY = ((0, 106), (0, 118))


def without_parameters[F: Callable[..., Any]](method: F) -> F:
    """Hide the parameters of `method`, which frameworks would expect from the HTTP client."""
    itself = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    method.__dict__["__signature__"] = inspect.Signature([itself])
    return method


class DependencySignature:
    """A pool's `__signature__`. If the program uses FastAPI, it has the parameter `_in_use`."""

    def __init__(self, commit: Callable[[], object]) -> None:
        """`commit`: a generator function that yields the value for `_in_use`, and then commits."""
        self._commit = commit

    def __get__(self, pool: Any, owner: type) -> inspect.Signature | None:
        """Raises `NotSupportedError` if FastAPI would send a response before its commit."""
        # The `__call__` of a subclass does not take the parameter.
        is_ours = pool is not None and hasattr(owner.__call__, "__signature__")
        if not is_ours or "fastapi" not in sys.modules:
            return None

        release = sys.modules["fastapi"].__version__
        version = tuple(map(int, re.findall(r"\d+", release)[:2]))
        if version >= _HAS_SCOPES:
            return _signature(self._commit)
        if _ENDS_EARLY[0] <= version < _ENDS_EARLY[1] or pool._options.autocommit:
            return None
        raise NotSupportedError(
            f"with FastAPI {release}, Depends(pool) would commit after the response, so a client"
            " could get 200 for a write that fails",
            hint="upgrade to FastAPI 0.121 or later, or use pool.connection() in each handler",
        )


@cache
def _signature(commit: Callable[[], object]) -> inspect.Signature:
    """Return a signature that depends on `commit`."""
    fastapi = sys.modules["fastapi"]
    ends_with_handler = fastapi.Depends(commit, scope="function", use_cache=False)

    # FastAPI does not let a generator depend directly on one that ends before it.
    async def pass_on(lent: Any = ends_with_handler) -> Any:
        return lent

    default = fastapi.Depends(pass_on, use_cache=False)
    return inspect.Signature(
        [inspect.Parameter("_in_use", inspect.Parameter.KEYWORD_ONLY, default=default)]
    )
