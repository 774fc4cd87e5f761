"""Runs coroutines immediately, and turns them into tasks only if they have to wait.

A task costs two extra iterations of the event loop, which is more than most FUSE requests take. Python 3.12 has
`eager_start` for this; 3.11 has the hooks to build it ("Extending asyncio" in the documentation).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any

_Work = Coroutine[Any, Any, None]


class _Spare(_Work):
    """A placeholder coroutine for a task that is created in advance, before the coroutine it will run is known.

    The real coroutine starts outside the task but sees it as the current task, as `asyncio.timeout` requires. When the
    coroutine first suspends, this placeholder takes it over.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._handed: asyncio.Future[None] = loop.create_future()
        self._work: _Work | None = None
        self._awaited: asyncio.Future[Any] | None = None
        """The future that the work is waiting for, until it has been passed to the task."""
        self.task = loop.create_task(self)

    def hand(self, work: _Work, awaited: asyncio.Future[Any] | None) -> None:
        self._work, self._awaited = work, awaited
        if awaited is not None:
            awaited._asyncio_future_blocking = False  # as a task would, so that others can await it too
        self._handed.set_result(None)

    def send(self, value: Any) -> Any:
        if self._work is None:
            return next(iter(self._handed))
        awaited, self._awaited = self._awaited, None
        if awaited is not None and not awaited.done():
            return next(iter(awaited))
        return self._work.send(value)

    def throw(self, error: Any, *_: Any) -> Any:  # tasks throw instances
        if self._work is None:
            raise error
        if self._awaited is not None and self._awaited.cancel():  # as `Task.cancel` would have
            return self.send(None)
        self._awaited = None
        return self._work.throw(error)

    def close(self) -> None:
        if self._work is not None:
            self._work.close()

    def __await__(self) -> Generator[Any, None, None]:
        raise TypeError("this coroutine cannot be awaited: only its own task may run it")


class EagerTasks:
    """Starts coroutines eagerly. Create and close it in the event loop.

    A coroutine must not set context variables, because its first step runs in the caller's context.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._spare = _Spare(self._loop)

    def start(self, work: _Work) -> asyncio.Task[None] | None:
        """Run `work` until it waits, and return the task that continues it. The caller owns that task.

        If it finishes without waiting, return None or raise its exception. Inside another task, create an ordinary
        task.
        """
        loop, spare = self._loop, self._spare
        if asyncio.current_task(loop) is not None:
            return loop.create_task(work)
        asyncio._enter_task(loop, spare.task)
        try:
            awaited = work.send(None)
        except StopIteration:
            return None
        finally:
            asyncio._leave_task(loop, spare.task)
        spare.hand(work, awaited)
        self._spare = _Spare(loop)
        return spare.task

    async def close(self) -> None:
        self._spare.task.cancel()
        await asyncio.wait([self._spare.task])
