"""What the kernel does about ESTALE, for tests that ask a mount without one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from dfslib.errors import Stale

T = TypeVar("T")


async def again_where_stale(call: Callable[[], Awaitable[T]]) -> T:
    """The kernel looks a name up anew, and asks once more."""
    try:
        return await call()
    except Stale:
        return await call()
