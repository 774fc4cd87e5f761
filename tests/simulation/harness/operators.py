"""Who runs the cluster: revokes the datanode whose disk is bad, and lets it in again; says which namenode leads, and
takes in again the one whose disk is new."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
from typing import Any, Final

from dfslib.errors import InvalidArgument
from tests.simulation.harness.clients import HttpFiles, Missing, Unknown
from tests.simulation.harness.cluster import PORT, Cluster, Server, World

_REVOKES: Final = 0.4
"""In so many seeds."""
_TRANSFERS_EVERY_S: Final = 6.0
"""About."""


class Operator:
    def __init__(self, world: World, cluster: Cluster, client: HttpFiles, bad: Server, chance: random.Random) -> None:
        self._world = world
        self._cluster = cluster
        self._client = client
        self._bad = bad
        self._chance = chance
        self._is_removed = False

    async def run(self, until_s: float) -> None:
        await asyncio.gather(self._revoke(until_s), self._transfer(until_s))

    async def _transfer(self, until_s: float) -> None:
        """Have any namenode lead, now and then."""
        while self._cluster.is_group:
            await asyncio.sleep(self._chance.expovariate(1 / _TRANSFERS_EVERY_S))
            if self._world.loop.time() > until_s:
                return
            number = 1 + self._chance.randrange(len(self._cluster.namenodes))
            try:
                await self._change_group("transfer", f"{number}")
                self._world.tell(f"namenode{number} is to lead")
            except (Unknown, InvalidArgument) as error:
                self._world.tell(f"namenode{number} does not lead: {error!r}")

    async def _revoke(self, until_s: float) -> None:
        if self._chance.random() > _REVOKES:
            return
        await asyncio.sleep(self._chance.random() * (until_s - self._world.loop.time()))
        try:
            url = f"http://{self._bad.process.ip}:"
            nodes = [node["id"] for node in await self._nodes() if node["url"].startswith(url)]
            for node in nodes:
                await self._client.ask("POST", "cluster/revoke", f"node={node}", top="")
                self._world.tell(f"{self._bad.name} is revoked")
        except (Unknown, Missing, InvalidArgument) as error:  # it may have the last copy of something
            self._world.tell(f"{self._bad.name} is not revoked: {error!r}")

    async def let_in(self) -> str:
        """Whoever asks; who has not come."""
        try:
            out = [node for node in await self._nodes() if node["state"] in ("waiting", "approved", "revoked")]
            for node in out:
                if node["asks"]:
                    await self._client.ask("POST", "cluster/approve", f"node={node['id']}", top="")
        except (Unknown, Missing, InvalidArgument) as error:
            return repr(error)
        return f"these are out: {[(node['id'], node['state']) for node in out]}" if out else ""

    async def replace(self, namenode: Server) -> str:
        """One that has lost its folder is another one: it is removed, and added anew. What is missing for that."""
        number = 1 + self._cluster.namenodes.index(namenode)
        try:
            if not self._is_removed:
                with contextlib.suppress(Missing):
                    await self._change_group("remove", f"{number}")
                self._is_removed = True
            await self._change_group("add", f"{number}@{namenode.process.ip}:{PORT}")
            found = json.loads((await self._client.ask("GET", "cluster/namenodes", top=""))[1])["namenodes"]
        except (Unknown, InvalidArgument) as error:
            return repr(error)
        return "" if sorted(one["role"] for one in found) == ["follower", "follower", "leader"] else f"{found}"

    async def _change_group(self, how: str, namenode: str) -> None:
        await self._client.ask("POST", f"cluster/namenodes/{how}", f"namenode={namenode}", top="")

    async def _nodes(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = json.loads((await self._client.ask("GET", "cluster/nodes", top=""))[1])["nodes"]
        return found
