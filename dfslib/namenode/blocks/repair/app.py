"""`GET /cluster/balance`."""

from __future__ import annotations

from aiohttp import web

from dfslib.namenode.blocks.repair.balancer import Balancer
from dfslib.transfer.answers import answer_json
from dfslib.wire import routes


class BalanceRoutes:
    def __init__(self, balancer: Balancer) -> None:
        self._balancer = balancer

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.CLUSTER_BALANCE, self.balance)]

    async def balance(self, _: web.Request) -> web.Response:
        return answer_json(self._balancer.report())
