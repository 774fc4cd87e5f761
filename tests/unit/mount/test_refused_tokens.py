"""How often a mount sends a token that the namenode has rejected. Each attempt is a line in the audit log."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server

from dfslib.errors import NoToken
from dfslib.peer.session.dialer import Dialer
from dfslib.runtime.shown_token import ShownToken
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes
from dfslib.wire.servers import identity
from dfslib.wire.versions import Role


def test_a_rejected_token_is_sent_once_a_minute_and_a_new_one_at_once(monkeypatch):
    async def test():
        loop, now_s, token, sent = asyncio.get_running_loop(), 0, "old", []
        monkeypatch.setattr(loop, "time", lambda: now_s)

        async def refuse(request):
            sent.append((now_s, request.headers["Authorization"]))
            headers = {routes.HEADER_SERVER: identity(Role.NAMENODE), routes.HEADER_ERROR: NoToken.code}
            return web.Response(status=401, headers=headers)

        app = web.Application()
        app.router.add_get(routes.SESSION, refuse)
        async with Server(app, host="127.0.0.1") as server:
            url = str(server.make_url("")).rstrip("/")
            dialer = Dialer(ShownToken(lambda: token, [url]), ClientTls())
            dialer.start()
            try:
                for second in range(300):
                    now_s, token = second, "new" if second == 299 else "old"
                    with pytest.raises(NoToken, match="does not accept"):
                        await dialer.open(url)
            finally:
                await dialer.close()
        assert len([at_s for at_s, _ in sent if 100 < at_s < 280]) == 3
        assert (len(sent), sent[-1]) == (12, (299, "Bearer new"))

    asyncio.run(test())
