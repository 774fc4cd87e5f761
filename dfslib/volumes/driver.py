"""Mounts and unmounts Docker volumes on this host.

Volumes with the same token share one DFS mount, whose process outlives the plugin and runs while any container uses one
of them. Each volume is a bind mount of a directory in it, made only while the mount responds. So neither an outage nor
a symbolic link can redirect writes to the local disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument, NotFound, Unavailable
from dfslib.mount.fuse.mounting import unmount
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import Flushed, Life, is_mounted, life_of, mounted
from dfslib.volumes.binding import bind, current, release
from dfslib.volumes.catalog import Catalog
from dfslib.volumes.state import DockerVolume, State

log = logging.getLogger("dfs.volumes")

_MOUNT_TIMEOUT_S: Final = 20.0
"""About how long Docker waits for a plugin before it retries."""


class PluginFolders(NamedTuple):
    """Where and how the plugin mounts.

    - `mountpoint`: the shared DFS mount. Mounts with their own token are next to it.
    - `volumes`: holds one directory per volume.
    - `attach`: mounts DFS at a path, using the given token file if any. Raises DfsError.
    """

    mountpoint: Path
    volumes: Path
    attach: Callable[[Path, str], Awaitable[None]]

    def tree(self, token_file: str) -> Path:
        """Return the mount point of the DFS mount that uses this token file."""
        if not token_file:
            return self.mountpoint
        return self.mountpoint.with_name(f"{self.mountpoint.name}-{sha256(token_file.encode()).hexdigest()[:16]}")


class Driver:
    """Handles Docker's mount, unmount and remove calls, one at a time."""

    def __init__(self, state: State, place: PluginFolders, catalog: Catalog) -> None:
        self._state = state
        self._place = place
        self._catalog = catalog
        self._lock = asyncio.Lock()
        for volume in self.all():
            if not is_mounted(self.path(volume)):  # the host has rebooted, and Docker may never unmount these ids
                volume.users.clear()

    async def remove(self, name: str) -> None:
        """Remove a volume and keep its directory. Raises NotFound, Unavailable; InvalidArgument while it is in use."""
        async with self._lock:
            volume = self._catalog.known(name)
            if volume.users:
                raise InvalidArgument(f"the volume {name} is in use")
            await self._unmount_unused(volume.token_file)  # an unmount may have been postponed
            await self._catalog.remove(volume)

    def all(self) -> list[DockerVolume]:
        return list(self._state.volumes.values())

    def path(self, volume: DockerVolume) -> Path:
        """Return the volume's mount point, which is valid while it is mounted."""
        return current(self._places(volume))

    def _places(self, volume: DockerVolume) -> Path:
        return self._place.volumes / volume.name

    async def mount(self, name: str, user: str) -> Path:
        """Mount a volume for one more container and return its path. Raises NotFound, or Unavailable in an outage."""
        await self._catalog.defined(name)  # outside the lock: it may wait for the cluster
        async with self._lock:
            volume = self._catalog.known(name)
            if volume.is_reserved:
                raise NotFound(f"the volume {name} was removed")
            is_new = user not in volume.users
            if is_new:
                volume.users.append(user)  # first, so that the shared mount is not removed meanwhile
                self._state.save()
            try:
                async with asyncio.timeout(_MOUNT_TIMEOUT_S):
                    tree = await self._ready(volume.token_file)
                    return await asyncio.to_thread(bind, tree, volume.subdir, self._places(volume))
            except BaseException as error:
                if is_new:  # otherwise an earlier call succeeded, and the volume is in use
                    volume.users.remove(user)
                    self._state.save()
                if isinstance(error, TimeoutError):
                    raise Unavailable("the cluster does not answer") from None
                raise

    async def unmount(self, name: str, user: str) -> None:
        """Release a volume for one container. The last user of a DFS mount unmounts it, once it is flushed."""
        async with self._lock:
            volume = self._catalog.known(name)
            if user in volume.users:
                volume.users.remove(user)
                self._state.save()
            if not volume.users:
                await asyncio.to_thread(release, self._places(volume))
            await self._unmount_unused(volume.token_file)

    async def _unmount_unused(self, token_file: str) -> None:
        sharing = [one for one in self.all() if one.token_file == token_file]
        if not any(one.users for one in sharing):
            for one in sharing:  # bind mounts that completed after their request timed out
                await asyncio.to_thread(release, self._places(one))
            await asyncio.to_thread(_flush_and_unmount, self._place.tree(token_file))

    async def _ready(self, token_file: str) -> Path:
        """Return the DFS mount for this token file, mounting it if it is missing or dead."""
        tree = self._place.tree(token_file)
        life = await asyncio.to_thread(life_of, tree)
        if life is Life.ANSWERS:
            return tree
        if life in (Life.FAILS, Life.SILENT):  # possibly temporary
            raise Unavailable("the cluster does not answer")
        await self._place.attach(tree, token_file)
        return tree


def _flush_and_unmount(tree: Path) -> None:
    """Flush and unmount. If the flush does not finish, stay mounted, so that the data is written after the outage."""
    with mounted(tree) as found:
        if found is None:
            return
        flushed = found.flush(_MOUNT_TIMEOUT_S / 2)
    if flushed is Flushed.NOT_YET:
        log.warning(event("unmount postponed: data is still unflushed", mountpoint=tree, action="it stays mounted"))
        return
    if flushed is not Flushed.ALL:
        log.error(event("some changes are lost", mountpoint=tree, action="see the mount's log for details"))
    unmount(tree, lazy=True)
