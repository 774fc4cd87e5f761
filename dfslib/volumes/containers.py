"""Finds and kills the containers that use a mount. It reads only /proc, so it works while the Docker engine is dead.

A container is a cgroup that is named after its id. That holds for cgroup v1 and v2, and for both of Docker's cgroup
drivers: /docker/ID, or /system.slice/docker-ID.scope. Processes outside containers are never touched, nor is the
container that this process runs in.

Seeing a mount is not using it. A monitoring container with `-v /:/host` gets a copy of every mount of the host. Such
a copy keeps the last component of the mount point, which is unique, while a volume appears at the container's target.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import signal
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import mounted
from dfslib.volumes.processes import Process, find_process, process_ids

log = logging.getLogger("dfs.volumes")

_ID: Final = re.compile(rb"[/-]([0-9a-f]{64})(?:\.scope)?(?=/|$)")
_KILL_ROUNDS: Final = 20
"""A container may fork while it is killed. That ends with its init process, unless it shares the host's PIDs."""


def containers_using(mountpoint: Path) -> dict[str, Process]:
    """Return the id and one process of each container that uses the DFS mount at `mountpoint`. Blocks.

    Raises OSError.
    """
    with mounted(mountpoint) as found:  # held open, so that no other mount can get its device number
        return {} if found is None else _users_of(found.device, os.fsencode(f"/{mountpoint.name}"))


def _users_of(device: str, last_component: bytes) -> dict[str, Process]:
    copies = (last_component, *_mount_points("self", device))  # `docker cp` of Docker 20.10 adds some on the host
    users: dict[str, Process] = {}
    checked: set[tuple[str, Path, Path]] = set()
    for pid, ids in _container_processes():
        container = ids[-1]
        if container in users:
            continue
        try:
            view = container, Path(f"/proc/{pid}/ns/mnt").readlink(), Path(f"/proc/{pid}/root").readlink()
            points = [] if view in checked else _mount_points(str(pid), device)
        except OSError:
            if _has_namespaces(pid):
                raise
            continue
        if all(point.endswith(copies) for point in points):
            checked.add(view)
        elif (process := find_process(pid)) is not None:
            users[container] = process
    return users


async def kill_users(mountpoint: Path) -> bool:
    """Kill the containers that use a dead mount. Return whether there are none; a failure is logged and gives False."""
    try:
        containers = await asyncio.to_thread(containers_using, mountpoint)
        for container in containers:
            log.warning(event("killing a container: its volume is cut off", container=container, mountpoint=mountpoint))
        await asyncio.to_thread(_kill_containers, containers)
    except OSError as error:
        log.error(event("cannot kill the containers of a volume", mountpoint=mountpoint, reason=error))  # noqa: TRY400
        return False
    return not containers


def _kill_containers(containers: Collection[str]) -> None:
    """Send SIGKILL to every process in the cgroups of these containers, including nested ones. Blocks."""
    killed: set[int] = set()
    for _ in range(_KILL_ROUNDS if containers else 0):
        found = {pid for pid, ids in _container_processes() if any(one in containers for one in ids)} - killed
        if not found:
            return
        for pid in found:
            _kill(pid, containers)
        killed |= found


def _kill(pid: int, containers: Collection[str]) -> None:
    """Kill a process if it is still in one of the containers. A pidfd would need Linux 5.3."""
    with contextlib.suppress(ProcessLookupError):
        if any(one in containers for one in _container_ids(str(pid))):
            os.kill(pid, signal.SIGKILL)


def _mount_points(pid: str, device: str) -> list[bytes]:
    lines = (line.split(b" ") for line in Path(f"/proc/{pid}/mountinfo").read_bytes().split(b"\n") if line)
    return [fields[4] for fields in lines if fields[2] == device.encode()]


def _has_namespaces(pid: int) -> bool:
    """Return False for a process that has exited or is exiting, whose /proc entries fail in various ways."""
    try:
        Path(f"/proc/{pid}/root").readlink()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return True


def _container_processes() -> Iterator[tuple[int, list[str]]]:
    """Yield each process that is in a container, with the ids of the containers around it, outermost first."""
    own = _container_ids("self")
    for pid in process_ids():
        if ids := [one for one in _container_ids(str(pid)) if one not in own]:
            yield pid, ids


def _container_ids(pid: str) -> list[str]:
    try:
        hierarchies = Path(f"/proc/{pid}/cgroup").read_bytes().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return []
    return max(([found.decode() for found in _ID.findall(line)] for line in hierarchies), key=len, default=[])
