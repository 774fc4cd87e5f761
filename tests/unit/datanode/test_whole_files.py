"""An answer whose headers are out: what goes wrong then ends the connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import web

from dfslib.errors import InputOutput
from dfslib.transfer import whole_files


class Client(web.StreamResponse):
    """Takes the first piece."""

    taken = b""

    async def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.taken:
            await asyncio.Event().wait()
        self.taken += data


def damaged() -> bytes:
    raise InputOutput("the disk failed")


@pytest.mark.parametrize("read", [lambda: b"piece", damaged])
def test_the_connection_ends(read: Callable[[], bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(whole_files, "STALL_S", 0.01)
    with ThreadPoolExecutor(1) as pool, pytest.raises(ConnectionAbortedError):
        asyncio.run(whole_files.send_file(pool, read, Client()))
