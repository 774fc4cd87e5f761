"""Mounts and unmounts Docker volumes on this host.

All volumes of a host that have the same token share one mount of the tree, a process of its own that outlives the
plugin. It is there as long as a container uses one of them. A volume is handed out as a mount of its own of a directory
inside that mount, while it answers: nothing is written to the local disk because the cluster is away, or because of a
symbolic link in the tree.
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
from dfslib.mount.mount_table import Flushed, Life, is_mounted, life_of, mounted
from dfslib.mount.volumes.binding import bind, current, release
from dfslib.mount.volumes.catalog import Catalog
from dfslib.mount.volumes.state import DockerVolume, State
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.volumes")

_ANSWER_S: Final = 20.0
"""Docker waits for a plugin for about so long before it tries again."""


class PluginFolders(NamedTuple):
    """`mountpoint`: of the tree; with a token of its own, it is beside it. `attach` mounts it, with the token in this
    file, if one is named; raises DfsError. `volumes`: where each has a directory."""

    mountpoint: Path
    volumes: Path
    attach: Callable[[Path, str], Awaitable[None]]

    def tree(self, token_file: str) -> Path:
        """Where it is mounted with this token."""
        if not token_file:
            return self.mountpoint
        return self.mountpoint.with_name(f"{self.mountpoint.name}-{sha256(token_file.encode()).hexdigest()[:16]}")


class Driver:
    """Calls come one at a time."""

    def __init__(self, state: State, place: PluginFolders, catalog: Catalog) -> None:
        self._state = state
        self._place = place
        self._catalog = catalog
        self._turn = asyncio.Lock()
        for volume in self.all():
            if not is_mounted(self.path(volume)):  # the host was started anew, and Docker may never name these again
                volume.users.clear()

    async def remove(self, name: str) -> None:
        """Remove a volume and keep its directory. Raises NotFound, Unavailable; InvalidArgument while it is in use."""
        async with self._turn:
            volume = self._catalog.known(name)
            if volume.users:
                raise InvalidArgument(f"the volume {name} is in use")
            await self._take_off_unused(volume.token_file)  # an unmount may have been postponed
            await self._catalog.remove(volume)

    def all(self) -> list[DockerVolume]:
        return list(self._state.volumes.values())

    def path(self, volume: DockerVolume) -> Path:
        """Where a volume is, while it is mounted."""
        return current(self._places(volume))

    def _places(self, volume: DockerVolume) -> Path:
        return self._place.volumes / volume.name

    async def mount(self, name: str, user: str) -> Path:
        """The volume's directory, for one more container. Raises NotFound, Unavailable where the cluster is away."""
        await self._catalog.defined(name)  # outside the lock: it may wait for the cluster
        async with self._turn:
            volume = self._catalog.known(name)
            if volume.is_reserved:
                raise NotFound(f"the volume {name} was removed")
            is_new = user not in volume.users
            if is_new:
                volume.users.append(user)  # before it is mounted: nobody takes the mount away meanwhile
                self._state.save()
            try:
                async with asyncio.timeout(_ANSWER_S):
                    tree = await self._ready(volume.token_file)
                    return await asyncio.to_thread(bind, tree, volume.subdir, self._places(volume))
            except BaseException as error:
                if is_new:  # else it was handed out before, and is in use
                    volume.users.remove(user)
                    self._state.save()
                if isinstance(error, TimeoutError):
                    raise Unavailable("the cluster does not answer") from None
                raise

    async def unmount(self, name: str, user: str) -> None:
        """One container less. The tree's mount goes with the last one of all volumes that share it, unless
        the cluster lacks something of it."""
        async with self._turn:
            volume = self._catalog.known(name)
            if user in volume.users:
                volume.users.remove(user)
                self._state.save()
            if not volume.users:
                await asyncio.to_thread(release, self._places(volume))
            await self._take_off_unused(volume.token_file)

    async def _take_off_unused(self, token_file: str) -> None:
        sharing = [one for one in self.all() if one.token_file == token_file]
        if not any(one.users for one in sharing):
            for one in sharing:  # of a mount that came too late for who asked
                await asyncio.to_thread(release, self._places(one))
            await asyncio.to_thread(_take_off, self._place.tree(token_file))

    async def _ready(self, token_file: str) -> Path:
        """Have the tree mounted with this token, anew where its process has died; where it is."""
        tree = self._place.tree(token_file)
        life = await asyncio.to_thread(life_of, tree)
        if life is Life.ANSWERS:
            return tree
        if life in (Life.FAILS, Life.SILENT):  # that may pass
            raise Unavailable("the cluster does not answer")
        await self._place.attach(tree, token_file)
        return tree


def _take_off(tree: Path) -> None:
    """A mount that is taken off gives up after its time limit; one that stays writes when the cluster is back."""
    with mounted(tree) as found:
        if found is None:
            return
        flushed = found.flush(_ANSWER_S / 2)
    if flushed is Flushed.NOT_YET:
        log.warning(event("not all is written yet", mountpoint=tree, action="it stays mounted"))
        return
    if flushed is not Flushed.ALL:
        log.error(event("some changes are lost", mountpoint=tree, action="the mount's log tells which"))
    unmount(tree, lazy=True)
