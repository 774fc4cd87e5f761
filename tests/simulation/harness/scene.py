"""A simulated cluster without faults but those that a test makes, and the questions that tests have."""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections.abc import AsyncIterable, Callable, Coroutine
from pathlib import Path
from typing import Any

import aiohttp

from dfslib.errors import InvalidArgument
from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import operator_token
from dfslib.wire.messages import ClusterBody, FsckBody, NodeBody, decode
from tests.cluster.harness.plain_http import Answer
from tests.simulation.harness.cluster import PORT, Cluster, Server, World


class Scene:
    def __init__(self, world: World, cluster: Cluster) -> None:
        self.world = world
        self.cluster = cluster
        self.namenode = cluster.namenodes[0]
        self.datanodes = cluster.datanodes
        self._http = aiohttp.ClientSession()
        world.users.append(self._http)

    @classmethod
    async def begin(cls, world: World, namenodes: int, datanodes: int, settings: dict[str, str]) -> Scene:
        """All datanodes are there."""
        scene = cls(world, Cluster(world, namenodes, datanodes, (), settings))
        for server in scene.cluster.servers:
            server.start()
        await scene.until(scene.all_alive, "the cluster begins")
        if world.scope:
            world.mount_token = await scene.token(world.scope)
        return scene

    # What is done.

    async def call(
        self,
        method: str,
        path: str,
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        server: Server | None = None,
        **headers: str,
    ) -> Answer:
        """Ask it, or the namenode, and whom that names. Header names have '_' for '-'."""
        named = self.world.admin | {name.replace("_", "-"): value for name, value in headers.items()}
        url = f"http://{(server or self.namenode).process.ip}:{PORT}{path}"
        async with self._http.request(method, url, data=body or None, headers=named) as answer:
            found = {name.lower(): value for name, value in answer.headers.items()}
            return Answer(answer.status, found, await answer.read())

    async def token(self, path: str, ttl_s: int = 10**6) -> str:
        """Create a token for a directory. From then on, HTTP clients have an admin's."""
        if not self.world.admin:
            root = root_of((self.namenode.folder / "db" / ROOT_FILE).read_bytes().strip())
            operator = f"Bearer {operator_token(root, time.time())}"
            answer = await self.call("POST", "/cluster/tokens?rights=admin", Authorization=operator)
            self.world.admin = {"Authorization": f"Bearer {answer.json()['token']}"}
        return str((await self.call("POST", f"/cluster/tokens?rights=rw&path={path}&ttl={ttl_s}")).json()["token"])

    async def write(self, path: str, data: bytes) -> None:
        answer = await self.call("PUT", f"/fs{path}?parents=true", data)
        assert answer.status in (200, 201), answer

    async def overwrite(self, path: str, data: bytes) -> None:
        """Change a file in place, whereas `write` makes a new inode."""
        assert (await self.call("POST", f"/fs{path}?op=truncate&size=0")).status == 200
        assert (await self.call("POST", f"/fs{path}?op=append", data)).status == 200

    async def read(self, path: str) -> bytes:
        answer = await self.call("GET", f"/fs{path}")
        assert answer.status == 200, answer
        return answer.body

    def kill(self, server: Server, *, silently: bool = False) -> None:
        """It stays away until it is started; `silently`: with its host, so that nobody is told."""
        server.kill(silently=silently, away_s=math.inf)
        server.process.end()

    async def stop(self, server: Server) -> None:
        """As an operator does it. It stays away until it is started."""
        ended = asyncio.Event()
        server.process.on_death.append(ended.set)
        server.terminate(away_s=math.inf)
        await ended.wait()

    def restart_on(self, folder: Path | None = None) -> None:
        """Kill the namenode, and start it with that folder in place of its own, or with none."""
        self.kill(self.namenode)
        shutil.rmtree(self.namenode.folder)
        if folder is not None:
            folder.rename(self.namenode.folder)
        self.namenode.set("DFS_NEW_CLUSTER", "false")
        self.namenode.start()

    # What is seen.

    async def status(self) -> ClusterBody:
        return decode((await self.call("GET", "/cluster")).body, ClusterBody)

    async def check(self) -> FsckBody:
        return decode((await self.call("GET", "/cluster/fsck")).body, FsckBody)

    async def is_healthy(self) -> bool:
        return (await self.check()).healthy

    async def copies(self) -> tuple[int, int]:
        """So many are on the datanodes' disks, of so many blocks."""
        return sum(len(blocks(one)) for one in self.datanodes), (await self.check()).blocks

    async def node(self, datanode: Server) -> NodeBody:
        """As the namenode has it."""
        nodes = (await self.status()).nodes
        return next(node for node in nodes if f"//{datanode.process.ip}:" in node.url)

    async def state(self, datanode: Server) -> str:
        return (await self.node(datanode)).state

    async def all_alive(self) -> bool:
        """Those that run."""
        try:
            nodes = (await self.status()).nodes
        except (aiohttp.ClientError, InvalidArgument):
            return False
        return sum(node.state == "alive" for node in nodes) == sum(one.process.is_alive for one in self.datanodes)

    async def all_back(self) -> bool:
        return all(one.process.is_alive for one in self.cluster.servers) and await self.all_alive()

    async def until(
        self,
        condition: Callable[[], Coroutine[Any, Any, object]],
        what: str,
        within_s: float = 60.0,
        every_s: float = 0.5,
    ) -> None:
        end_s = self.world.loop.time() + within_s
        while not await condition():
            assert self.world.loop.time() < end_s, f"not within {within_s:g} s: {what}"
            await asyncio.sleep(every_s)


def blocks(datanode: Server) -> dict[str, Path]:
    """The files that it has of them, by their names."""
    return {path.name: path for path in datanode.folder.glob("blocks/*/*")}
