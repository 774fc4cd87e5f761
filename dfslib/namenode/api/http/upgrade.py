"""`GET /cluster/upgrade`: reports the version that each datanode and mount runs."""

from __future__ import annotations

from collections.abc import Callable

from aiohttp import web

from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.sessions.table import Sessions
from dfslib.transfer.answers import answer_json
from dfslib.version import FORMAT_VERSION, VERSION
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.messages import UpgradeBody, UpgradeMountBody, UpgradeNodeBody
from dfslib.wire.params import Params


class UpgradeRoutes:
    def __init__(self, registry: Registry, sessions: Sessions, monotonic: Callable[[], float]) -> None:
        self._registry = registry
        self._sessions = sessions
        self._monotonic = monotonic

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.CLUSTER_UPGRADE, self.status)]

    async def status(self, request: web.Request) -> web.Response:
        Params(request.rel_url.raw_query_string, allowed("GET", routes.CLUSTER_UPGRADE))
        now_s, registry = self._monotonic(), self._registry
        nodes = [
            UpgradeNodeBody(one.id, one.url, registry.state(one, now_s).value, one.version, one.refusal_at(now_s))
            for one in registry.all()
        ]
        mounts = [UpgradeMountBody(one.name, one.connection is not None, one.version) for one in self._sessions.all()]
        mounts.sort(key=lambda mount: mount.name)
        return answer_json(UpgradeBody(FORMAT_VERSION, FORMAT_VERSION, VERSION, nodes, mounts))
