"""Lets one coroutine use either the blocking or the asyncio driver."""

import inspect


async def done(value):
    """Return the result of a call, which may have to be awaited."""
    return await value if inspect.isawaitable(value) else value


async def within(manager, body):
    """Await `body(value)` inside a context manager of either kind."""
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            return await body(value)
    with manager as value:
        return await body(value)


def block_on(coroutine):
    """Run code that only uses the blocking driver, and so never waits for an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the coroutine waits for an event loop")
