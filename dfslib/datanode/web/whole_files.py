"""Answers that are a whole file of the disk, read a piece at a time by threads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from aiohttp import web

from dfslib.errors import InputOutput

T = TypeVar("T")

STALL_S: Final = 300
"""A client that takes less than a piece in this time is cut off."""


async def in_thread(pool: ThreadPoolExecutor, function: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(pool, function)


async def send_file(pool: ThreadPoolExecutor, read: Callable[[], bytes], response: web.StreamResponse) -> None:
    """Send what `read` gives, in threads, until that is empty; it raises InputOutput. Raises ConnectionAbortedError:
    once the headers are out, the end of the connection alone tells the client that something is missing."""
    try:
        while piece := await in_thread(pool, read):
            async with asyncio.timeout(STALL_S):
                await response.write(piece)
    except (InputOutput, TimeoutError) as error:
        raise ConnectionAbortedError(f"the answer was cut off: {error or 'the client takes nothing'}") from error
