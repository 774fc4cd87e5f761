"""The task of the service in deploy/volumes.yml: keeps this host's token valid, and its agent container running."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Self

from aiohttp import web
from docker import DockerClient
from docker.errors import DockerException

from dfslib.config import load_for
from dfslib.errors import DfsError, ForeignVolume, Unavailable
from dfslib.model import ServerKind
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.system import SYSTEM
from dfslib.volumes.agent import container, layout
from dfslib.volumes.agent.enrolment import Enrolment
from dfslib.volumes.agent.servers import Server, Task, find_server, find_task, published_addresses
from dfslib.wire import routes

log = logging.getLogger("dfs.agent")

_CHECK_EVERY_S: Final = 10.0
_RETRY_S: Final = 1.0
_ENGINE_TIMEOUT_S: Final = 30


class AgentNode:
    """It is healthy from when Docker first knows the volume driver, so that an update pauses at a broken image."""

    def __init__(self, env: Mapping[str, str], ports: Ports = SYSTEM) -> None:
        self._settings = load_for("agent", env)
        self._ports = ports
        self._has_served = False
        self._problem = "starting"
        """Why the last check failed, or empty."""

    @classmethod
    def from_env(cls, env: Mapping[str, str]) -> Self:
        """Create the node from its environment variables. Raises ConfigError."""
        return cls(env)

    def app(self) -> web.Application:
        async def healthz(_: web.Request) -> web.Response:
            return web.Response(status=200 if self._has_served else 503, text=self._problem or "ok")

        app = web.Application()
        app.router.add_get(routes.HEALTHZ, healthz)
        return app

    async def run_while_serving(self) -> None:
        """Check the host until cancelled. Raises DfsError or OSError if the service is set up wrongly."""
        ports = self._ports
        await asyncio.to_thread(container.check_options, self._settings["DFS_AGENT_OPTIONS"])
        async with contextlib.AsyncExitStack() as stack:
            opening = partial(Volume.open, layout.IDENTITY, ports.chance, ports.disk, kind=ServerKind.AGENT)
            identity = stack.enter_context(contextlib.closing(await asyncio.to_thread(opening)))
            try:
                connect = partial(DockerClient, f"unix://{layout.ENGINE_SOCKET}", "auto", _ENGINE_TIMEOUT_S)
                engine = stack.enter_context(contextlib.closing(await asyncio.to_thread(connect)))
                task = await asyncio.to_thread(find_task, engine)
            except DockerException as error:
                raise Unavailable(f"cannot use the Docker engine at {layout.ENGINE_SOCKET}: {error}") from error
            host = await stack.enter_async_context(contextlib.aclosing(_Host(engine, task, identity, ports)))
            while True:
                await self._check(host)
                await asyncio.sleep(_RETRY_S if self._problem else _CHECK_EVERY_S)

    async def _check(self, host: _Host) -> None:
        try:
            await host.reconcile(self._settings)
        except (DfsError, DockerException, OSError) as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning(event("the volume agent is waiting", reason=error))
        else:
            if self._problem:
                log.info(event("this host has volumes", driver=self._settings["DFS_AGENT_DRIVER"]))
            self._has_served, self._problem = True, ""


class _Host:
    def __init__(self, engine: DockerClient, task: Task, identity: Volume, ports: Ports) -> None:
        self._engine = engine
        self._task = task
        self._identity = identity
        self._ports = ports
        self._server: Server | None = None
        self._enrolment: Enrolment | None = None

    async def aclose(self) -> None:
        if self._enrolment is not None:
            await self._enrolment.close()

    async def reconcile(self, settings: Mapping[str, Any]) -> None:
        """Bring the token and the container up to date. Raises DfsError, DockerException or OSError.

        A new image gets its container only once the namenode has admitted it, so the old one serves until then.
        """
        engine, driver = self._engine, settings["DFS_AGENT_DRIVER"]
        server = await asyncio.to_thread(find_server, engine, self._task, self._server)
        enrolment = await self._enrolment_with(server)
        info = await asyncio.to_thread(engine.info)
        try:
            await enrolment.renew(info["Name"])
        except ForeignVolume as error:
            advice = f"To use this cluster, remove the stack and this host's volume {self._task.state_volume}"
            raise ForeignVolume(f"{error}. {advice}") from error
        swarm = info["Swarm"] if self._task.is_in_swarm else None
        addresses = published_addresses(server, settings["DFS_AGENT_PORTS"], swarm)
        wanted = container.define(driver, self._task, server, addresses, settings["DFS_AGENT_OPTIONS"])
        if not await asyncio.to_thread(container.start, engine, wanted, self._ports.disk):
            raise Unavailable(f"the container {wanted.name} is starting; if that persists, see its log")
        if driver not in info["Plugins"]["Volume"]:
            raise Unavailable(f"Docker has not found the volume driver yet; see the log of the container {wanted.name}")

    async def _enrolment_with(self, server: Server) -> Enrolment:
        if self._enrolment is None or server is not self._server:
            new = Enrolment(self._identity, layout.TOKEN, server.urls, server.tls, server.secrets, self._ports)
            old, self._enrolment, self._server = self._enrolment, new, server
            if old is not None:
                await old.close()
        return self._enrolment
