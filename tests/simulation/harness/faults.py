"""What goes wrong, and when: as the seed says. All of it ends with `mend`."""

from __future__ import annotations

import asyncio
import random
from functools import partial
from typing import Final

from tests.simulation.harness.cluster import Cluster, Mount, Server, World

_EVERY_S: Final = 2.5
"""Faults come so often, about."""
_STEPS: Final = 400
"""A process that is to die does so within so many steps, wherever that is."""
_AGREEING_S: Final = 0.01
"""Usual on the way, and at times twenty times that: namenodes of a group still hear of one another soon enough."""
_CRAWLS_S: Final = 4.0
_CUT_OFF_S: Final = (4.0, 8.0)
"""The others have gone on without it by then; of a mount, the namenode may have forgotten it."""
_CUT_OFF_BY_S: Final = 6.0
"""After the beginning."""
_LEADER: Final = 0.7
"""So often the namenode that is harmed is the one that leads, and not just any."""
_OUTAGE: Final = 0.4
"""In so many seeds, all lose their power together."""


def pause_s(chance: random.Random) -> float:
    """From 1 to 120 s, short ones more often."""
    return 120.0 ** chance.random()


class Faults:
    def __init__(self, world: World, cluster: Cluster, chance: random.Random) -> None:
        self._world = world
        self._cluster = cluster
        self._chance = chance
        self.victim = chance.choice(cluster.datanodes)
        """Whose disk may lose or refuse something: two at a time may well be too many."""
        self._is_over = False

    async def run(self, until_s: float) -> None:
        if self._chance.random() < _OUTAGE:
            self._world.later(self._chance.random() * (until_s - self._world.loop.time()), self._outage)
        mount = self._chance.choice(self._cluster.mounts)
        self._world.later(self._chance.random() * _CUT_OFF_BY_S, partial(self._cut_off, mount))
        if self._cluster.is_group:
            self._world.later(self._chance.random() * _CUT_OFF_BY_S, lambda: self._cut_off(self._namenode()))
        kinds = [self._kill, self._kill, self._stop, self._cut, self._reset, self._kill_mount, self._jump, self._crawl]
        kinds += [
            self._pause_mount,
            self._pause_mount,
            self._rot,
            self._rot,
            self._lose_power,
            self._lose_power,
            self._fail_disk,
            self._fill_disk,
            self._slow_disk,
        ]
        if self._cluster.is_group:
            kinds.append(self._fill_disk_of_namenode)
        while self._world.loop.time() < until_s:
            await asyncio.sleep(self._chance.expovariate(1 / _EVERY_S))
            self._chance.choice(kinds)()

    def mend(self) -> None:
        self._world.tell("everything is mended")
        self._is_over = True
        self._world.network.mend()
        self._world.network.delay_s = 1e-3
        for mount in self._cluster.mounts:
            mount.process.resume()
        for server in self._cluster.servers:
            server.disk.is_failing = server.disk.is_full = False
            server.disk.slowness = 1.0

    def _kill(self) -> None:
        server = self._chance.choice(self._cluster.servers)
        away_s = self._chance.choice((0.2, 1.0, 3.0, 8.0))
        server.kill(self._chance.randrange(_STEPS), silently=self._chance.random() < 0.3, away_s=away_s)

    def _lose_power(self) -> None:
        server = self._chance.choice((*self._cluster.namenodes, self.victim))
        away_s = self._chance.choice((1.0, 3.0, 8.0))
        server.kill(self._chance.randrange(_STEPS), loses_power=True, away_s=away_s)

    def _outage(self) -> None:
        """The power of all servers."""
        self._world.tell("all servers lose their power")
        self._world.outages += 1
        self._world.on_outage()
        for server in self._cluster.servers:
            server.kill(loses_power=True, away_s=self._chance.choice((1.0, 5.0)))

    def _fail_disk(self) -> None:
        """For a while, and it tells of no sync twice."""
        disk = self.victim.disk
        disk.is_failing = not disk.is_failing
        self._world.tell(f"the disk of {self.victim.name} {'fails' if disk.is_failing else 'works again'}")

    def _fill_disk(self) -> None:
        disk = self.victim.disk
        disk.is_full = not disk.is_full
        self._world.tell(f"the disk of {self.victim.name} {'is full' if disk.is_full else 'has room'}")

    def _fill_disk_of_namenode(self) -> None:
        """Of one at a time."""
        full = self._namenode()
        self._world.tell(f"the disk of {full.name} is full, and the other namenodes have room")
        for one in self._cluster.namenodes:
            one.disk.is_full = one is full

    def _rot(self) -> None:
        """Bits of blocks."""
        self._world.tell(f"bits of {self.victim.disk.rot()} blocks change on the disk of {self.victim.name}")

    def _slow_disk(self) -> None:
        server = self._chance.choice(self._cluster.servers)
        server.disk.slowness = self._chance.choice((1.0, 30.0, 1000.0))
        self._world.tell(f"the disk of {server.name} takes {server.disk.slowness:g} times as long")

    def _stop(self) -> None:
        self._chance.choice(self._cluster.servers).terminate()

    def _kill_mount(self) -> None:
        mount = self._chance.choice(self._cluster.mounts)
        mount.kill(silently=self._chance.random() < 0.5, away_s=self._chance.choice((0.2, 2.0, 8.0)))

    def _pause_mount(self) -> None:
        self._chance.choice(self._cluster.mounts).pause(pause_s(self._chance))

    def _cut(self) -> None:
        """One way or both, for a while."""
        processes = [one.process for one in self._cluster.servers] + [one.process for one in self._cluster.mounts]
        one, other = self._chance.sample(processes, 2)
        both = self._chance.random() < 0.5
        self._world.tell(f"nothing comes from {one} to {other}{', nor back' if both else ''}")
        self._world.network.cut(one, other)
        if both:
            self._world.network.cut(other, one)
        self._world.loop.call_later(self._chance.choice((0.5, 3.0, 8.0)), self._mend_cuts)

    def _cut_off(self, one: Server | Mount) -> None:
        """Programs go on there; a namenode that has led still hears what clients ask for."""
        self._world.tell(f"{one.name} is cut off from all other servers")
        self._cluster.cut_off(one)
        self._world.loop.call_later(self._chance.choice(_CUT_OFF_S), self._mend_cuts)

    def _namenode(self) -> Server:
        namenodes = self._cluster.namenodes
        leaders = [one for one in namenodes if one.leads] if self._chance.random() < _LEADER else []
        return self._chance.choice(leaders or namenodes)

    def _mend_cuts(self) -> None:
        if self._is_over:  # what is cut now is another part's of the trial
            return
        self._world.tell("the network is whole")
        self._world.network.mend()

    def _reset(self) -> None:
        process = self._chance.choice(self._cluster.servers).process
        self._world.tell(f"a connection of {process} is reset")
        self._world.network.reset(process)

    def _jump(self) -> None:
        """A wall clock."""
        server = self._chance.choice(self._cluster.servers)
        server.wall_offset_ns = self._chance.choice((-3600, -1, 0, 1, 3600)) * 10**9
        server.process.wall_offset_ns = server.wall_offset_ns
        self._world.tell(f"the wall clock of {server.name} is off by {server.wall_offset_ns / 1e9:g} s")

    def _crawl(self) -> None:
        """The network is slow, for a while: longer than a group of namenodes could agree on who leads."""
        delay_s = self._chance.choice((1e-3, 0.02, 0.2))
        self._take(delay_s)
        if self._cluster.is_group and delay_s > _AGREEING_S:
            self._world.later(_CRAWLS_S, lambda: self._take(_AGREEING_S))

    def _take(self, delay_s: float) -> None:
        self._world.network.delay_s = delay_s
        self._world.tell(f"the network takes {delay_s:g} s")
