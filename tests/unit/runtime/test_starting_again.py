"""A process that is to begin anew does so whatever fails while it ends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from dfslib.errors import InputOutput
from dfslib.runtime.serving import RestartProcess, serve_in_loop


class _EndsBadly:
    error: Exception

    def app(self) -> web.Application:
        app = web.Application()
        app.cleanup_ctx.append(self._life)
        return app

    async def _life(self, _: web.Application) -> AsyncIterator[None]:
        yield
        raise self.error

    async def run_while_serving(self) -> None:
        raise RestartProcess("another one leads")


@pytest.mark.parametrize(
    ("error", "has_traceback"), [(OSError("no disk"), False), (InputOutput("no sync"), False), (KeyError("bug"), True)]
)
def test_what_fails_at_the_end_keeps_no_process_from_beginning_anew(
    error: Exception, has_traceback: bool, caplog: pytest.LogCaptureFixture
) -> None:
    node = _EndsBadly()
    node.error = error
    with pytest.raises(RestartProcess):
        asyncio.run(serve_in_loop(node, "127.0.0.1", 0, 1.0, stop=asyncio.Event()))  # type: ignore[arg-type]
    assert str(error) in caplog.text
    assert ("Traceback" in caplog.text) == has_traceback


def test_who_is_told_to_stop_while_it_ends_does_not_begin_anew() -> None:
    stop = asyncio.Event()

    class Stopped(_EndsBadly):
        async def _life(self, _: web.Application) -> AsyncIterator[None]:
            yield
            stop.set()

    asyncio.run(serve_in_loop(Stopped(), "127.0.0.1", 0, 1.0, stop=stop))  # type: ignore[arg-type]


def test_a_successor_that_ends_badly_lets_the_first_application_end() -> None:
    stop, ended = asyncio.Event(), []
    leader = _EndsBadly()
    leader.error = InputOutput("no sync")

    class Member:
        def app(self) -> web.Application:
            app = web.Application()
            app.on_cleanup.append(self._end)
            return app

        async def _end(self, _: web.Application) -> None:
            ended.append(self)

        async def successor(self) -> web.Application:
            stop.set()
            return leader.app()

    with pytest.raises(InputOutput):
        asyncio.run(serve_in_loop(Member(), "127.0.0.1", 0, 1.0, stop=stop))  # type: ignore[arg-type]
    assert ended
