"""A file for `loop.sendfile` that is empty from some time on: so a call ends then, and tells how far it has come.

One that is cancelled does not tell that.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from dfslib.runtime.linux_calls import memfd_create


class ExpiringFile:
    """It is its own descriptor, which asyncio hands to each sendfile(2) anew. That file is not its own to close."""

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
