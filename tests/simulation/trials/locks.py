"""Programs lock counters of a file, count, and are interrupted, while the namenode goes and comes.

While no session ends, locks exclude each other, and who has one reads the last count. Where a session ends, no count
is synced twice. In both cases no lock stays that no program has.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final

from dfslib.errors import Deadlock, InputOutput, LockLost, SessionLost, Stale, Unavailable, WouldBlock
from dfslib.model import ROOT
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.vfs.locks import whole_files
from dfslib.wire.session import LOCK_END
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.disturbances import GRACE_S, disturb
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation

_COUNTERS: Final = range(3)
_WIDTH: Final = 2
"""Bytes of a counter."""
_ROUNDS: Final = 3
_CALLS: Final = 20
"""Of a program in a round."""
_SETTLED_S: Final = 15.0
"""By then a mount has told what it has given up."""


@dataclass
class Counter:
    holders: dict[Program, LockKind] = field(default_factory=dict)
    """From the answer to a lock until the call that gives it up begins."""
    written: int = 0
    synced: set[int] = field(default_factory=set)


@dataclass
class Contest:
    """What all programs share. `flock`: they lock with flock(2), else with fcntl(2)."""

    scene: Scene
    chance: Random
    flock: bool
    sessions_end: bool = False
    counters: list[Counter] = field(default_factory=lambda: [Counter() for _ in _COUNTERS])


class Program:
    def __init__(self, contest: Contest, mount: Mount, number: int) -> None:
        self.mount = mount
        self._contest = contest
        self._chance = contest.chance
        self._owner = LockOwner(number)
        self._handle: Handle | None = None

    def __repr__(self) -> str:
        return f"{self.mount.name}/{self._owner}"

    async def work(self) -> None:
        """Raises Broken."""
        for _ in range(_CALLS):
            await sleep(self._chance.choice((0, 0, 0.002, 0.03)))
            act = self._chance.choice((*[self._lock_some, self._count] * 4, self.close))
            try:
                await act()
            except (TimeoutError, WouldBlock, Deadlock, Unavailable, LockLost, SessionLost) as error:
                self._tell(f"gets {error!r}")
                if isinstance(error, LockLost | SessionLost):
                    if not self._contest.sessions_end:
                        raise Broken(f"{self} has lost a lock within the grace time") from error
                    await self.close()
            except InputOutput as error:  # each open file learns that the mount's unflushed writes went to lost+found
                if not self._contest.sessions_end or "during an eviction" not in str(error):
                    raise
                self._tell(f"gets {error!r}")
                await self.close()
        await self.close()

    async def check(self) -> None:
        """All others have closed the file. Raises Broken."""
        try:
            await self._lock(LockKind.WRITE, _COUNTERS, wait=False)
        except WouldBlock:
            raise Broken("a lock stays that no program has") from None
        for number, counter in enumerate(self._contest.counters):
            if (count := await self._read(number)) < max(counter.synced, default=0):
                raise Broken(f"counter {number} is {count}, and {max(counter.synced)} was synced")
            counter.written = count
        await self.close()

    async def close(self) -> None:
        handle, self._handle = self._handle, None
        if handle is not None:
            self._tell("closes")
            for counter in self._contest.counters:
                counter.holders.pop(self, None)
            # After an eviction, writes may go to lost+found a moment before the mount learns that its lock is lost.
            salvaged = [InputOutput] if self._contest.sessions_end else []
            with suppress(Unavailable, LockLost, SessionLost, *salvaged):
                await self.mount.vfs.flush(handle, self._owner)
            await self.mount.vfs.release(handle)

    async def _opened(self) -> Handle:
        while self._handle is None:
            attr = await self.mount.vfs.lookup(caller(), ROOT, b"file")
            with suppress(Stale):  # the kernel looks the name up again
                self._handle = (await self.mount.vfs.open(caller(), attr.ino, os.O_RDWR)).handle
        return self._handle

    async def _lock_some(self) -> None:
        kind = self._chance.choice((LockKind.READ, LockKind.WRITE, LockKind.WRITE, LockKind.UNLOCK))
        first, last = sorted(self._chance.choices(_COUNTERS, k=2))
        wait = self._chance.random() < 0.6
        interrupted_s = self._chance.choice((self._chance.uniform(0, 0.01), 0.2, 10.0, 90.0)) if wait else None
        async with asyncio.timeout(interrupted_s):
            await self._lock(kind, _COUNTERS if self._contest.flock else range(first, last + 1), wait=wait)

    async def _lock(self, kind: LockKind, numbers: range, *, wait: bool) -> None:
        handle, flock = await self._opened(), self._contest.flock
        counters = [self._contest.counters[number] for number in numbers]
        self._tell(f"{'waits' if wait else 'asks'} for {kind.name} of {list(numbers)}")
        for counter in counters:
            if kind is LockKind.UNLOCK or (flock and counter.holders.get(self) is not kind):
                counter.holders.pop(self, None)
            elif kind is LockKind.READ and self in counter.holders:
                counter.holders[self] = kind
        lock = Lock(kind, numbers.start * _WIDTH, LOCK_END if flock else numbers.stop * _WIDTH - 1, 1)
        await self.mount.vfs.set_lock(handle, self._owner, lock, flock=flock, wait=wait)
        self._tell("has that")
        for counter in counters if kind is not LockKind.UNLOCK else ():
            holders = counter.holders
            holders[self] = kind
            if len(holders) > 1 and LockKind.WRITE in holders.values() and not self._contest.sessions_end:
                raise Broken(f"locks do not exclude each other: {holders}")

    async def _count(self) -> None:
        number = self._chance.choice(_COUNTERS)
        counter = self._contest.counters[number]
        if self not in counter.holders:
            return
        handle, count = await self._opened(), await self._read(number) + 1
        if counter.holders[self] is LockKind.WRITE:
            self._tell(f"counts {number} to {count}")
            await self.mount.vfs.write(caller(), handle, number * _WIDTH, count.to_bytes(_WIDTH), append=False)
            counter.written = count
            if self._chance.random() < 0.5:
                await self.mount.vfs.fsync(handle, data_only=True)
                self._tell("has synced that")
                if count in counter.synced:
                    raise Broken(f"{count} of counter {number} is synced twice")
                counter.synced.add(count)

    async def _read(self, number: int) -> int:
        count = int.from_bytes(b"".join(await self.mount.vfs.read(await self._opened(), number * _WIDTH, _WIDTH)))
        if count != (written := self._contest.counters[number].written) and not self._contest.sessions_end:
            raise Broken(f"{self} reads {count} of counter {number} under a lock, and {written} was written")
        return count

    def _tell(self, what: str) -> None:
        self._contest.scene.world.tell(f"{self} {what}")


async def contend(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("locks")
    scene = await Scene.begin(world, 1, 1, {"DFS_SESSION_GRACE": str(GRACE_S)})
    await scene.write("/file", bytes(chance.choice((0, len(_COUNTERS) * _WIDTH))))
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    for mount in mounts:
        await mount.start()
    if simulation.chance("whole files").random() < 0.5:
        _lock_whole_files_often(mounts)
    contest = Contest(scene, chance, flock=chance.random() < 0.3)
    programs = [Program(contest, mount, 1 + number) for mount in mounts for number in range(chance.randint(1, 3))]
    for _ in range(_ROUNDS):
        contest.sessions_end = chance.random() < 0.3
        breaking = (_cut_off if contest.sessions_end else disturb)(scene, mounts, chance)
        await asyncio.gather(breaking, *(world.run(one.mount.process, one.work()) for one in programs))
        await sleep(_SETTLED_S)
        mount = chance.choice(mounts)
        await world.run(mount.process, Program(contest, mount, 0).check())


def _lock_whole_files_often(mounts: list[Mount]) -> None:
    """Make plain mounts lock whole files as volumes do, and at every opportunity."""
    vars(whole_files).update(_CALLS=1, _CONTENDED_S=0.0, _KEEP_S=0.05)
    for mount in mounts:
        mount.vfs._locks._whole._is_allowed = lambda: True  # type: ignore[method-assign]


async def _cut_off(scene: Scene, mounts: list[Mount], chance: Random) -> None:
    """One mount, until its session has ended; and it may come back to a namenode that is going."""
    ends = [scene.namenode.process, chance.choice(mounts).process]
    chance.shuffle(ends)
    await sleep(chance.uniform(0, 0.3))
    scene.world.tell(f"nothing comes from {ends[0]} to {ends[1]}")
    scene.world.network.cut(*ends)
    await sleep(GRACE_S + chance.uniform(0, 30))
    scene.world.network.mend()
    if chance.random() < 0.5:
        await disturb(scene, mounts, chance)
