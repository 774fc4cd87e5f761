"""Files share their blocks, and give them up, while the namenode moves bytes, collects garbage, and ends.

Each file has to hold what its program has written. And since enough is left at all times, or soon back, no call may
fail for another reason than that the namenode is away, that one datanode is full while others count as dead, or that
the only holder of a block counts as dead.
"""

from __future__ import annotations

import asyncio
import itertools
import os
from asyncio import sleep
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Final
from unittest.mock import patch

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks import layer
from dfslib.namenode.wiring import files
from dfslib.vfs.filesystem import Handle
from dfslib.wire.messages import ClusterBody, decode
from tests.simulation.harness.clients import Broken, HttpFiles, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials.writers import SETTINGS, TRIES_S, require_same, require_whole
from tests.stale import again_where_stale

_HARMS: Final = 8
_AWAY_MAX_S: Final = 8.0
_SIZES: Final = (10, 3000, 3000, 70_000, 300_000)
"""Bytes: in the log, in a pack, and in a block."""
_PUNCH_HOLE: Final = 3
"""FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE of fallocate(2)."""


@asynccontextmanager
async def _opened(vfs: VFS, name: str) -> AsyncIterator[Handle]:
    flags = os.O_RDWR | os.O_CREAT
    handle = (await again_where_stale(lambda: vfs.create(caller(), ROOT, name.encode(), 0o644, flags)))[1].handle
    try:
        yield handle
    finally:
        await close(vfs, handle)


class _Program:
    """It has some files to itself, over HTTP and through all mounts. `contents`: what they have to hold, by name.
    `some_may_die`: a harm can outlast DFS_DEAD_AFTER."""

    def __init__(
        self,
        scene: Scene,
        mounts: list[MountFiles],
        number: int,
        chance: Random,
        *,
        some_may_die: bool,
        has_one_copy: bool,
    ) -> None:
        self._some_may_die, self._has_one_copy = some_may_die, has_one_copy
        self._world, self._mounts, self._chance = scene.world, mounts, chance
        self._http = HttpFiles(scene.world, number, tries_s=TRIES_S)
        self._names = (f"{number}-{count}" for count in itertools.count())
        self._pause_s = chance.choice((0.1, 0.5, 1.5))
        self.contents: dict[str, bytes] = {}

    async def work(self, is_over: asyncio.Event) -> None:
        """Raises Broken. A file is left alone once nobody knows what has come of a change."""
        changes = [self._copy, self._copy_range, self._delete] * 2
        changes += [self._put, self._truncate, self._log, self._overwrite, self._punch, self._read, self._mount_read]
        only_read = (self._copy, self._copy_range, self._read, self._mount_read)
        while not is_over.is_set():
            await sleep(self._chance.uniform(0, self._pause_s))
            is_new = len(self.contents) < 2
            name = next(self._names) if is_new else self._chance.choice(list(self.contents))
            change = self._put if is_new else self._chance.choice(changes)
            told = f"{change.__name__.lstrip('_')} {name}"
            self._world.tell(f"{told} begins")
            content = self.contents.pop(name, b"")
            try:
                await change(name, content)
            except Unknown as error:
                self._world.tell(f"{told} -> ?")
                if not self._is_excused(error.__cause__):
                    raise Broken(f"{told}: {error.__cause__!r}") from None
                if change in only_read and not self._world.outages:
                    self.contents[name] = content  # it has to be readable in the end
            except Missing:
                raise Broken(f"{told}: it was there, and is gone") from None
            else:
                self._world.tell(f"{told} -> done")

    def _is_excused(self, error: BaseException | None) -> bool:
        if isinstance(error, InputOutput):  # a block was in memory only, or its only holder counts as dead
            return self._world.outages > 0 or (self._some_may_die and self._has_one_copy)
        if isinstance(error, NoSpace):  # nobody waits for the room of a dead datanode
            return self._some_may_die
        return isinstance(error, Unavailable)

    def _bytes(self) -> bytes:
        return self._chance.randbytes(self._chance.choice(_SIZES))

    def _range(self, content: bytes) -> tuple[int, int]:
        start = self._chance.randrange(len(content))
        return start, self._chance.randint(start + 1, len(content))

    async def _put(self, name: str, _: bytes) -> None:
        await self._http.put(name, content := self._bytes())
        self.contents[name] = content

    async def _copy(self, name: str, content: bytes) -> None:
        to = self._chance.choice((next(self._names), *self.contents))
        self.contents.pop(to, None)
        await self._http.ask("POST", name, f"op=copy&to=/{to}")
        self.contents |= {name: content, to: content}

    async def _truncate(self, name: str, content: bytes) -> None:
        size = self._chance.randint(1, len(content))
        await self._http.ask("POST", name, f"op=truncate&size={size}")
        self.contents[name] = content[:size]

    async def _log(self, name: str, content: bytes) -> None:
        for _ in range(self._chance.choice((1, 20))):
            await self._http.append(name, line := self._chance.randbytes(self._chance.randint(1, 500)))
            content += line
        self.contents[name] = content

    async def _delete(self, name: str, _: bytes) -> None:
        await self._http.delete(name)

    async def _read(self, name: str, content: bytes) -> None:
        require_same(name, await self._http.get(name), content)
        self.contents[name] = content

    async def _mount_read(self, name: str, content: bytes) -> None:
        async def read(vfs: VFS) -> None:
            async with _opened(vfs, name) as handle:
                await sleep(self._chance.uniform(0, 3))
                require_same(name, b"".join(await vfs.read(handle, 0, len(content) + 1)), content)

        await self._chance.choice(self._mounts).do(read)
        self.contents[name] = content

    async def _copy_range(self, name: str, content: bytes) -> None:
        to = self._chance.choice((next(self._names), *self.contents))
        old, (start, end) = self.contents.pop(to, b""), self._range(content)
        offset = self._chance.randint(0, len(old))

        async def copy(vfs: VFS) -> None:
            async with _opened(vfs, name) as source, _opened(vfs, to) as target:
                assert await vfs.copy_range(caller(), source, start, target, offset, end - start) == end - start
                await vfs.fsync(target, data_only=False)

        await self._chance.choice(self._mounts).do(copy)
        self.contents |= {name: content, to: old[:offset] + content[start:end] + old[offset + end - start :]}

    async def _overwrite(self, name: str, content: bytes) -> None:
        offset, data = self._chance.randint(0, len(content)), self._bytes()

        async def write(vfs: VFS) -> None:
            async with _opened(vfs, name) as handle:
                await vfs.write(caller(), handle, offset, data, append=False)
                await vfs.fsync(handle, data_only=False)

        await self._chance.choice(self._mounts).do(write)
        self.contents[name] = content[:offset] + data + content[offset + len(data) :]

    async def _punch(self, name: str, content: bytes) -> None:
        start, end = self._range(content)

        async def punch(vfs: VFS) -> None:
            async with _opened(vfs, name) as handle:
                await vfs.fallocate(caller(), handle, _PUNCH_HOLE, start, end - start)

        await self._chance.choice(self._mounts).do(punch)
        self.contents[name] = content[:start] + bytes(end - start) + content[end:]


async def _harm(scene: Scene, chance: Random, *, has_one_copy: bool) -> None:
    """It passes by itself, often not before the next one comes."""
    world, away_s = scene.world, chance.uniform(0.1, chance.choice((1.0, _AWAY_MAX_S)))
    how = chance.choice(("kill", "kill", "kill", "cut", "slow", "full", "failing", "outage"))
    server = chance.choice(chance.choice((scene.datanodes, scene.cluster.namenodes)))
    if how in ("full", "failing"):
        server = scene.datanodes[0]  # so that enough others have room
    world.tell(f"{how} for {away_s:.2f} s: {server.name}")
    match how:
        case "kill":
            silently, loses_power = chance.random() < 0.5, chance.random() < 0.5
            world.outages += loses_power and has_one_copy
            server.kill(chance.randrange(300), silently=silently, loses_power=loses_power, away_s=away_s)
        case "cut":
            scene.cluster.cut_off(server)
            world.later(away_s, world.network.mend)
        case "slow":
            server.disk.slowness = chance.choice((30.0, 1000.0))
            world.later(away_s, partial(setattr, server.disk, "slowness", 1.0))
        case "full" | "failing":
            setattr(server.disk, f"is_{how}", True)
            world.later(away_s, partial(setattr, server.disk, f"is_{how}", False))
        case "outage":
            world.outages += 1
            for one in scene.cluster.servers:
                one.kill(loses_power=True, away_s=chance.uniform(0.1, 2))


async def _replace_a_disk(scene: Scene, after_s: float) -> None:
    """The first datanode is drained, and loses all that it has the moment it is called safe to remove."""
    datanode, operator = scene.datanodes[0], HttpFiles(scene.world, 8, tries_s=TRIES_S)

    async def is_safe() -> bool:
        nodes = decode((await operator.ask("GET", "cluster", top=""))[1], ClusterBody).nodes
        return datanode.process.is_alive and any(one.id == node and one.to_move == 0 for one in nodes)

    node = (await scene.node(datanode)).id
    await sleep(after_s)
    await operator.ask("POST", "cluster/drain", f"node={node}&force=true", top="")
    await scene.until(is_safe, "the datanode is drained", within_s=200, every_s=0.1)
    scene.world.tell(f"the disk of {datanode.name} is replaced")
    (empty := scene.world.folder / "empty").mkdir()
    datanode.set_back(empty)


async def share_blocks(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    with (
        patch.multiple(layer, _COMPACT_EVERY_S=0.5, _TAILS_EVERY_S=0.5),
        patch.object(files, "_COLLECT_EVERY_S", 0.3),
    ):
        await _work_under_harms(simulation)


async def _work_under_harms(simulation: Simulation) -> None:
    world, chance = simulation.world, simulation.chance("sharing")
    replication = chance.choice(("all", "2", "2", "1"))
    has_one_copy = replication == "1"
    settings = SETTINGS | {
        "DFS_AUTO_SNAPSHOTS": chance.choice(("true", "false", "false")),
        "DFS_GARBAGE_DELAY": chance.choice(("0.1", "3")),
        "DFS_DEAD_AFTER": chance.choice(("4", "60")),
        "DFS_REPLICATION": replication,
    }
    scene = await Scene.begin(world, chance.choice((1, 1, 1, 3)), chance.choice((3, 4)), settings)
    mounts = [Mount(world, number, completes=False) for number in range(2)]
    for mount in mounts:
        await mount.start()
    mounted, is_over = [MountFiles(world, mount) for mount in mounts], asyncio.Event()
    some_may_die = float(settings["DFS_DEAD_AFTER"]) < _AWAY_MAX_S
    programs = [
        _Program(
            scene,
            mounted,
            number,
            simulation.chance(f"program {number}"),
            some_may_die=some_may_die,
            has_one_copy=has_one_copy,
        )
        for number in range(3)
    ]
    async with asyncio.TaskGroup() as group:
        for program in programs:
            group.create_task(program.work(is_over))
        if chance.random() < 0.5:
            group.create_task(_replace_a_disk(scene, chance.uniform(0, 10)))
        for _ in range(_HARMS):
            await sleep(chance.uniform(0, chance.choice((1.0, 4.0, 8.0))))
            await _harm(scene, chance, has_one_copy=has_one_copy)
        await sleep(8)
        is_over.set()
    await scene.until(scene.all_back, "the cluster is back")
    await require_whole(scene)
    if not has_one_copy:
        scene.kill(chance.choice(scene.datanodes))
    client = HttpFiles(world, 9)
    for name, content in (one for program in programs for one in program.contents.items()):
        try:
            require_same(name, await client.get(name), content)
        except (Missing, Unknown):
            raise Broken(f"{name} cannot be read") from None
