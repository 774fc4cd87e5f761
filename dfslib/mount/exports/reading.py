"""Reads one open exported file, with read-ahead for sequential reads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from dfslib.wire.exports import READ_MAX

_AHEAD: Final = 4
"""The number of blocks to read ahead: 4 MiB."""

Fetch = Callable[[int, int], Awaitable[bytes]]
"""(start, end) -> bytes, fewer at the end of the file."""


class Reading:
    def __init__(self, fetch: Fetch, size: int, content: bytes | None = None) -> None:
        """`size` is the file's size at open, which limits read-ahead. `content` is its whole content, if known."""
        self._fetch = fetch
        self._size = size
        self._content = content
        self._blocks: dict[int, asyncio.Task[bytes]] = {}
        """Fetched and pending blocks of READ_MAX bytes, by index."""
        self._expected = 0
        """The offset of the next sequential read."""

    def forget(self) -> None:
        """Drop cached data after the content has changed. Pending fetches continue, since a read may wait for them."""
        self._blocks.clear()
        self._content = None

    def cached_data(self, offset: int, size: int) -> bytes | None:
        """Return the data if it is cached and no read-ahead is due, else None."""
        if self._content is not None:
            return self._content[offset : offset + size]
        number, start = divmod(offset, READ_MAX)
        block = self._blocks.get(number)
        if block is None or start + size > READ_MAX or not block.done() or block.cancelled() or block.exception():
            return None
        last = min(number + _AHEAD, (self._size - 1) // READ_MAX)
        if last > number and last not in self._blocks:
            return None  # `read` will extend the read-ahead
        self.expect(offset + size)
        return block.result()[start : start + size]

    def is_sequential(self, offset: int) -> bool:
        """Return whether a read at `offset` is sequential."""
        return offset == self._expected or offset // READ_MAX in self._blocks

    def expect(self, offset: int) -> None:
        self._expected = offset

    async def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes, or fewer at the end of the file. Raises the errors of `fetch`."""
        if (known := self.cached_data(offset, size)) is not None:
            return known
        is_sequential = self.is_sequential(offset)
        self.expect(offset + size)
        if not is_sequential:
            return await self._directly(offset, size)
        parts: list[bytes] = []
        while size:
            number, start = divmod(offset, READ_MAX)
            part = (await self._block(number))[start : start + size]
            parts.append(part)
            offset, size = offset + len(part), size - len(part)
            if len(part) + start < READ_MAX:
                break
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def _directly(self, offset: int, size: int) -> bytes:
        found = await self._fetch(offset, offset + size)
        while len(found) < size and len(found) % READ_MAX == 0 and found:  # a reply holds at most READ_MAX bytes
            more = await self._fetch(offset + len(found), offset + size)
            if not more:
                break
            found += more
        return found

    async def _block(self, number: int) -> bytes:
        for known in [known for known in self._blocks if not number - 1 <= known <= number + _AHEAD]:
            del self._blocks[known]  # not cancelled, as in `forget`
        task = self._begin(number)
        for ahead in range(number + 1, min(number + 1 + _AHEAD, -(-self._size // READ_MAX))):
            self._begin(ahead)
        try:
            return await asyncio.shield(task)  # another read may wait for it too
        except BaseException:
            if task.done() and self._blocks.get(number) is task:
                del self._blocks[number]
            raise

    def _begin(self, number: int) -> asyncio.Task[bytes]:
        task = self._blocks.get(number)
        if task is None:
            task = asyncio.ensure_future(self._whole(number))
            task.add_done_callback(_retrieve_exception)
            self._blocks[number] = task
        return task

    async def _whole(self, number: int) -> bytes:
        return await self._fetch(number * READ_MAX, (number + 1) * READ_MAX)


def _retrieve_exception(task: asyncio.Task[bytes]) -> None:
    """Retrieve a fetch's exception, so that asyncio does not log a failed read-ahead that nobody needed."""
    if not task.cancelled():
        task.exception()
