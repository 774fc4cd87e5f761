"""Carries out Docker's Mount, Unmount and Remove calls, each within the time that Docker waits for it.

Docker 20.10 to 28 wait two minutes for Create and Mount, and one minute for the other calls.
"""

from __future__ import annotations

import asyncio
import logging
import os
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.client.results import VolumeInfo
from dfslib.errors import DfsError, TokenRefused, Unavailable, VolumeHeld
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.volumes.catalog import Catalog
from dfslib.volumes.cluster import WAIT_S
from dfslib.volumes.control import Attach, Detach, Hold, Inspect, Reply, Settle
from dfslib.volumes.engine import ENGINE_NAME, Ping, ping
from dfslib.volumes.folder import Folder
from dfslib.volumes.launcher import Launcher
from dfslib.volumes.processes import Process, find_process
from dfslib.wire.volumes import check_volume_name

log = logging.getLogger("dfs.volumes")

_CLAIM_WAIT_S: Final = 100.0
"""How long a mount waits for another host to release the volume. One more attempt still ends within Docker's limit."""
_RETRY_S: Final = 0.5
"""The namenode evicts a silent holder only for a host that keeps asking."""
_UNMOUNT_WAIT_S: Final = 2.0
"""`docker kill` and the engine's shutdown wait for each Unmount, so a longer flush continues in the background."""
_SETTLE_S: Final = 10.0
"""How long a removal, or the plugin's exit, waits for such a flush."""
_ANSWER_S: Final = 2.0
"""The time that a mount process gets to answer, in addition to what the request allows."""


class Driver:
    def __init__(self, folder: Folder, catalog: Catalog, launcher: Launcher, engine_socket: Path, clock: Clock) -> None:
        self._folder = folder
        self._catalog = catalog
        self._launcher = launcher
        self._engine_socket = engine_socket
        self._clock = clock
        self._is_stopping = False

    async def mount(self, name: str, user: str, caller: Process | None) -> str:
        """Mount a volume for `user` and return its path. Raises VolumeHeld, Unavailable or the namenode's refusal."""
        started_s = self._clock.monotonic_s()
        engine = caller if caller is not None and caller.name == ENGINE_NAME else None
        volume = await self._definition(name, engine)
        hold = Hold(user, engine, find_process(os.getpid()))
        reached_s = self._clock.monotonic_s()
        while True:
            deadline_s = reached_s + WAIT_S
            request = Attach(name, hold, deadline_s, False, volume.definitions, volume.token_file, volume.timeout)
            try:
                return await self._attach(request)
            except VolumeHeld:
                if not await self._may_wait(hold, self._clock.monotonic_s() - started_s):
                    raise
                reached_s = self._clock.monotonic_s()
            except Unavailable as error:
                is_late = self._clock.monotonic_s() + 2 * _RETRY_S >= deadline_s
                if is_late or self._is_stopping or isinstance(error, TokenRefused):
                    raise
            await asyncio.sleep(_RETRY_S)

    async def _definition(self, name: str, engine: Process | None) -> VolumeInfo:
        """Look up a volume. A starting engine does not wait out an outage, since it may have to run the namenode."""
        try:
            return await self._catalog.definition(name, _ANSWER_S)
        except Unavailable:
            if engine is not None and await ping(self._engine_socket) is Ping.SILENT:
                raise
        return await self._catalog.definition(name, WAIT_S - _ANSWER_S)

    async def _may_wait(self, hold: Hold, waited_s: float) -> bool:
        """Return whether to go on waiting for a volume that another host holds.

        A starting engine serves nobody until it has tried its `--restart always` containers, so it gets only the time
        that an eviction needs.
        """
        if self._is_stopping or not hold.is_reliable() or waited_s >= _CLAIM_WAIT_S:
            return False
        return waited_s < WAIT_S or hold.engine is None or await ping(self._engine_socket) is not Ping.SILENT

    async def _attach(self, request: Attach) -> str:
        """Share the mount that any process has, or else mount the volume in this plugin's own process."""
        timeout_s = request.deadline_s - self._clock.monotonic_s() + _ANSWER_S
        for process in self._folder.mountpoints(request.name):
            if path := (await self._launcher.call(process, request, timeout_s)).mountpoint:
                return path
        process = self._launcher.own()
        timeout_s = request.deadline_s - self._clock.monotonic_s() + _ANSWER_S
        if path := (await self._launcher.call(process, replace(request, may_mount=True), timeout_s)).mountpoint:
            return path
        self._launcher.retire(process)
        raise Unavailable(f"the mount process has stopped; see {self._folder.log}")

    async def unmount(self, name: str, user: str) -> None:
        """End one use of a volume. The last one flushes and releases it. Raises Unavailable."""
        check_volume_name(name)
        for process in self._folder.mountpoints(name):
            reply = await self._launcher.call(process, Detach(name, user, _UNMOUNT_WAIT_S), _UNMOUNT_WAIT_S + _ANSWER_S)
            if reply.mountpoint:
                return

    async def remove(self, name: str) -> None:
        """Remove a volume and keep its directory. Raises NotFound, Unavailable, or VolumeInUse naming the host."""
        check_volume_name(name)
        await self.settle(name)
        await self._catalog.remove(name)
        self._folder.forget(name)

    async def inspect(self, name: str) -> Reply:
        """Return the volume's mount on this host. Never fails, because Docker would conclude that it does not exist."""
        try:
            for process in self._folder.mountpoints(name):
                if (reply := await self._launcher.call(process, Inspect(name), _ANSWER_S)).mountpoint:
                    return reply
        except (DfsError, OSError) as error:
            log.warning(event("cannot inspect the mount of a volume", volume=name, reason=error))
        return Reply()

    async def settle(self, name: str | None = None) -> None:
        """Give the unused mounts of a volume, or of all, some time to finish their flush."""

        async def settle_in(process: str) -> None:
            try:
                await self._launcher.call(process, Settle(name, _SETTLE_S), _SETTLE_S + _ANSWER_S)
            except DfsError as error:
                log.warning(event("cannot wait for unused mounts", process=process, reason=error))

        await asyncio.gather(*map(settle_in, self._folder.processes()))

    def stop_waiting(self) -> None:
        """Make waiting Mount calls fail, because the plugin is stopping."""
        self._is_stopping = True
