"""What happens to copies of folders: one is put back, another is started beside what it was copied from."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from pathlib import Path
from typing import Final

from tests.simulation.harness.clients import Broken, HttpFiles
from tests.simulation.harness.cluster import Cluster, World

_SHIPPED_S: Final = 15.0
"""By then datanodes have what was committed last."""
_AGREED_S: Final = 3.0
"""By then all members of a group have it."""
_LOOKS: Final = 30


class Copies:
    def __init__(self, world: World, cluster: Cluster, chance: random.Random) -> None:
        self._world = world
        self._cluster = cluster
        self._chance = chance
        self._backup: Path = world.folder / "backup"
        self.namenode: Final = chance.choice(cluster.namenodes)
        """Whose folder is copied, or lost."""

    def back_up_later(self, until_s: float) -> None:
        """Copy a namenode's folder at any time until then."""
        delay_s = self._chance.random() * (until_s - self._world.loop.time())
        self._world.later(delay_s, lambda: self.namenode.copy(self._backup))

    async def put_back(self) -> None:
        """The namenode finds its folder as it was; the datanodes know more, or the others of its group."""
        await asyncio.sleep(_AGREED_S if self._cluster.is_group else _SHIPPED_S)
        self._world.tell(f"the folder of {self.namenode.name} is set back to an old copy")
        self.namenode.set_back(self._backup)
        await asyncio.sleep(1)

    async def lose(self, within_s: float) -> None:
        """A namenode's folder is gone, with its disk, at any moment. A single one may lose its last moments instead, as
        on a disk that has lied about its syncs."""
        await asyncio.sleep(self._chance.random() * within_s)
        left = self._world.folder / "left"
        if self._cluster.is_group or self._chance.choice((True, False)):
            left.mkdir()
            self._world.tell(f"the folder of {self.namenode.name} is lost")
        else:
            self.namenode.copy(left)
            await asyncio.sleep(lost_s := self._chance.expovariate(1))
            self._world.tell(f"the folder of {self.namenode.name} goes back by {lost_s:.2f} s")
        self.namenode.set("DFS_NEW_CLUSTER", "false")
        self.namenode.set_back(left)
        await asyncio.sleep(1)

    async def start_clone(self, operator: HttpFiles) -> None:
        """A copy of a datanode's folder is started on another host. It may take the place of the one that runs, once
        and for good. Raises Broken where they take turns: each of the two lacks what the other one has acknowledged."""
        datanode = self._chance.choice(self._cluster.datanodes)
        self._world.tell(f"a copy of {datanode.name} is started")
        clone = self._cluster.new_datanode("clone", "10.0.2.99")
        datanode.copy(clone.folder)
        clone.start()
        places = []
        for _ in range(_LOOKS):
            await asyncio.sleep(self._chance.random())  # in no step with them
            nodes = json.loads((await operator.ask("GET", "cluster", top=""))[1])["nodes"]
            places.append(sorted(node["url"] for node in nodes))
        turns = sum(one != other for one, other in itertools.pairwise(places))
        if turns > 1:
            raise Broken(f"{datanode.name} and a copy of it have taken turns {turns} times")
