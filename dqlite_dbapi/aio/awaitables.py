"""The results of `execute` and `connect`, which support both `await` and `async with`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Generic

from dqlite_dbapi.aio.cursor import AsyncCursor
from dqlite_dbapi.core.rows import R

if TYPE_CHECKING:
    from dqlite_dbapi.aio.connection import AsyncConnection


class Executing(Coroutine[Any, Any, AsyncCursor[R]]):
    """The return value of `execute`: await it for the cursor, or use it with `async with`.

    It is a coroutine, so that `asyncio.create_task` and `asyncio.run` accept it.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, AsyncCursor[R]]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, Any, AsyncCursor[R]]:
        return self._coroutine.__await__()

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """End the coroutine without running it further."""
        self._coroutine.close()

    async def __aenter__(self) -> AsyncCursor[R]:
        self._cursor = await self._coroutine
        return self._cursor

    async def __aexit__(self, *_: object) -> None:
        await self._cursor.close()


class Connecting(Coroutine[Any, Any, "AsyncConnection[R]"], Generic[R]):
    """The return value of `connect`: await it for a connection, or use it with `async with`.

    It is a coroutine, so that `asyncio.create_task` and `asyncio.run` accept it. Unlike other
    coroutines it can be awaited again, as after an error, and need not be awaited at all.
    """

    def __init__(self, connection: AsyncConnection[R]) -> None:
        self._connection = connection
        self._attempt: Coroutine[Any, Any, AsyncConnection[R]] | None = None  # that a task drives

    def __await__(self) -> Generator[Any, Any, AsyncConnection[R]]:
        return self._connection.open().__await__()

    def send(self, value: Any, /) -> Any:
        """Begin to connect, or resume that."""
        return self._step(lambda attempt: attempt.send(value))

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the attempt to connect."""
        return self._step(lambda attempt: attempt.throw(*error))

    def close(self) -> None:
        """End the attempt to connect, if one is under way."""
        if self._attempt is not None:
            self._attempt.close()
            self._attempt = None

    def _step(self, resume: Callable[[Coroutine[Any, Any, AsyncConnection[R]]], Any]) -> Any:
        if self._attempt is None:
            self._attempt = self._connection.open()
        try:
            return resume(self._attempt)
        except BaseException:  # also StopIteration, with the connection
            self._attempt = None
            raise

    async def __aenter__(self) -> AsyncConnection[R]:
        return await self

    async def __aexit__(self, *error: Any) -> None:
        try:
            await self._connection.__aexit__(*error)
        finally:
            await self._connection.close()
