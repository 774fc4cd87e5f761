"""The three namenodes of a group are harmed in quick succession, while programs work: also while the group begins,
elects, sends a snapshot, or takes one in again.

All that was acknowledged has to stay, and to be done once. Any of them may end at any time, but only one at a time has
lost something of its folder. An operator does nothing but take in the one whose folder is empty.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
from asyncio import sleep
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from dfslib.errors import InvalidArgument
from dfslib.namenode.recovery.startup.verifier import SMALL_BYTES
from dfslib.namenode.replication.group import replica
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.raft import driver, log
from dfslib.namenode.replication.raft.core import Core
from dfslib.wire.frames import read_frames
from tests.simulation.harness.clients import HttpFiles, Missing, MountFiles, Unknown
from tests.simulation.harness.cluster import Cluster, Mount, Server
from tests.simulation.harness.operators import Operator
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials.writers import SETTINGS, TRIES_S, Writer, require_whole

_HARMS: Final = 16
_STEPS: Final = (10, 100, 400)
"""A namenode ends within so many of its steps."""
_MOMENT_S: Final = 2.0
"""So long a harm waits for the moment that it is meant for."""
_LOOK_EVERY_S: Final = 0.005
_DEPOSED_S: Final = 3.0
"""By then nobody takes itself for the leader who has lost the others."""


def _core(member: Server) -> Core | None:
    """None unless it takes part."""
    shared = getattr(getattr(member._node, "_group", None), "log", None)
    return shared._core if shared is not None and member.process.is_alive else None


def _mark(path: Path) -> bytes:
    return log._mark((path.parent.parent / "directory.id").read_text().strip())


def _outer_records(path: Path) -> list[tuple[int, int]]:
    """Where the first and the last one of a file of a log begin and end."""
    ends = [0, *(stored.end for stored in segments.read_segment(path, _mark(path)).records)]
    return [(0, ends[1]), (ends[-2], ends[-1])] if len(ends) > 1 else [(0, 0)]


def _between_spared_records(path: Path, logs: list[Path], chance: Random) -> tuple[int, int]:
    """Offsets in one of the files of a log, between which any damage may be. Its first record or its last is left, or
    nothing might tell of the member's vote. A last one of which `synced` does not tell, behind a power cut, is always
    left: with more than a bit wrong it would be taken for torn (raft/log.py)."""
    note = path.with_name("synced")
    synced = int.from_bytes(next(read_frames(BytesIO(note.read_bytes() if note.exists() else b""), 8), b""), "little")
    records = [
        (one, log._decode(stored.payload).number, stored.end)
        for one in logs
        for stored in segments.read_segment(one, _mark(one)).records
    ]
    if not records:
        return 0, 0
    spares_last = records[-1][1] > synced or chance.random() < 0.5
    start = records[0][2] if not spares_last and records[0][0] == path else 0
    ends = [end for one, _, end in (records[:-1] if spares_last else records) if one == path]
    return start, max(ends, default=0)


class _Harms:
    """One after the other, each without a wait for the group to get over the last one."""

    def __init__(self, scene: Scene, chance: Random, *, is_large: bool) -> None:
        self._scene, self._world, self._members, self._chance = scene, scene.world, scene.cluster.namenodes, chance
        self._client = HttpFiles(scene.world, 8, tries_s=30)
        self._wounded: Server | None = None
        """It has lost something, and has not got all of it again."""
        self._needed = 0
        """The entry of the log behind all that it may have had."""
        self._operator: Operator | None = None
        """Who is to take it in."""
        self._operating = asyncio.Lock()
        self._old_folders: dict[Server, Path] = {}
        self._rotting = chance.choice(self._members) if is_large else None
        """Where stores count as large, damage may stay unseen: so this one alone loses anything."""

    async def start_all(self) -> None:
        """They are harmed while the group begins."""
        for member in self._members:
            member.start()
        for _ in range(self._chance.choice((0, 2, 4))):
            await sleep(self._chance.uniform(0, self._chance.choice((0.03, 0.3, 1.0))))
            await self._chance.choice((self._restart, self._cut_power))()
        self._old_folders.clear()  # those of a namenode that was in no group yet are strangers

    async def grow(self) -> None:
        """One becomes three."""
        await self._end(first := self._members[0])
        first.set("DFS_PEERS", self._members[1]._settings["DFS_PEERS"])
        first.set("DFS_NODE_ID", "1")
        first.set("DFS_NEW_CLUSTER", "false")
        await self.start_all()

    async def run(self) -> None:
        harms = [self._restart, self._cut_power, self._transfer, self._cut_off, self._slow_down, self._set_back]
        harms += [self._restart, *[self._wound] * 5]
        await self._until(self._all_vote, "all namenodes vote")
        operating = asyncio.create_task(self._operate())
        for _ in range(_HARMS):
            await self._pause()
            await self._chance.choice(harms)()
        await self._until(self._is_whole, "all namenodes have all")
        operating.cancel()
        with suppress(asyncio.CancelledError):
            await operating

    # When, and whom.

    async def _pause(self) -> None:
        """For any time, or until one leads, takes a snapshot, or has just got all again."""
        moments = [None, self._leader, self._is_whole]
        moment = self._chance.choice(moments if self._is_whole() else [*moments, self._takes_snapshot])
        for _ in range(int(_MOMENT_S / _LOOK_EVERY_S)):
            if moment is None or moment():
                break
            await sleep(_LOOK_EVERY_S)
        await sleep(self._chance.uniform(0, self._chance.choice((0.01, 0.1, 1.0) if moment else (0.3, 3.0))))

    async def _until(self, condition: Callable[[], object], what: str) -> None:
        async def holds() -> object:
            return condition()

        await self._scene.until(holds, what, within_s=90, every_s=0.02)

    def _leader(self) -> Server | None:
        return next((one for one in self._members if (core := _core(one)) and core.leading), None)

    def _all_vote(self) -> bool:
        return all((core := _core(one)) and len(core.log.voters) == len(self._members) for one in self._members)

    def _takes_snapshot(self) -> bool:
        return any((one.folder / "db/group/snapshots/taken").exists() for one in self._members)

    def _is_whole(self) -> bool:
        if self._wounded is not None and self._operator is None and (core := _core(self._wounded)):
            has_all = core.settled >= self._needed and not (core.state.is_damaged or core.lacks_store)
            if has_all and core.own in core.log.voters:
                self._world.tell(f"{self._wounded.name} has all again")
                self._wounded = None
        return self._wounded is None

    def _any(self) -> Server:
        return self._chance.choice((self._leader(), self._wounded, None)) or self._chance.choice(self._members)

    # What loses nothing.

    async def _end(self, member: Server) -> None:
        """It stays away until it is started."""
        await self._until(lambda: member.process.is_alive, f"{member.name} runs")
        ended = asyncio.Event()
        member.process.on_death.append(ended.set)
        if (how := self._chance.choice(("stop", "kill", "power", "power"))) == "stop":
            await sleep(0.001)  # it listens for signals
            member.terminate(away_s=math.inf)
        else:
            steps = self._chance.randrange(self._chance.choice(_STEPS))
            member.kill(steps, loses_power=how == "power", away_s=math.inf)
        await ended.wait()
        member._node = None

    def _start_soon(self, member: Server) -> None:
        self._world.later(self._chance.uniform(0, self._chance.choice((0.1, 1.0, 4.0))), member.start)

    async def _restart(self) -> None:
        await self._end(member := self._any())
        if self._chance.random() < 0.5 and member is not self._wounded:
            self._old_folders[member] = self._world.folder / f"old-{member.name}-{member.starts}"
            member.copy(self._old_folders[member])
        self._start_soon(member)

    async def _cut_power(self) -> None:
        self._world.tell("all namenodes lose their power")
        for member in self._members:
            member.kill(loses_power=True, away_s=self._chance.uniform(0.1, 2))
            member.process.end()

    async def _cut_off(self) -> None:
        """A leader is left with entries that nobody else gets."""
        member, away_s = self._any(), self._chance.uniform(0.1, 4)
        self._world.tell(f"{member.name} is cut off for {away_s:.2f} s")
        self._scene.cluster.cut_off(member)
        self._world.later(away_s, self._world.network.mend)

    async def _slow_down(self) -> None:
        member, slowness = self._any(), self._chance.choice((30.0, 300.0))
        self._world.tell(f"the disk of {member.name} takes {slowness:g} times as long")
        member.disk.slowness = slowness
        self._world.later(self._chance.uniform(1, 6), partial(setattr, member.disk, "slowness", 1.0))

    async def _transfer(self, to: Server | None = None) -> None:
        async def ask() -> None:
            with suppress(Unknown, Missing, InvalidArgument):
                await client.ask("POST", "cluster/namenodes/transfer", f"namenode={number}", top="")

        client = HttpFiles(self._world, 7, tries_s=1)
        number = 1 + self._members.index(to or self._chance.choice(self._members))
        self._world.tell(f"namenode{number} is to lead")
        self._world.users.append(asyncio.create_task(ask()))

    # What loses something.

    async def _wound(self) -> None:
        member = self._rotting or (self._any() if self._is_whole() else self._wounded)
        assert member is not None
        if self._rotting and self._chance.random() < 0.7:
            self._rot(member)
            await self._transfer(member)
            return
        if self._chance.random() < 0.35:
            async with self._operating:
                await self._end(member)
                self._lose(member)
        else:
            await self._end(member)
            self._damage(member)
        self._note_wound(member)
        self._start_soon(member)

    def _note_wound(self, member: Server) -> None:
        ends = [core.log.last for one in self._members if (core := _core(one))]
        self._wounded, self._needed = member, max(self._needed, *ends, 0) + 1

    def _lose(self, member: Server) -> None:
        self._world.tell(f"the folder of {member.name} is lost")
        (empty := self._world.folder / "empty").mkdir(exist_ok=True)
        member.disk.replace(empty)
        self._old_folders.pop(member, None)
        self._operator = Operator(self._world, self._scene.cluster, self._client, member, self._chance)

    async def _operate(self) -> None:
        while True:
            await sleep(self._chance.uniform(0, 1))
            async with self._operating:
                if self._operator is not None and self._wounded is not None:
                    missing = await self._operator.replace(self._wounded)
                    self._world.tell(f"{self._wounded.name} is taken in: {missing or 'done'}")
                    self._operator = self._operator if missing else None

    def _damage(self, member: Server) -> None:
        """A bit or bytes of one file change: the log, the store, or what tells how far they are synced."""
        store = member.folder / "db"
        logs = sorted(store.glob("group/*.log"))
        kinds = [logs, logs, list(store.glob("group/synced"))]
        kinds.append([] if self._rotting else list(store.glob("data.mdb")))
        if not any(kinds):
            return
        path, count = self._chance.choice(self._chance.choice(list(filter(None, kinds)))), self._chance.choice((1, 30))
        content = bytearray(path.read_bytes())
        start, end = 0, len(content.rstrip(b"\0"))
        if path in logs and (count > 1 or self._wounded is not None):  # the bit of before may be wrong still
            start, end = _between_spared_records(path, logs, self._chance)
        elif path in logs and self._chance.random() < 0.7:
            start, end = self._chance.choice(_outer_records(path))
        if start >= end:
            return
        self._world.tell(f"{count} bytes of {path.name} of {member.name} change")
        for _ in range(count):
            bits = 1 << self._chance.randrange(8) if count == 1 else self._chance.randrange(1, 256)
            content[self._chance.randrange(start, end)] ^= bits
        member.disk.may_end_readers = True
        path.write_bytes(content)
        member.disk._all_is_durable()

    def _rot(self, member: Server) -> None:
        """While it runs. In keys and values only: a wrong page could end the simulator."""
        if (path := member.folder / "db/data.mdb").exists():
            text = self._chance.choice((b"client0", b"mount0", b"//10.0.2."))
            self._world.tell(f"a bit of each {text!r} in the store of {member.name} changes")
            with path.open("r+b") as file:
                for found in re.finditer(re.escape(text), file.read()):
                    os.pwrite(file.fileno(), bytes([text[0] ^ 2]), found.start())

    async def _set_back(self) -> None:
        """Who leads is spared until it has caught up: else it may help to elect one that lacks changes."""
        if self._rotting or not self._is_whole() or not self._old_folders:
            return await self._restart()
        member = self._chance.choice(list(self._old_folders))
        await self._end(member)
        self._world.network.mend()
        await sleep(_DEPOSED_S)
        await self._until(self._leader, "another one leads")
        self._world.tell(f"the folder of {member.name} is set back to {self._old_folders[member].name}")
        member.disk.replace(self._old_folders[member])
        self._note_wound(member)
        member.start()
        return await self._until(self._is_whole, f"{member.name} catches up")


def _start_alone(member: Server) -> None:
    member.set("DFS_PEERS", "")
    member.set("DFS_NODE_ID", "")
    member.set("DFS_NEW_CLUSTER", "true")
    member.start()


async def harm_members(simulation: Simulation) -> None:
    """One seed. Raises Broken. Logs are short in most, so that snapshots are needed."""
    chance = simulation.chance("members")
    is_large = chance.random() < 0.4
    with (
        patch.object(driver, "KEPT_BYTES", chance.choice((2000, 30_000, driver.KEPT_BYTES))),
        patch.object(segments, "_SEGMENT_BYTES", chance.choice((20_000, segments._SEGMENT_BYTES))),
        patch.object(replica, "SMALL_BYTES", 0 if is_large else SMALL_BYTES),
    ):
        await _work_under_harms(simulation, chance, is_large=is_large)


async def _work_under_harms(simulation: Simulation, chance: Random, *, is_large: bool) -> None:
    world = simulation.world
    settings = {**SETTINGS, "DFS_CHECKPOINT_EVERY": chance.choice(("1", "5", "3600"))}
    scene = Scene(world, Cluster(world, 3, 2, (), settings))
    harms, grows = _Harms(scene, chance, is_large=is_large), chance.random() < 0.4
    for server in scene.datanodes:
        server.start()
    if grows:
        _start_alone(scene.namenode)
    else:
        await harms.start_all()
    await scene.until(scene.all_alive, "the cluster begins")
    mount, operator = Mount(world, 0, completes=chance.random() < 0.5), HttpFiles(world, 9)
    await mount.start()
    everybody: list[HttpFiles | MountFiles] = [HttpFiles(world, 0, tries_s=TRIES_S), MountFiles(world, mount)]
    writers = [Writer(scene, files, simulation.chance(files.name)) for files in everybody]
    for files in everybody:
        await operator.ask("POST", files.name, "op=mkdir")
    is_over = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for writer in writers:
            group.create_task(writer.work(is_over))
        if grows:
            await sleep(chance.uniform(0, 3))
            await harms.grow()
        await harms.run()
        await sleep(2)
        await scene.until(scene.all_alive, "the cluster is back")
        is_over.set()
    for writer in writers:
        await writer.check(operator)
    await require_whole(scene)
