"""A mount whose token the namenode refuses: at its start, and while it is in use."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from dfslib.errors import AccessDenied, DfsError, NoToken, TokenRefused
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.shown_token import TokenSource
from dfslib.runtime.system import CHANCE, CLOCK
from dfslib.wire import routes
from dfslib.wire import session as wire
from tests.deadline import DEADLINE_S
from tests.unit.datanode.fake_cluster import name_role
from tests.unit.vfs.test_session import Listener, Namenode, look


@asynccontextmanager
async def session_with(namenode: Namenode, listener: Listener, token: TokenSource) -> AsyncIterator[SessionClient]:
    """Not started yet."""
    app = web.Application()
    app.add_routes([web.get(routes.SESSION, namenode.session)])
    app.on_response_prepare.append(name_role)
    async with asyncio.timeout(DEADLINE_S), TestServer(app) as server:
        session = SessionClient(str(server.make_url("/")), "test", listener, DEADLINE_S, CHANCE, CLOCK, token)
        try:
            yield session
        finally:
            await session.close()


@pytest.mark.parametrize(
    ("refusal", "token", "says"),
    [
        (NoToken, lambda: "", "requires a token: run `dfs login "),
        (NoToken, "dfs_0_secret", "does not accept the given token"),
        (AccessDenied, "dfs_0_secret", "refuses this mount"),
    ],
)
def test_one_that_is_refused_at_its_start_ends(refusal: type[DfsError], token: TokenSource, says: str) -> None:
    async def run() -> None:
        namenode = Namenode()
        namenode.refuses_with = refusal
        async with session_with(namenode, Listener(), token) as session:
            with pytest.raises(refusal, match=says) as refused:
                await session.start()
        assert "secret" not in f"{refused.value!r}{refused.value.__cause__!r}"

    asyncio.run(run())


def test_one_that_is_refused_in_use_waits_for_another_token(caplog: pytest.LogCaptureFixture) -> None:
    """It is read anew each time. What the mount is to do waits as well, and is done once."""
    tokens = iter(["dfs_1_secret"] * 4 + ["dfs_2_secret"])

    async def run() -> None:
        namenode, listener = Namenode(), Listener()
        namenode.refuses_with, namenode.token = NoToken, "dfs_1_secret"
        async with session_with(namenode, listener, lambda: next(tokens)) as session:
            await session.start()
            await session.call(look(0))
            namenode.token = "dfs_2_secret"
            await namenode.cut()
            await session.call(look(1))
            assert session.refusal is None
            assert [refusal.errno for refusal in listener.refusals] == [errno.EACCES]
            assert list(dict.fromkeys(namenode.shown)) == ["Bearer dfs_1_secret", "Bearer dfs_2_secret"]
            assert namenode.shown.count("Bearer dfs_2_secret") == 1  # how often the refused one is sent depends on time
            assert namenode.taken == [look(0), look(1)]

    caplog.set_level(logging.INFO)
    asyncio.run(run())
    assert caplog.text.count("does not accept the given token") == 1
    assert "token accepted again" in caplog.text
    assert "secret" not in caplog.text


def test_what_is_refused_in_a_session_ends_the_connection_and_may_be_tried_again() -> None:
    """Else the kernel would go on with what it has, and what programs have written would be given up."""

    async def run() -> None:
        namenode = Namenode()
        namenode.answer = lambda _, request: NoToken() if request.operation == look(1) else wire.Done()
        listener = Listener()
        async with session_with(namenode, listener, "dfs_1_secret") as session:
            await session.start()
            with pytest.raises(TokenRefused) as refused:
                await session.call(look(1))
            await listener.gone.wait()
            assert refused.value.retryable
            assert refused.value.errno == errno.EACCES

    asyncio.run(run())


def test_a_redirect_takes_the_token_nowhere() -> None:
    async def run() -> None:
        elsewhere, other = Namenode(), web.Application()
        other.add_routes([web.get(routes.SESSION, elsewhere.session)])
        async with asyncio.timeout(DEADLINE_S), TestServer(other) as target:

            async def redirect(_: web.Request) -> web.StreamResponse:
                raise web.HTTPTemporaryRedirect(target.make_url(routes.SESSION))

            app = web.Application()
            app.add_routes([web.get(routes.SESSION, redirect)])
            async with TestServer(app) as server:
                session = SessionClient(
                    str(server.make_url("/")), "test", Listener(), 1.0, CHANCE, CLOCK, "dfs_1_secret"
                )
                with contextlib.suppress(DfsError):
                    await session.start()
                await session.close()
        assert set(elsewhere.shown) <= {None}

    asyncio.run(run())
    gc.collect()  # a connection that was not closed says so here, and not in a later test
