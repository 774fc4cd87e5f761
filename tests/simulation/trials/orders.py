"""Three mounts work in one tree, in turns, while the others and an HTTP client look. A turn may end badly.

While the mount lives and has its session, the others wait for it and find all that its calls have made of the tree.
After its death or eviction they find the tree as it was at some point since its last sync, so no rename is half done
and no file lacks its earlier bytes. What an evicted mount replays harms nothing of theirs, and all of its files are in
the tree or in /lost+found.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections import Counter
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from dfslib.errors import DfsError, NotFound
from tests.simulation.harness.clients import Broken, HttpFiles, Unknown
from tests.simulation.harness.cluster import Cluster, Died, Mount, World
from tests.simulation.harness.faults import pause_s
from tests.simulation.trials.tree_programs import TOP, Node, Path, Program, Reader, Tree

_CALLS: Final = 40
"""Of a turn, at most."""
_BY_S: Final = 0.5
"""What happens in a turn does so within this time."""
_DRIFT_MAX: Final = 0.05
_LOOKS: Final = 0.4
"""In so many turns somebody looks while the mount works, and has it give directories back."""
_ARRIVED_S: Final = 1.5
"""By then the namenode has done what was on its way, and the lease of a mount that is silent is over."""
_RESTED_S: Final = 2.1
"""By then directories that were looked at are given again."""
_FIRST_OWNER: Final = 100_000
"""Above the user who runs this, to whom the directories in /lost+found belong."""


class _DriftingMount(Mount):
    """Its leases are longer or shorter than the namenode's."""

    drift = 0.0

    async def _begin(self) -> None:
        self.process.drift = self.drift
        await super()._begin()


class Orders:
    """`untold`: in how many turns the others have found less than the mount had done."""

    def __init__(self, world: World, cluster: Cluster, chance: random.Random) -> None:
        self._world = world
        self._cluster = cluster
        self._chance = chance
        self._mounts = [_DriftingMount(world, number, completes=True) for number in (10, 11, 12)]
        self._http = HttpFiles(world, 10, tries_s=cluster.grace_s + 60)
        self._owners = itertools.count(_FIRST_OWNER)
        self._tree: Tree = {}
        self.untold = 0

    async def run(self, turns: int) -> None:
        """Raises Broken."""
        await self._http.ask("POST", TOP, "op=mkdir&parents=true")
        for mount in self._mounts:
            mount.drift = self._chance.uniform(-_DRIFT_MAX, _DRIFT_MAX)
            await mount.start()
        for _ in range(turns):
            mount = self._chance.choice(self._mounts)
            bad = self._interrupted, self._killed, self._silent, self._paused, self._evicted, self._overtaken
            # a scoped mount would put its lost+found into the tree that is compared
            turn = self._chance.choice((self._plain, *(bad[:-1] if self._world.scope else bad)))
            self._world.tell(f"the turn of {mount.name}: {turn.__name__[1:]}")
            await turn(mount, Program(self._world, mount, self._tree, self._owners, self._chance))
            await asyncio.sleep(self._chance.choice((0, _RESTED_S, _RESTED_S)))
        for mount in self._mounts:
            await self._world.run(mount.process, mount.vfs.close())
            mount.process.end()

    # Turns.

    async def _plain(self, mount: Mount, program: Program) -> None:
        await (await self._begin(mount, program))
        await self._find(mount, program, program.done)

    async def _interrupted(self, mount: Mount, program: Program) -> None:
        """The connection ends, or the namenode does: nothing is lost, and no call fails."""
        working = await self._begin(mount, program)
        if self._chance.random() < 0.5:
            self._world.tell(f"the connections of {mount.name} are reset")
            self._world.network.reset(mount.process)
        else:
            (namenode := self._chance.choice(self._cluster.namenodes)).kill()
            namenode.process.end()
        await working
        await self._settle(mount)
        await self._find(mount, program, program.done)

    async def _killed(self, mount: Mount, program: Program) -> None:
        working = await self._begin(mount, program)
        mount.kill(silently=self._chance.random() < 0.5, away_s=_ARRIVED_S)
        with suppress(Died):
            await working
        await asyncio.sleep(_ARRIVED_S)
        await self._find(mount, program, program.synced)
        await mount.is_there.wait()

    async def _silent(self, mount: Mount, program: Program) -> None:
        """It is cut off for less than the grace time, and the namenode may restart meanwhile."""
        working = await self._begin(mount, program)
        self._world.tell(f"{mount.name} is cut off")
        self._cluster.cut_off(mount)
        away_s = self._chance.uniform(_ARRIVED_S, self._cluster.grace_s / 2)
        mending = self._world.loop.call_later(away_s, self._world.network.mend)
        if self._chance.random() < 0.5:
            (namenode := self._chance.choice(self._cluster.namenodes)).kill()
            namenode.process.end()
        await asyncio.sleep(_ARRIVED_S)
        await self._look_meanwhile(mount, program, working)
        mending.cancel()  # nobody may have had to wait, and it must not end the cut of a later turn

    async def _paused(self, mount: Mount, program: Program) -> None:
        working = await self._begin(mount, program)
        mount.pause(seconds := pause_s(self._chance))
        if seconds < self._cluster.grace_s:
            await self._look_meanwhile(mount, program, working)
        else:
            program.is_stopped = True
            await asyncio.sleep(seconds)
            await self._mend(mount, [working])
            await self._find(mount, program, program.done)

    async def _look_meanwhile(self, mount: Mount, program: Program, working: asyncio.Task[None]) -> None:
        """Somebody else lists where the program has worked last, and sees all that it saw succeed."""
        program.is_stopped = True
        reader, done, last = self._reader(mount), program.done, program.changed[-1][:-1] if program.changed else ()
        try:
            found: set[tuple[str, int]] | None = {(name, one.owner) for name, one in (await reader.list(last)).items()}
        except NotFound:
            found = None
        if found not in [_listing(tree, last) for tree in program.trees[done:]]:
            raise Broken(f"{reader.name} lists {found} in {'/'.join(last)}, without what {mount.name} has done there")
        await self._mend(mount, [working])
        await self._find(mount, program, program.done)

    async def _evicted(self, mount: Mount, program: Program) -> None:
        """What it has not flushed is there when it is back."""
        waiting = await self._fence(mount, program)
        await self._mend(mount, waiting)
        await self._find(mount, program, program.done)

    async def _overtaken(self, mount: Mount, program: Program) -> None:
        """Another mount works on with what the namenode has."""
        waiting = await self._fence(mount, program)
        other = self._chance.choice([one for one in self._mounts if one is not mount])
        second = Program(self._world, other, self._tree, self._owners, self._chance)
        second.preferred = program.changed[max(0, program.trees.index(self._tree) - 1) :]
        stored = await self._stored()
        await second.run(_CALLS)
        at_stake = program.target
        await self._mend(mount, waiting)
        await self._settle(other)
        self._tree = await self._reader(mount).tree()
        stored = [node for node in await self._stored() if node not in stored]
        _check_both(program, second, at_stake, self._tree, stored)

    # Their parts.

    async def _begin(self, mount: Mount, program: Program) -> asyncio.Task[None]:
        """Return in the midst of its work."""
        working = asyncio.create_task(program.run(_CALLS))
        if self._chance.random() < _LOOKS:
            await asyncio.sleep(self._chance.random() * _BY_S / 2)
            with suppress(DfsError, KeyError):  # it is gone, or a file by now
                await self._reader(mount).list(self._chance.choice([(), *program.trees[-1]])[:-1])
        await asyncio.wait([working], timeout=self._chance.random() * _BY_S)
        return working

    async def _fence(self, mount: Mount, program: Program) -> list[asyncio.Task[Any]]:
        """Its program goes on as long as it can, and others wait until it is evicted. Returns what waits for it."""
        working = await self._begin(mount, program)
        self._world.tell(f"{mount.name} is cut off")
        self._cluster.cut_off(mount)
        await asyncio.sleep(_ARRIVED_S)
        program.is_stopped = True
        last = program.changed[-1][:-1] if program.changed else ()
        looking = asyncio.create_task(Reader(self._world, mount).list(last))
        await self._find(mount, program, program.synced)
        if looking.done() and looking.exception() is None:
            raise Broken(f"{mount.name} relies on what others may have changed since it was heard of")
        return [working, looking]

    async def _mend(self, mount: Mount, calls: list[asyncio.Task[Any]]) -> None:
        self._world.tell("the network is whole")
        self._world.network.mend()
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(outcome, BaseException) and not isinstance(outcome, DfsError):  # done or not, then
                raise outcome
        await self._settle(mount)

    async def _settle(self, mount: Mount) -> None:
        """It has told all, or knows that it is lost."""
        with suppress(DfsError):
            await self._world.run(mount.process, mount.vfs.syncfs())

    async def _stored(self, path: str = "lost%2Bfound") -> list[Node]:
        """The files and directories below /lost+found that programs have made."""
        try:
            entries = json.loads(await self._http.get(path))["entries"]
        except NotFound:
            return []
        found = []
        for one in entries:
            if one["uid"] >= _FIRST_OWNER:
                found.append(Node(one["uid"], one["size"] if one["type"] == "file" else None))
            if one["type"] != "file":
                found += await self._stored(f"{path}/{quote(one['name'])}")
        return found

    def _reader(self, but: Mount) -> Reader:
        others: list[Mount | HttpFiles] = [one for one in self._mounts if one is not but]
        return Reader(self._world, self._chance.choice([*others, self._http]))

    async def _find(self, mount: Mount, program: Program, first: int) -> None:
        """Somebody else finds one of the program's trees, from this one on."""
        reader = self._reader(mount)
        try:
            self._tree = await reader.tree(set(program.trees[0].values()) & set(program.trees[-1].values()))
        except (DfsError, Unknown) as error:
            raise Broken(f"{reader.name} cannot read what it has listed: {error!r}") from error
        found = [number for number, tree in enumerate(program.trees) if tree == self._tree]
        self._world.tell(f"{reader.name} finds the tree as it was behind {found}, of {program.done}")
        if not found or found[-1] < first:
            differs = sorted(self._tree.items() ^ program.trees[program.done].items(), key=str)
            raise Broken(f"{reader.name} finds no tree that {mount.name} has made since its change {first}: {differs}")
        self.untold += found[-1] < program.done


def _listing(tree: Tree, directory: Path) -> set[tuple[str, int]] | None:
    """None if there is no such directory."""
    if directory and directory not in tree:
        return None
    return {(path[-1], node.owner) for path, node in tree.items() if path[:-1] == directory}


def _check_both(late: Program, second: Program, at_stake: str, tree: Tree, stored: list[Node]) -> None:
    """`at_stake`: the name that a call of the late one was about, which has waited until it was back. `stored`: what
    its replay has put into /lost+found."""
    counts = Counter(node.owner for node in tree.values())
    if doubled := [owner for owner, count in counts.items() if count > 1]:
        raise Broken(f"these have two names, and were only renamed: {doubled}")
    kept = {*counts, *(node.owner for node in stored)}
    known = {node.owner for one in late.trees for node in one.values()}
    removed = known - {node.owner for one in late.trees[late.done :] for node in one.values()}
    removed |= {node.owner for path, node in late.trees[late.done].items() if path[-1] == at_stake}
    for path, node in second.trees[-1].items():
        if node.owner not in kept and node.owner not in removed and path[-1] != at_stake:
            raise Broken(f"{node.owner}, last seen as {'/'.join(path)}, is gone, and nobody has removed it")
    seen = {node for one in second.trees for node in one.values()}
    for path, node in late.trees[late.done].items():
        if node.size is not None and node not in seen and node.owner not in kept and node.owner not in removed:
            raise Broken(f"{'/'.join(path)}, which only the evicted mount has seen like this, is nowhere: {node}")
