"""A single namenode loses its folder again and again, while programs work: also while it starts, or restores.

All that was acknowledged has to stay, and to be done once. The folder is spared only where the namenode has warned
that the last changes are on its disk alone.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import os
from asyncio import sleep
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import aiohttp

from dfslib.errors import InvalidArgument, Unavailable
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import Handle
from dfslib.wire.messages import ClusterBody
from tests.simulation.harness.clients import Broken, HttpFiles, MountFiles, Unknown, close
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials.writers import SETTINGS, SIZES, TRIES_S, Writer, require_same, require_whole
from tests.stale import again_where_stale

_HARMS: Final = 6
_STEPS: Final = 300
"""The namenode ends within so many of its steps."""
_ALONE: Final = "only on the namenode's disk"


async def _read_removed_files(scene: Scene, mount: Mount, chance: Random, is_over: asyncio.Event) -> None:
    """A program opens a file, which somebody else removes, and reads it some harms later. Raises Broken."""
    client, files = HttpFiles(scene.world, 5, tries_s=TRIES_S), MountFiles(scene.world, mount)

    async def hold(vfs: VFS) -> None:
        async def open_it() -> Handle:
            ino = (await vfs.lookup(caller(), ROOT, name.encode())).ino
            return (await vfs.open(caller(), ino, os.O_RDONLY)).handle

        handle = await again_where_stale(open_it)
        try:
            await sleep(chance.uniform(0, 1))
            await client.delete(name)
            await sleep(chance.uniform(0, 10))
            require_same(name, b"".join(await vfs.read(handle, 0, len(content) + 1)), content)
            scene.world.tell(f"{mount.name} has read {name}")
        finally:
            await close(vfs, handle)

    for number in itertools.count():
        if is_over.is_set():
            return
        name, content = f"removed{number}", chance.randbytes(chance.choice(SIZES))
        await client.put(name, content)
        try:
            await files.do(hold)
        except Unknown as error:
            if not isinstance(error.__cause__, Unavailable):
                raise Broken(f"{mount.name} cannot read {name}, which it has open") from error


class _Harms:
    """One after the other, each without a wait for the namenode to get over the last one."""

    def __init__(self, scene: Scene, chance: Random) -> None:
        self._scene, self._world, self._namenode, self._chance = scene, scene.world, scene.namenode, chance
        self._old_folders: list[Path] = []
        self._warnings_before = 0
        """So many were logged when a datanode was last seen to follow the log."""

    async def run(self) -> None:
        await sleep(2)  # a store that knows no datanode yet asks none whether it is old
        await self._scene.until(self._follower, "a datanode follows the log")
        self._namenode.set("DFS_NEW_CLUSTER", "false")
        for _ in range(_HARMS):
            await self._pause()
            if (follower := await self._follower()) and self._chance.random() < 0.3:
                await self._part_from(follower)
            await self._end_namenode()
            if self._chance.random() < 0.3:
                self._damage_a_copy()
            if not any(_ALONE in line for line in self._world.warnings[self._warnings_before :]):
                self._chance.choice((self._lose, self._lose, self._set_back, self._damage, self._back_up))()
            await sleep(self._chance.uniform(0, 1))
            self._namenode.start()

    async def _pause(self) -> None:
        """Until the namenode starts, begins to serve, or has served for a while."""
        if self._chance.random() < 0.2:
            await sleep(self._chance.uniform(0, 4))
            return
        await self._scene.until(self._has_stopped_waiting, "the namenode has its datanodes", every_s=0.02)
        if self._chance.random() < 0.6:
            await sleep(self._chance.uniform(0, self._chance.choice((0.5, 3.0, 8.0))))
            with suppress(aiohttp.ClientError):
                await self._scene.call("POST", "/cluster/release")

    async def _status(self) -> ClusterBody | None:
        with suppress(aiohttp.ClientError, InvalidArgument):
            return await self._scene.status()
        return None

    async def _runs(self) -> bool:
        return self._namenode.process.is_alive

    async def _has_stopped_waiting(self) -> bool:
        return (status := await self._status()) is not None and status.metadata.state in ("restoring", "open")

    async def _follower(self) -> Server | None:
        """The datanode that has each change, as the namenode says."""
        warnings = len(self._world.warnings)
        if (status := await self._status()) is None or not status.metadata.log_copy:
            return None
        self._warnings_before = warnings
        url = next(node.url for node in status.nodes if node.id == status.metadata.log_copy)
        return next(one for one in self._scene.datanodes if f"//{one.process.ip}:" in url)

    async def _part_from(self, follower: Server) -> None:
        """It comes back with a log that another datanode may have gone on with."""
        how, away_s = self._chance.choice(("kill", "power", "cut", "full")), self._chance.uniform(0.1, 4)
        self._world.tell(f"{follower.name} cannot follow for {away_s:.2f} s: {how}")
        if how == "cut":
            self._scene.cluster.cut_off(follower)
            self._world.later(away_s, self._world.network.mend)
        elif how == "full":
            follower.disk.is_full = True
            self._world.later(away_s, partial(setattr, follower.disk, "is_full", False))
        else:
            follower.kill(self._chance.randrange(10), loses_power=how == "power", away_s=away_s)
        await sleep(self._chance.uniform(0, 2 * away_s))

    async def _end_namenode(self) -> None:
        """It stays away until it is started."""
        namenode, ended = self._namenode, asyncio.Event()
        await self._scene.until(self._runs, "the namenode runs", every_s=0.1)  # it may have ended by itself
        namenode.process.on_death.append(ended.set)
        how = self._chance.choice(("stop", "kill", "power", "outage"))
        if how == "stop":
            namenode.terminate(away_s=math.inf)
        else:
            namenode.kill(self._chance.randrange(_STEPS), loses_power=how != "kill", away_s=math.inf)
        await ended.wait()
        if how == "outage":
            self._world.outages += 1
            for datanode in self._scene.datanodes:
                datanode.kill(loses_power=True)

    def _lose(self) -> None:
        self._world.tell("the namenode's folder is lost")
        (empty := self._world.folder / "empty").mkdir(exist_ok=True)
        self._namenode.disk.replace(empty)

    def _back_up(self) -> None:
        self._old_folders.append(self._world.folder / f"old{len(self._old_folders)}")
        self._world.tell(f"the namenode's folder is copied to {self._old_folders[-1].name}")
        self._namenode.copy(self._old_folders[-1])

    def _set_back(self) -> None:
        if not self._old_folders:
            return self._back_up()
        old = self._chance.choice(self._old_folders)
        self._world.tell(f"the namenode's folder is set back to {old.name}")
        return self._namenode.disk.replace(old)

    def _damage(self) -> None:
        """Bits of one file change: the store, or its log."""
        store = self._namenode.folder / "db"
        found = sorted((*store.glob("data.mdb"), *store.glob("log/*")))
        self._namenode.disk.may_end_readers = True
        self._flip_bits(found)

    def _damage_a_copy(self) -> None:
        """On the first datanode, of a file that all others have, too."""
        first, *others = (one.folder / "metadata" for one in self._scene.datanodes)
        self._flip_bits(
            [path for path in sorted(first.glob("*-*")) if all((one / path.name).exists() for one in others)]
        )

    def _flip_bits(self, files: list[Path]) -> None:
        """In one of them."""
        if not (files := [path for path in files if path.stat().st_size]):
            return
        path, count = self._chance.choice(files), self._chance.choice((1, 10, 300))
        self._world.tell(f"{count} bits of {path} change")
        content, times = bytearray(path.read_bytes()), path.stat()
        used = len(content.rstrip(b"\0")) or 1
        for _ in range(count):
            content[self._chance.randrange(used)] ^= 1 << self._chance.randrange(8)
        path.write_bytes(content)
        os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))


async def lose_folders(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("restores")
    settings = {**SETTINGS, "DFS_CHECKPOINT_EVERY": chance.choice(("1", "5", "3600"))}
    scene = await Scene.begin(world, 1, chance.choice((2, 3)), settings)
    mount, operator = Mount(world, 0, completes=chance.random() < 0.5), HttpFiles(world, 9)
    await mount.start()
    everybody: list[HttpFiles | MountFiles] = [HttpFiles(world, number, tries_s=TRIES_S) for number in range(2)]
    everybody.append(MountFiles(world, mount))
    writers = [Writer(scene, files, simulation.chance(files.name)) for files in everybody]
    for files in everybody:
        await operator.ask("POST", files.name, "op=mkdir")
    is_over = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for writer in writers:
            group.create_task(writer.work(is_over))
        group.create_task(_read_removed_files(scene, mount, simulation.chance("reader"), is_over))
        await _Harms(scene, chance).run()
        await scene.until(scene.all_alive, "the cluster is back")
        is_over.set()
    for writer in writers:
        await writer.check(operator)
    await require_whole(scene)
