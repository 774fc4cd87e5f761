"""`/cluster/namenodes`: lists and changes the members of a group. The leader answers these routes."""

from __future__ import annotations

from aiohttp import web

from dfslib.config import parse_peer
from dfslib.errors import InvalidArgument
from dfslib.namenode.replication.group.members import Members
from dfslib.transfer.answers import answer_json
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.group import GroupBody
from dfslib.wire.namenodes import PeerBody
from dfslib.wire.params import Params


class NamenodeRoutes:
    def __init__(self, members: Members | None) -> None:
        """Create the routes that manage `members`, which is None if the namenode is not in a group."""
        self._members = members

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.CLUSTER_NAMENODES, self.namenodes),
            web.post(routes.CLUSTER_NAMENODES_ADD, self.add),
            web.post(routes.CLUSTER_NAMENODES_REMOVE, self.remove),
            web.post(routes.CLUSTER_NAMENODES_TRANSFER, self.transfer),
        ]

    def status(self) -> GroupBody:
        return GroupBody() if self._members is None else self._members.status()

    async def namenodes(self, _: web.Request) -> web.Response:
        return answer_json(self.status())

    async def add(self, request: web.Request) -> web.Response:
        text = _named(request, routes.CLUSTER_NAMENODES_ADD)
        try:
            peer = parse_peer(text)
        except ValueError as error:
            raise InvalidArgument(f"a namenode to be added {error}", text) from error
        await self._group().add(PeerBody(peer.id, peer.url))
        return web.Response(status=204)

    async def remove(self, request: web.Request) -> web.Response:
        number = _number(_named(request, routes.CLUSTER_NAMENODES_REMOVE))
        await self._group().remove(number)
        return web.Response(status=204)

    async def transfer(self, request: web.Request) -> web.Response:
        number = _number(_named(request, routes.CLUSTER_NAMENODES_TRANSFER))
        await self._group().transfer(number)
        return web.Response(status=204)

    def _group(self) -> Members:
        if self._members is None:
            raise InvalidArgument("this namenode is not in a group: start it with --id and --peers to form one")
        return self._members


def _named(request: web.Request, path: str) -> str:
    params = Params(request.rel_url.raw_query_string, allowed("POST", path))
    return params.required("namenode").decode("utf-8", "replace")


def _number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 4):
        raise InvalidArgument("invalid namenode id: use the number that `dfs namenode ls` shows", text)
    return int(text)
