"""A file for `loop.sendfile` that appears empty after a deadline.

The call then ends and returns the number of bytes sent, which cancelling it would not reveal.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from dfslib.runtime.linux_calls import memfd_create


class ExpiringFile:
    """A file object for `loop.sendfile` that appears empty from the time `until_s` on, which ends the transfer.

    asyncio calls `fileno` once and passes the result to every `os.sendfile`, which calls `__index__` each time.
    """

    def __init__(self, descriptor: int, until_s: float, now_s: Callable[[], float]) -> None:
        self._descriptor = descriptor
        self._empty = _empty_file()
        self._until_s = until_s
        self._now_s = now_s

    def fileno(self) -> ExpiringFile:
        return self

    def __index__(self) -> int:
        return self._descriptor if self._now_s() < self._until_s else self._empty


@cache
def _empty_file() -> int:
    return memfd_create("empty")
