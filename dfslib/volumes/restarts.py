"""Restarts the containers of a mount whose process has crashed. Each gets a new mount through Docker's Mount call.

They must not go on, because the crash has lost writes that they saw succeed. Swarm replaces its own tasks. Other
containers are restarted whatever their restart policy, since it was not their program that failed. The exception is a
command in the foreground, as in `docker run --rm IMAGE tar c /data > backup`: a second run would lack its input and
output, and could make it succeed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from urllib.parse import urlencode

from dfslib.errors import Unavailable
from dfslib.runtime.backoff import crash_delay_s
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.volumes.containers import containers_using
from dfslib.volumes.engine import call_engine, get_json
from dfslib.volumes.inspection import Container, Listed

log = logging.getLogger("dfs.volumes")

_TASK_LABEL: Final = "com.docker.swarm.task.id"
_INTENDED_EXITS: Final = (0, 128 + 9, 128 + 15)
"""The statuses of a program that has finished, or that `docker stop` or `docker kill` has ended."""
_ANSWER_S: Final = 2.0
_START_S: Final = 130.0
"""Longer than Docker waits for a Mount call."""
_RETRY_S: Final = 3.0
_GIVE_UP_S: Final = 600.0

T = TypeVar("T")


class _Restart(NamedTuple):
    """The latest restart of a container. It begins at `due_s`, which is `delay_s` after the crash was noticed."""

    task: asyncio.Task[None]
    delay_s: float
    due_s: float


class Restarts:
    def __init__(self, engine_socket: Path, clock: Clock, tasks: Tasks) -> None:
        self._socket = engine_socket
        self._clock = clock
        self._tasks = tasks
        self._latest: dict[str, _Restart] = {}

    async def begin(self, mountpoint: Path, alive_ns: int | None) -> None:
        """Begin to restart the containers of a dead mount. Call this before killing them. Raises OSError.

        `alive_ns` is when its process last showed that it was running, if known. A container that has failed since is
        restarted too, because many programs exit at their first I/O error.
        """
        containers = set(await asyncio.to_thread(containers_using, mountpoint))
        if alive_ns is not None:
            try:
                containers |= await self._failed_since(mountpoint.parent.name, alive_ns)
            except Unavailable as error:
                log.warning(event("cannot list the containers of a volume", mountpoint=mountpoint, reason=error))
        now_s = self._clock.monotonic_s()
        self._latest = {
            container: last
            for container, last in self._latest.items()
            if not last.task.done() or now_s - last.due_s < _GIVE_UP_S
        }
        tasks = [task for container in containers if (task := self._schedule(container, now_s))]
        if tasks:  # Docker removes a `--rm` container that is killed, but not one that it is restarting
            await asyncio.wait(tasks, timeout=_ANSWER_S)

    def _schedule(self, container: str, now_s: float) -> asyncio.Task[None] | None:
        last = self._latest.get(container)
        if last is not None and not last.task.done():
            return None
        delay_s = 0.0 if last is None else crash_delay_s(last.delay_s, now_s - last.due_s)
        task = self._tasks.spawn(self._restart(container, delay_s, self._clock.wall_ns()), f"restart {container}")
        self._latest[container] = _Restart(task, delay_s, now_s + delay_s)
        return task

    async def _failed_since(self, volume: str, since_ns: int) -> set[str]:
        query = urlencode({"all": 1, "filters": json.dumps({"volume": [volume], "status": ["exited"]})})
        failed = set()
        for listed in await self._get(f"/containers/json?{query}", list[Listed]) or []:
            found = await self._get(f"/containers/{listed.id}/json", Container)
            if found and found.state.exit_code not in _INTENDED_EXITS and _ns(found.state.finished_at) >= since_ns:
                failed.add(listed.id)
        return failed

    async def _restart(self, container: str, delay_s: float, noticed_ns: int) -> None:
        if delay_s and not await self._is_removed_at_exit(container):
            log.warning(event("delaying a restart: the mount keeps crashing", container=container, delay_s=delay_s))
            await asyncio.sleep(delay_s)
        deadline_s = self._clock.monotonic_s() + _GIVE_UP_S
        while True:
            try:
                return await self._restart_once(container, noticed_ns)
            except Unavailable as error:
                if self._clock.monotonic_s() >= deadline_s:
                    text = "cannot restart a container: run `docker start` once its volume can be mounted"
                    log.error(event(text, container=container, reason=error))  # noqa: TRY400
                    return None
            await asyncio.sleep(_RETRY_S)

    async def _is_removed_at_exit(self, container: str) -> bool:
        """Return whether a container has `--rm`, so that it would not outlast a delay."""
        with contextlib.suppress(Unavailable):  # the restart reports that
            found = await self._get(f"/containers/{container}/json", Container)
            return found is not None and found.host_config.auto_remove
        return False

    async def _restart_once(self, container: str, noticed_ns: int) -> None:
        """Restart a container, unless it is gone, Swarm's, in the foreground or started since. Raises Unavailable."""
        found = await self._get(f"/containers/{container}/json", Container)
        if found is None or found.is_in_foreground or _TASK_LABEL in (found.config.labels or {}):
            return
        if found.state.restarting:  # Docker does not try again if that start fails
            raise Unavailable("Docker is restarting it")
        if _ns(found.state.started_at) > noticed_ns:
            return
        route = f"/containers/{container}/restart?t=0&signal=SIGKILL"
        status, body = await call_engine(self._socket, "POST", route, _START_S)
        if status == HTTPStatus.NO_CONTENT:
            log.warning(event("restarted a container: the process of its mount had crashed", container=container))
        elif status != HTTPStatus.NOT_FOUND:
            raise Unavailable(body.decode(errors="replace").strip())

    async def _get(self, route: str, kind: type[T]) -> T | None:
        return await get_json(self._socket, route, kind, _ANSWER_S)


def _ns(moment: datetime) -> int:
    return int(moment.timestamp() * 1e9)
