"""A process that is to begin anew does so whatever fails while it ends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from dfslib.runtime.serving import StartAgain, serve_in_loop


class _EndsBadly:
    def app(self) -> web.Application:
        app = web.Application()
        app.cleanup_ctx.append(self._life)
        return app

    async def _life(self, _: web.Application) -> AsyncIterator[None]:
        yield
        raise OSError("the disk is gone")

    async def run_while_serving(self) -> None:
        raise StartAgain("another one leads")


def test_what_fails_at_the_end_keeps_no_process_from_beginning_anew() -> None:
    with pytest.raises(StartAgain):
        asyncio.run(serve_in_loop(_EndsBadly(), "127.0.0.1", 0, 1.0, stop=asyncio.Event()))  # type: ignore[arg-type]


def test_who_is_told_to_stop_while_it_ends_does_not_begin_anew() -> None:
    stop = asyncio.Event()

    class Stopped(_EndsBadly):
        async def _life(self, _: web.Application) -> AsyncIterator[None]:
            yield
            stop.set()

    asyncio.run(serve_in_loop(Stopped(), "127.0.0.1", 0, 1.0, stop=stop))  # type: ignore[arg-type]
