"""A file for `loop.sendfile` that is empty from some time on: so a call ends then, and tells how far it has come.

One that is cancelled does not tell that.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from dfslib.runtime.linux_calls import memfd_create


class ExpiringFile:
    """asyncio calls `fileno` once, and hands what it gets to each `os.sendfile`, which calls `__index__`."""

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
