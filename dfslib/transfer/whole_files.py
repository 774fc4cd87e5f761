"""Stream a whole file as a response, reading chunks in worker threads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from aiohttp import web

from dfslib.errors import InputOutput

T = TypeVar("T")

STALL_S: Final = 300
"""A client that does not accept a chunk within this time is disconnected."""


async def in_thread(pool: ThreadPoolExecutor, function: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(pool, function)


async def send_file(pool: ThreadPoolExecutor, read: Callable[[], bytes], response: web.StreamResponse) -> None:
    """Call `read` in `pool` and send each chunk, until it returns b"".

    If `read` raises InputOutput or the client stalls, raise ConnectionAbortedError: after the headers are sent, only
    closing the connection can signal an incomplete response.
    """
    try:
        while piece := await in_thread(pool, read):
            async with asyncio.timeout(STALL_S):
                await response.write(piece)
    except (InputOutput, TimeoutError) as error:
        raise ConnectionAbortedError(f"response aborted: {str(error) or 'the client stopped reading'}") from error
