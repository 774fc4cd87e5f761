"""Starts the containers that Docker has given up on because DFS was unavailable.

Docker tries a container with a restart policy only once, at its own start or after the container's exit. After a power
cut that is too early: the agent and the namenode are containers themselves. Docker keeps the error of that attempt
until the next successful start, which distinguishes these containers from those that were stopped or have other faults.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from dfslib.errors import Unavailable
from dfslib.runtime.logs import event
from dfslib.volumes.engine import call_engine, get_json
from dfslib.volumes.inspection import Container, Listed, State

log = logging.getLogger("dfs.volumes")

UNAVAILABLE: Final = "DFS is unavailable"
"""Begins the error of a Mount call that may succeed later."""
_EXITED: Final = urlencode({"all": 1, "filters": json.dumps({"status": ["exited"]})})
_START_S: Final = 130.0
"""Longer than Docker waits for a Mount call."""
_PAUSE_S: Final = 5.0
"""Between attempts to start a container, and enough for Docker to record why one has failed."""


class Stranded:
    """`driver` is the plugin's name, and `is_cluster_up` says whether the namenode answered the last request."""

    def __init__(self, engine_socket: Path, driver: str, is_cluster_up: Callable[[], bool]) -> None:
        self._socket = engine_socket
        self._driver = driver
        self._is_cluster_up = is_cluster_up
        self._causes = (f"Mount: {UNAVAILABLE}", f"volume plugin {driver}:", f"/{driver}.sock")
        """Our own error, and Docker's for a plugin whose socket is missing or dead."""
        self._searches = 0
        self._given_up: dict[str, State] = {}
        """Containers that have failed for another reason since. Docker keeps the old error if it refuses at once."""

    def suspect(self) -> None:
        """Search soon, and once more after Docker has recorded the error: an engine has started, or a Mount failed."""
        self._searches = 2

    async def run_once(self) -> None:
        """Start the stranded containers, if there may be any and the cluster is back. Raises Unavailable."""
        if not self._searches or not self._is_cluster_up():
            return
        self._searches -= 1
        try:
            listed = await get_json(self._socket, f"/containers/json?{_EXITED}", list[Listed]) or []
            ours = [one.id for one in listed if any(mount.driver == self._driver for mount in one.mounts or ())]
            self._given_up = {container: state for container, state in self._given_up.items() if container in ours}
            for result in await asyncio.gather(*map(self._start_if_stranded, ours), return_exceptions=True):
                if result is not None:
                    raise result
        except Unavailable:
            self.suspect()
            raise
        await asyncio.sleep(_PAUSE_S)

    async def _start_if_stranded(self, container: str) -> None:
        found = await get_json(self._socket, f"/containers/{container}/json", Container)
        if found is None or found.state.status != "exited" or found.host_config.restart_policy.name in ("", "no"):
            return
        if not self._is_cause(found.state.error) or self._given_up.get(container) == found.state:
            return
        name = found.name.removeprefix("/")
        status, body = await call_engine(self._socket, "POST", f"/containers/{container}/start", _START_S)
        if status == HTTPStatus.NO_CONTENT:
            log.info(event("started a container that had failed for lack of DFS", container=name))
        elif status >= HTTPStatus.BAD_REQUEST:
            reason = body.decode(errors="replace").strip()
            log.warning(event("cannot start a container", container=name, reason=reason))
            if not self._is_cause(reason):
                self._given_up[container] = found.state

    def _is_cause(self, error: str) -> bool:
        return any(cause in error for cause in self._causes)
