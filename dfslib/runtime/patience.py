"""Time limits for waits that follow each other a thousand times a second.

`asyncio.timeout` makes a timer for each and takes it back, which is much of what a short exchange costs. Here one timer
stays, and looks at whichever wait there is when it is due.
"""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Any


class Patience:
    """`with patience.of(seconds):` does what `async with asyncio.timeout(seconds):` does, for one wait at a time. To be
    made in the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self._end_s = 0.0
        """Both by the loop's clock."""
        self._waiting: asyncio.Task[Any] | None = None
        self._cancelling = 0
        """How often others had cancelled that task when its wait began."""
        self._has_ended = False

    def of(self, seconds: float) -> Patience:
        assert self._waiting is None, "one wait at a time"
        self._end_s = self._loop.time() + seconds
        return self

    def __enter__(self) -> None:
        self._waiting = task = asyncio.current_task(self._loop)
        assert task is not None
        self._cancelling, self._has_ended = task.cancelling(), False
        if self._timer is None or self._timer_s > self._end_s:
            self._set_timer()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        task, self._waiting = self._waiting, None
        assert task is not None
        if self._has_ended and task.uncancel() <= self._cancelling and kind is asyncio.CancelledError:
            raise TimeoutError from error

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = self._loop.call_at(self._end_s, self._look), self._end_s

    def _look(self) -> None:
        self._timer = None
        if self._waiting is None:
            return
        if self._end_s > self._timer_s:
            self._set_timer()
        else:
            self._has_ended = True
            self._waiting.cancel()
