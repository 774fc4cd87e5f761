"""Keeps the fenced mounts of volumes from changing an export. Their writes do not pass the namenode.

The URL of a volume's mount names its generation, and `Readers` closes the connection soon after that is revoked. That
is too late for the next holder. So the exporter serves the mount of a volume only after it has asked the namenode about
all such connections, and the changes of the revoked ones have finished.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from dfslib.errors import AccessDenied, Unavailable
from dfslib.export.locks import Locks
from dfslib.wire import routes

_ADMIT_S: Final = 10.0
_FENCED: Final = "this mount of the volume is fenced"


class Fence:
    """Guards the operations of one connection. `alias` names its reader, and `locks` are its file locks."""

    def __init__(self, alias: bytes, locks: Locks | None) -> None:
        self.alias: Final = alias
        self._locks = locks
        self._is_closed = False
        self._running = 0
        self._idle = asyncio.Event()
        self._idle.set()

    @contextmanager
    def passing(self) -> Iterator[None]:
        """Count an operation as running during the block. Raises AccessDenied after `close`."""
        if self._is_closed:
            raise AccessDenied(_FENCED)
        self._running += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._running -= 1
            if not self._running:
                self._idle.set()

    async def close(self) -> None:
        """Refuse new operations, wait for the running ones, and release the locks."""
        self._is_closed = True
        await self._idle.wait()
        if self._locks is not None:
            self._locks.close()


class Fences:
    """`check` is that of `Readers`."""

    def __init__(self, check: Callable[[bytes], Awaitable[None]]) -> None:
        self._check = check
        self._of_volumes: set[Fence] = set()

    @asynccontextmanager
    async def admitted(self, alias: bytes, locks: Locks | None) -> AsyncIterator[Fence]:
        """Yield the fence of a new connection once it may be served. Raises Unavailable."""
        fence = Fence(alias, locks)
        try:
            if routes.split_generation(alias)[1]:
                self._of_volumes.add(fence)  # first, so that a later holder finds it
                await self._close_revoked()
            yield fence
        finally:
            self._of_volumes.discard(fence)

    async def _close_revoked(self) -> None:
        try:
            async with asyncio.timeout(_ADMIT_S):
                for fence in list(self._of_volumes):
                    try:
                        await self._check(fence.alias)
                    except AccessDenied:
                        await fence.close()
        except TimeoutError:
            raise Unavailable("the exporter cannot confirm that the volume's earlier mounts have stopped") from None
