"""Routes for datanodes and exporters: a request counts only with their signature, and the answer is signed too."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.errors import Unproven
from dfslib.model import is_exporter
from dfslib.namenode.membership.trust import Signed, Trust
from dfslib.security.signatures import Message
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler, error_response
from dfslib.wire import routes
from dfslib.wire.messages import Introduction, decode

MESSAGE_MAX: Final = 4 << 20
_WITHOUT_BODY: Final = frozenset({"GET", "HEAD"})

_OTHER_WAY_S: Final = 1.0
"""A node turns to the next namenode within a tenth of that."""


class Said(NamedTuple):
    """A request of a datanode. `by`: who has signed it."""

    request: web.Request
    body: bytes
    by: Signed

    def broke_off(self, lost: Callable[[], None]) -> None:
        """Its connection has ended: have `lost` look whether the node is gone. Where another namenode has passed it on,
        that one may have ended instead, and the node gets a moment to come by another way."""
        if routes.HEADER_RELAYED in self.request.headers:
            asyncio.get_running_loop().call_later(_OTHER_WAY_S, lost)
        else:
            lost()

    def require(self, node: str) -> None:
        """Raises Unproven where it speaks for another datanode than itself."""
        if self.by.node != node:
            raise Unproven(f"datanode {self.by.node} does not speak for datanode {node}")


def hear(
    trust: Trust,
    handler: Callable[[Said], Awaitable[web.Response]],
    *,
    check_version: Callable[[Introduction, Signed | None], None] | None = None,
    exporters: bool = False,
) -> Handler:
    """Wrap a handler of signed requests. `exporters`: it is for them, and not for datanodes.

    `check_version` is for a peer's first request, and raises VersionMismatch. It also sees unsigned requests, because a
    peer of another version may be unable to sign.
    """

    async def heard(request: web.Request) -> web.Response:
        body = b"" if request.method in _WITHOUT_BODY else await whole_body(request, MESSAGE_MAX)
        text = request.headers.get(routes.HEADER_SIGNATURE)
        by = trust.hear(text, Message(request.method, request.raw_path, body)) if text is not None else None
        if check_version is not None and (by is not None or text is None):
            check_version(decode(body, Introduction), by)
        if by is None:
            refusal = Unproven("this is for datanodes of the cluster, which sign what they say")
            return error_response(refusal, {routes.HEADER_CHALLENGE: trust.challenge})
        try:
            trust.require_worth(by)
            if is_exporter(by.node) != exporters:
                raise Unproven("datanodes and exporters have keys of their own, each for what they do")
            response = await handler(Said(request, body, by))
        except Unproven as error:  # signed, too: at nobody else's word does a datanode give its key up
            response = error_response(error, {})
        assert isinstance(response.body, bytes)
        response.headers[routes.HEADER_SIGNATURE] = trust.answer(by, response.body)
        return response

    return heard
