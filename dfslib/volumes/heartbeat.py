"""Reports to the namenode that this host's plugin runs, so that the cluster's health shows when it has died."""

from __future__ import annotations

import asyncio
import logging

from dfslib.errors import DfsError
from dfslib.runtime.logs import event
from dfslib.volumes.cluster import Cluster
from dfslib.wire.services import HEARTBEAT_S, LEAVING_S

log = logging.getLogger("dfs.volumes")


class Heartbeat:
    def __init__(self, cluster: Cluster, host: str) -> None:
        self._cluster = cluster
        self._host = host
        self._failure = ""

    async def run(self) -> None:
        """Send heartbeats until cancelled."""
        while True:
            await self._send(HEARTBEAT_S, leaving=False)
            await asyncio.sleep(HEARTBEAT_S)

    async def leave(self) -> None:
        """Report that the plugin is stopping on purpose."""
        await self._send(LEAVING_S, leaving=True)

    async def _send(self, timeout_s: float, *, leaving: bool) -> None:
        try:
            async with self._cluster.client(timeout_s) as namenode:
                await namenode.report_host(self._host, leaving=leaving)
            self._failure = ""
        except DfsError as error:
            if str(error) != self._failure:
                log.info(event("cannot report this host to the cluster", reason=error))
            self._failure = str(error)
