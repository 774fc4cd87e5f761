"""`/cluster/host`: the heartbeat of a host's volume plugin."""

from __future__ import annotations

from functools import partial

import msgspec
from aiohttp import web

from dfslib.errors import AccessDenied, InvalidArgument
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.api.http.agents import extend_token
from dfslib.namenode.cluster.health.services import Service, Services
from dfslib.namenode.operations.volumes.rights import covers_definitions
from dfslib.runtime.clocks import Clock
from dfslib.tree.tokens import find_token
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.params import Params
from dfslib.wire.services import AGENT, NAME_MAX
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import Version
from dfslib.wire.volumes import DEFINITIONS


def host_route(engine: MetadataEngine, services: Services, clock: Clock) -> web.RouteDef:
    async def heartbeat(request: web.Request) -> web.Response:
        params = Params(request.rel_url.raw_query_string, allowed("POST", routes.CLUSTER_HOST))
        who = principal_of(request)
        require_writing(who)
        if not engine.read(partial(covers_definitions, who=who, definitions=DEFINITIONS)):  # or any tenant could alarm
            raise AccessDenied(f"the cluster monitors only hosts whose token may write {DEFINITIONS}")
        host = params.text("host") or ""
        if not 0 < len(host.encode()) <= NAME_MAX or not host.isprintable():
            raise InvalidArgument(f"parameter 'host' must have 1 to {NAME_MAX} printable characters")
        try:
            version = msgspec.convert(params.text("version") or "", Version)
        except UNDECODABLE:
            raise InvalidArgument("parameter 'version' must be a release, such as 0.4.0") from None
        token = engine.read(lambda txn: find_token(txn, who.token)) if who.token else None
        service = Service(AGENT, host, host, version, node=token.agent if token else "")
        await services.heartbeat(service, is_leaving=params.flag("leaving"))
        if service.node:  # its volumes must go on without the agent's task, as on a drained host
            await extend_token(engine, who.token, clock.wall_ns())
        return web.Response(status=204)

    return web.post(routes.CLUSTER_HOST, heartbeat)
