"""Wraps the routes for datanodes and exporters: requests must be signed, and responses are signed too."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.errors import Unproven
from dfslib.model import ServerKind, kind_of
from dfslib.namenode.cluster.membership.trust import Signed, Trust
from dfslib.security.signatures import Message
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler, error_response
from dfslib.wire import routes
from dfslib.wire.messages import Introduction, decode

MESSAGE_MAX: Final = 4 << 20
_WITHOUT_BODY: Final = frozenset({"GET", "HEAD"})

_RECONNECT_S: Final = 1.0
"""How long a node has to reconnect after its relay was lost. It switches namenodes within a tenth of this time."""


class SignedRequest(NamedTuple):
    """A request from a datanode or exporter whose signature has been verified. `by` is the signer."""

    request: web.Request
    body: bytes
    by: Signed

    def disconnected(self, lost: Callable[[], None]) -> None:
        """Call `lost` because the request's connection has closed.

        If another namenode relayed the request, the relay may have died instead. The call is then delayed, to give the
        node time to reconnect through another namenode.
        """
        if routes.HEADER_RELAYED in self.request.headers:
            asyncio.get_running_loop().call_later(_RECONNECT_S, lost)
        else:
            lost()

    def require(self, node: str) -> None:
        """Raise Unproven unless `node` is the request's signer."""
        if self.by.node != node:
            raise Unproven(f"datanode {self.by.node} cannot send requests on behalf of datanode {node}")


def signed_handler(
    trust: Trust,
    handler: Callable[[SignedRequest], Awaitable[web.Response]],
    *,
    check_version: Callable[[Introduction, Signed | None], None] | None = None,
    kind: ServerKind = ServerKind.DATANODE,
) -> Handler:
    """Wrap a handler of signed requests. The route is only for servers of this `kind`.

    `check_version` is for a peer's first request, and raises VersionMismatch. It also sees unsigned requests, because a
    peer of another version may be unable to sign.
    """

    async def verified(request: web.Request) -> web.Response:
        body = b"" if request.method in _WITHOUT_BODY else await whole_body(request, MESSAGE_MAX)
        text = request.headers.get(routes.HEADER_SIGNATURE)
        by = trust.verify(text, Message(request.method, request.raw_path, body)) if text is not None else None
        if check_version is not None and (by is not None or text is None):
            check_version(decode(body, Introduction), by)
        if by is None:
            refusal = Unproven("this route requires a request signed by one of the cluster's datanodes or exporters")
            return error_response(refusal, {routes.HEADER_CHALLENGE: trust.challenge})
        try:
            trust.require_valid_key(by)
            if kind_of(by.node) is not kind:
                raise Unproven(f"this route is for {kind}s, and the key belongs to another kind of server")
            response = await handler(SignedRequest(request, body, by))
        except Unproven as error:  # signed too: a datanode discards its key only on an authentic refusal
            response = error_response(error, {})
        assert isinstance(response.body, bytes)
        response.headers[routes.HEADER_SIGNATURE] = trust.answer(by, response.body)
        return response

    return verified
