"""Routes for datanodes alone: what they say is heard only with their signature, and the answer has one, too.

Until the cluster's level asks for it, what is not signed is heard as well, from builds of before.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.errors import Unproven
from dfslib.model import is_exporter
from dfslib.namenode.membership.trust import Signed, Trust
from dfslib.namenode.upgrade.level import Level
from dfslib.security.signatures import Message
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler, error_response
from dfslib.wire import routes
from dfslib.wire.features import NODE_KEYS

_MESSAGE_MAX: Final = 4 << 20
_WITHOUT_BODY: Final = frozenset({"GET", "HEAD"})

_OTHER_WAY_S: Final = 1.0
"""A node turns to the next namenode within a tenth of that."""


class Said(NamedTuple):
    """A request of a datanode. `by`: who has signed it; None where it has none, and none is demanded."""

    request: web.Request
    body: bytes
    by: Signed | None

    def broke_off(self, lost: Callable[[], None]) -> None:
        """Its connection has ended: have `lost` look whether the node is gone. Where another namenode has passed it on,
        that one may have ended instead, and the node gets a moment to come by another way."""
        if routes.HEADER_RELAYED in self.request.headers:
            asyncio.get_running_loop().call_later(_OTHER_WAY_S, lost)
        else:
            lost()

    def require(self, node: str) -> None:
        """Raises Unproven where it speaks for another datanode than itself."""
        if self.by is not None and self.by.node != node:
            raise Unproven(f"datanode {self.by.node} does not speak for datanode {node}")


def hear(
    trust: Trust,
    level: Level,
    handler: Callable[[Said], Awaitable[web.Response]],
    *,
    unsigned: bool = False,
    exporters: bool = False,
) -> Handler:
    """`unsigned`: the handler itself decides about what is not signed. `exporters`: it is for them, and not for
    datanodes."""

    async def heard(request: web.Request) -> web.Response:
        body = b"" if request.method in _WITHOUT_BODY else await whole_body(request, _MESSAGE_MAX)
        text = request.headers.get(routes.HEADER_SIGNATURE)
        message = Message(request.method, request.raw_path, body)
        by = trust.hear(text, message) if text is not None else None
        if by is None and (text is not None or (level.has(NODE_KEYS) and not unsigned)):
            error = Unproven("this is for datanodes of the cluster, which sign what they say")
            return error_response(error, {routes.HEADER_CHALLENGE: trust.challenge})
        try:
            if by is not None:
                trust.require_worth(by)
                if is_exporter(by.node) != exporters:
                    raise Unproven("datanodes and exporters have keys of their own, each for what they do")
            response = await handler(Said(request, body, by))
        except Unproven as error:  # signed, too: at nobody else's word does a datanode give its key up
            response = error_response(error, {routes.HEADER_CHALLENGE: trust.challenge} if by is None else {})
        if by is not None:
            assert isinstance(response.body, bytes)
            response.headers[routes.HEADER_SIGNATURE] = trust.answer(by, response.body)
        return response

    return heard
