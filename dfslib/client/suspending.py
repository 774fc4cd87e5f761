"""Run blocking-style code inside an event loop without blocking the loop.

The code runs in a greenlet. To wait, it passes an awaitable to `wait`, which suspends it until the result is ready.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent import futures
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from typing import Any, Final, TypeVar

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

    if (call := _CALL.get(None)) is None:
        return asyncio.run_coroutine_threadsafe(awaited(), loop).result()
    if call.takes_cancellation():
        if isinstance(awaitable, Coroutine):
            awaitable.close()
        raise asyncio.CancelledError
    return call.result(asyncio.run_coroutine_threadsafe(awaited(), loop))


class _Call:
    """A call that runs in threads. Once it is cancelled, each thread gets one CancelledError, and can then clean up."""

    def __init__(self) -> None:
        self.cancelled: Future[Any] = Future()
        self._thread = threading.local()

    def takes_cancellation(self) -> bool:
        """Return True once in each thread after the call was cancelled."""
        if not self.cancelled.done() or hasattr(self._thread, "is_cancelled"):
            return False
        self._thread.is_cancelled = True
        return True

    def result(self, future: Future[T]) -> T:
        futures.wait([future, self.cancelled], return_when=futures.FIRST_COMPLETED)
        if not future.done() and self.takes_cancellation():
            future.cancel()
            raise asyncio.CancelledError
        return future.result()


_CALL: Final[ContextVar[_Call]] = ContextVar("call")


async def run_in_thread(function: Callable[[], T]) -> T:
    """Run `function` in a thread. Cancelling the task stops it, and the threads that it starts, at their next `wait`.

    The task ends only after the function has, so no work continues afterwards.
    """
    call, context = _Call(), copy_context()
    context.run(_CALL.set, call)
    running = asyncio.get_running_loop().run_in_executor(None, context.run, function)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        call.cancelled.set_result(None)
        while not running.done():
            with contextlib.suppress(asyncio.CancelledError):  # cancelled again; the first one is raised below
                await asyncio.wait([running])
        running.exception()  # the result of the cancellation, which asyncio would otherwise log
        raise
