"""Run blocking-style code inside an event loop without blocking the loop.

The code runs in a greenlet. To wait, it passes an awaitable to `wait`, which suspends it until the result is ready.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from greenlet import getcurrent, greenlet

T = TypeVar("T")


class _Worker(greenlet):
    """The greenlet in which `run` executes one blocking-style function."""


async def run(function: Callable[..., T], *arguments: Any, **named: Any) -> T:
    """Run `function` in a greenlet and return its result. Cancelling the task makes its `wait` raise CancelledError."""
    worker = _Worker(function)
    made = worker.switch(*arguments, **named)
    while not worker.dead:
        try:
            value = await made
        except BaseException as error:  # noqa: BLE001  # raised inside the waiting function
            made = worker.throw(error)
        else:
            made = worker.switch(value)
    result: T = made
    return result


def wait(awaitable: Awaitable[T], loop: asyncio.AbstractEventLoop) -> T:
    """Wait for `awaitable` and return its result. Call this from a function under `run`, or from another thread."""
    worker = getcurrent()
    if isinstance(worker, _Worker):
        assert worker.parent is not None
        result: T = worker.parent.switch(awaitable)
        return result

    async def awaited() -> T:
        return await awaitable

    return asyncio.run_coroutine_threadsafe(awaited(), loop).result()
