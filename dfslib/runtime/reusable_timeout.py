"""A cheap timeout for waits that occur a thousand times a second.

`asyncio.timeout` creates and cancels a timer for every wait, which is a large part of a short request's cost. Here one
timer stays set, and checks whichever wait is in progress when it fires.
"""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Any


class ReusableTimeout:
    """A timeout that is reused for one wait at a time. Create it in the event loop.

    `with timeout.of(seconds):` behaves like `async with asyncio.timeout(seconds):`.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self._end_s = 0.0
        """When the timer fires and when the current wait expires, both by the loop's clock."""
        self._waiting: asyncio.Task[Any] | None = None
        self._cancelling = 0
        """The task's count of pending cancellations when the wait began."""
        self._has_expired = False

    def of(self, seconds: float) -> ReusableTimeout:
        assert self._waiting is None, "one wait at a time"
        self._end_s = self._loop.time() + seconds
        return self

    def __enter__(self) -> None:
        self._waiting = task = asyncio.current_task(self._loop)
        assert task is not None
        self._cancelling, self._has_expired = task.cancelling(), False
        if self._timer is None or self._timer_s > self._end_s:
            self._set_timer()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        task, self._waiting = self._waiting, None
        assert task is not None
        if self._has_expired and task.uncancel() <= self._cancelling and kind is asyncio.CancelledError:
            raise TimeoutError from error

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = self._loop.call_at(self._end_s, self._on_timer), self._end_s

    def _on_timer(self) -> None:
        self._timer = None
        if self._waiting is None:
            return
        if self._end_s > self._timer_s:
            self._set_timer()
        else:
            self._has_expired = True
            self._waiting.cancel()
