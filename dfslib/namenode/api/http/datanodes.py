"""The `/cluster` routes that datanodes call: enrolment, joins, block reports and heartbeats."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
from aiohttp import web

from dfslib.namenode.access.admission import Authenticator
from dfslib.namenode.cluster.heartbeats.joining import JoinHandler
from dfslib.namenode.cluster.heartbeats.reporting import ReportHandler
from dfslib.namenode.cluster.membership.signed_requests import MESSAGE_MAX, SignedRequest, signed_handler
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import whole_body
from dfslib.wire import routes
from dfslib.wire.messages import EnrolRequest, decode


class DatanodeRoutes:
    def __init__(
        self, trust: Trust, authenticator: Authenticator, joining: JoinHandler, reporting: ReportHandler
    ) -> None:
        self._trust = trust
        self._authenticator = authenticator
        self._joining = joining
        self._reporting = reporting

    def routes(self) -> list[web.RouteDef]:
        trust, joining = self._trust, self._joining
        return [
            web.post(routes.CLUSTER_ENROL, self.enrol),
            web.post(
                routes.CLUSTER_JOIN,
                signed_handler(trust, _answering(joining.join), check_version=joining.check_version),
            ),
            web.post(routes.CLUSTER_REPORT, signed_handler(trust, _answering(self._reporting.report))),
            web.post(routes.CLUSTER_HEARTBEAT, signed_handler(trust, _answering(self._reporting.heartbeat))),
        ]

    async def enrol(self, request: web.Request) -> web.Response:
        message = decode(await whole_body(request, MESSAGE_MAX), EnrolRequest)
        vouches = partial(self._authenticator.vouches, request)
        return answer_json(await self._joining.enrol(message, request.remote or "", vouches))


def _answering(
    handler: Callable[[SignedRequest], Awaitable[msgspec.Struct]],
) -> Callable[[SignedRequest], Awaitable[web.Response]]:
    async def answer(signed: SignedRequest) -> web.Response:
        return answer_json(await handler(signed))

    return answer
