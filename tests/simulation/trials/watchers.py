"""Watchers follow `GET /events` while the tree changes, and namenodes are harmed one time after the other.

Each event has to be of a change that was made, and none may be missing, twice or out of order (pictures.py). In the end
each picture has to be what a listing gives. Where a single namenode is only stopped or killed, nobody may be told to
list anew; where no folder is lost, nobody that what it has heard was of another past.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
from asyncio import sleep
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import aiohttp

from dfslib.errors import DfsError, InvalidArgument
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.api.events import app, event_store
from dfslib.namenode.api.events.event_store import EventStore
from dfslib.namenode.replication.log import tail
from dfslib.wire.events import RESET, Message, Parser, PositionBody
from dfslib.wire.messages import ListingBody, decode
from tests.simulation.harness import threads
from tests.simulation.harness.clients import Broken, HttpFiles, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import Mount, Server, World
from tests.simulation.harness.kernel import EXCHANGE, caller
from tests.simulation.harness.pictures import Past, Picture, Tree, entry_of
from tests.simulation.harness.processes import CURRENT, Process
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials.writers import SETTINGS

_HARMS: Final = 8
_PREFIXES: Final = ("", "/a", "/a/b", "/b/f")
_GENTLE: Final = ("stop", "kill")
_OF_ONE: Final = (*_GENTLE, "power", "full", "folder", "folder")
_OF_GROUP: Final = (*_GENTLE, "power", "full", "cut")
_STEPS: Final = 300
"""A namenode ends within so many of its steps."""
_INDEXED_S: Final = 2.0
"""By then the first watcher has had the names indexed."""
_SILENCE_S: Final = 12.0
"""The namenode says something every 10 s."""
_QUIET_S: Final = 60.0
"""By then each watcher has come again, and has been told how far it is."""


class _Watcher:
    """As client/watching.py does, which waits in sockets. It also leaves by itself, behind any message."""

    def __init__(self, world: World, number: int, picture: Picture, chance: Random) -> None:
        self.process: Final = Process(f"watcher{number}", f"10.0.5.{number + 1}")
        self.picture: Final = picture
        self.reasons: list[str] = []
        """Why it was told to list anew."""
        self.leaves = chance.choice((0.0, 0.02, 0.2))
        self._world, self._chance = world, chance
        self._namenodes = deque(world.namenodes)

    async def run(self) -> None:
        """Without an end. Raises Broken."""
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_connect=2, sock_read=_SILENCE_S)) as http:
            while True:
                with suppress(OSError, aiohttp.ClientError):
                    await self._listen(http)
                self._namenodes.rotate(-1)
                await sleep(self._chance.uniform(0, self._chance.choice((0.02, 0.3, 2.0))))

    async def _listen(self, http: aiohttp.ClientSession) -> None:
        after = f"&after={self.picture.position}" if self.picture.position else ""
        async with http.get(f"{self._namenodes[0]}events?path={self.picture.prefix or '/'}{after}") as answer:
            if answer.status == 503:
                return
            if answer.status != 200:
                raise Broken(f"{self.process} is answered {answer.status}: {await answer.read()!r}")
            parser = Parser()
            async for piece in answer.content.iter_any():
                for message in parser.feed(piece):
                    self._take(message)
                    if self._chance.random() < self.leaves:
                        return

    def _take(self, message: Message) -> None:
        self._world.tell(f"{self.process} hears {message.position} {message.event} {message.data[:90].decode()}")
        if message.event == RESET:
            self.reasons.append(decode(message.data, PositionBody).reason)
        try:
            self.picture.take(message)
        except Broken as error:
            raise Broken(f"{self.process} of {self.picture.prefix or '/'}: {error}") from None


def _path(chance: Random, last: str) -> str:
    """Of so few that most changes find something there. `last`: the letters that its last name is one of."""
    return "/".join([*chance.choices("ab", k=chance.choice((0, 1, 1, 2))), chance.choice(last)])


async def _change_by_http(client: HttpFiles, chance: Random) -> None:
    file, folder, data = _path(chance, "fg"), _path(chance, "ab"), chance.randbytes(chance.choice((1, 10, 3000)))
    requests = (
        *[("PUT", file, "parents=true", data)] * 3,
        ("POST", file, "op=append", data),
        ("POST", file, "op=truncate&size=5", b""),
        ("POST", file, f"op=rename&to=/{_path(chance, 'fg')}", b""),
        ("POST", file, f"op=link&to=/{_path(chance, 'fg')}", b""),
        ("POST", file, f"op=copy&parents=true&to=/{_path(chance, 'fg')}", b""),
        ("DELETE", file, "", b""),
        ("POST", folder, "op=mkdir&parents=true", b""),
        *[("POST", folder, f"op=rename&to=/{_path(chance, 'ab')}", b"")] * 2,
        ("DELETE", folder, "recursive=true", b""),
    )
    with suppress(AssertionError):  # 409: something else is there
        await client.ask(*chance.choice(requests))


async def _change_by_mount(files: MountFiles, chance: Random) -> None:
    """A program that takes its time: the directories that it has found may be elsewhere by then, or deleted."""

    async def place(vfs: VFS, last: str) -> tuple[InodeId, bytes]:
        *above, name = _path(chance, last).encode().split(b"/")
        directory = ROOT
        for one in above:
            directory = (await vfs.lookup(caller(), directory, one)).ino
        return directory, name

    async def change(vfs: VFS) -> None:
        last = chance.choice(("fg", "fg", "ab"))
        one, other, how = await place(vfs, last), await place(vfs, last), chance.randrange(5)
        await sleep(chance.choice((0, 0, 0.2)))
        if how < 2:
            await vfs.rename(caller(), *one, *other, EXCHANGE if how else 0)
        elif last == "ab":
            await (vfs.rmdir(caller(), *one) if how == 2 else vfs.mkdir(caller(), *one, 0o755))
        elif how == 2:
            await vfs.link(caller(), (await vfs.lookup(caller(), *one)).ino, *other)
        else:
            _, opened = await vfs.create(caller(), *one, 0o644, os.O_WRONLY | os.O_CREAT)
            try:
                await vfs.write(caller(), opened.handle, chance.randrange(20), b"written", append=False)
            finally:
                await close(vfs, opened.handle)

    await files.do(change)


async def _work(change: Callable[[Random], Any], chance: Random, is_over: asyncio.Event) -> None:
    pause_s = chance.choice((0.05, 0.2, 0.5))
    while not is_over.is_set():
        await sleep(chance.choice((0, 0, chance.uniform(0, 3 * pause_s))))
        with suppress(Missing, Unknown, InvalidArgument):
            await change(chance)


class _Harms:
    """One after the other, most of them in the first moments in which a namenode serves."""

    def __init__(self, scene: Scene, chance: Random) -> None:
        self._scene, self._world, self._chance = scene, scene.world, chance
        self._old_folders: list[Path] = []
        self.has_lost_folder = False

    async def run(self, kinds: tuple[str, ...]) -> None:
        for _ in range(_HARMS):
            if self._chance.random() < 0.8:
                await self._scene.until(partial(_serves, self._scene), "a namenode serves", 120, every_s=0.05)
            await sleep(self._chance.uniform(0, self._chance.choice((0.05, 0.5, 3.0))))
            namenodes = self._scene.cluster.namenodes
            namenode = next((one for one in namenodes if one.leads), self._chance.choice(namenodes))
            how, away_s = self._chance.choice(kinds), self._chance.uniform(0.1, 4)
            if how == "full":
                self._world.tell(f"the disk of {namenode.name} is full for {away_s:.2f} s")
                namenode.disk.is_full = True
                self._world.later(away_s, partial(setattr, namenode.disk, "is_full", False))
            elif how == "cut":
                self._world.tell(f"{namenode.name} is cut off for {away_s:.2f} s")
                self._scene.cluster.cut_off(namenode)
                self._world.later(away_s, self._world.network.mend)
            elif namenode.process.is_alive:
                await self._end(namenode, how)

    async def _end(self, namenode: Server, how: str) -> None:
        ended = asyncio.Event()
        namenode.process.on_death.append(ended.set)
        is_stop = how == "stop" or (how == "folder" and self._chance.random() < 0.5)
        if is_stop:
            namenode.terminate(away_s=math.inf)
        else:
            namenode.kill(self._chance.randrange(_STEPS), loses_power=how == "power", away_s=math.inf)
        await ended.wait()
        if how == "folder":
            self._change_folder(namenode)
        await sleep(self._chance.uniform(0, 1))
        namenode.start()

    def _change_folder(self, namenode: Server) -> None:
        """It is copied, and then left as it is, lost or set back."""
        empty, copy = self._world.folder / "empty", self._world.folder / f"old{len(self._old_folders)}"
        empty.mkdir(exist_ok=True)
        namenode.copy(copy)
        self._old_folders.append(copy)
        if (other := self._chance.choice((empty, *self._old_folders))) != copy:
            self._world.tell(f"the namenode's folder is replaced by {other.name}")
            self.has_lost_folder = True
            namenode.disk.replace(other)


async def _serves(scene: Scene) -> bool:
    if scene.cluster.is_group:
        return any(one.leads for one in scene.cluster.namenodes)
    with suppress(aiohttp.ClientError, DfsError):
        return (await scene.status()).metadata.state == "open"
    return False


def _patch_events(chance: Random, *, may_forget: bool) -> None:
    """Their limits are reached within a seed, their store takes its time, and their writes fail on a full disk: a
    simulated one only says that it is full to who asks."""

    def on_disk(write: Callable[..., Any], longest_s: float) -> Callable[..., Any]:
        def written(*arguments: Any) -> Any:
            if longest_s:
                threads.sleep(chance.uniform(0, longest_s))
            if (disk := CURRENT.get().disk) is not None and disk.is_full:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return write(*arguments)

        return written

    slow_s = chance.choice((0.002, 0.05, 0.5))
    for kind, method, longest_s in ((EventStore, "begin", 2 * slow_s), (EventStore, "add", slow_s)):
        setattr(kind, method, on_disk(getattr(kind, method), longest_s))
    vars(app)["_PAGE"] = chance.choice((1, 3, 200))
    if may_forget:
        vars(event_store)["KEEP_BYTES"] = chance.choice((1000, 1 << 20, 1 << 20))
        vars(tail)["BYTES_MAX"] = chance.choice((20_000, 1 << 20, 1 << 20))


async def _list(client: HttpFiles, top: str = "") -> Tree:
    tree: Tree = {}
    for found in decode((await client.ask("GET", top[1:]))[1], ListingBody).entries:
        entry = tree[f"{top}/{found.name}"] = entry_of(found)
        if entry.content is None:
            tree |= await _list(client, f"{top}/{found.name}")
    return tree


async def _require_listed(world: World, watchers: list[_Watcher]) -> None:
    """Raises Broken."""
    client, end_s = HttpFiles(world, 9, tries_s=_QUIET_S), world.loop.time() + _QUIET_S
    await client.put("a/b/last", b"Who hears of this has gone on.")
    while True:
        await sleep(_SILENCE_S)
        try:
            tree = await _list(client)
            for watcher in watchers:
                watcher.picture.require(tree, f"for {watcher.process}, in the end")
            return
        except Broken:
            if world.loop.time() > end_s:
                raise


async def watch_changes(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance, past = simulation.world, simulation.chance("watchers"), Past()
    namenodes, kinds = chance.choice(((1, _GENTLE), (1, _OF_ONE), (1, _OF_ONE), (3, _OF_GROUP)))
    _patch_events(simulation.chance("events"), may_forget=kinds != _GENTLE)
    scene = await Scene.begin(world, namenodes, 2, {**SETTINGS, "DFS_CHECKPOINT_EVERY": chance.choice(("1", "5"))})
    mount = Mount(world, 0, completes=chance.random() < 0.5)
    await mount.start()
    await sleep(6)  # the datanodes have a copy of the metadata
    scene.namenode.set("DFS_NEW_CLUSTER", "false")
    watchers = [
        _Watcher(world, number, Picture(past, prefix), simulation.chance(f"watcher{number}"))
        for number, prefix in enumerate(_PREFIXES)
    ]
    programs = [partial(_change_by_http, HttpFiles(world, number)) for number in range(2)]
    programs.append(partial(_change_by_mount, MountFiles(world, mount)))
    harms, is_over = _Harms(scene, chance), asyncio.Event()
    for watcher in watchers:  # nobody waits for them, so the loop is told where they fail
        world.start(watcher.process, watcher.run()).add_done_callback(asyncio.Task.result)
    if kinds == _GENTLE:
        await sleep(_INDEXED_S)  # an end before that has all begun anew
    async with asyncio.TaskGroup() as group:
        for number, change in enumerate(programs):
            group.create_task(_work(change, simulation.chance(f"program{number}"), is_over))
        await harms.run(kinds)
        await scene.until(partial(_serves, scene), "a namenode serves", 120)
        await sleep(chance.uniform(0, 5))
        is_over.set()
    for watcher in watchers:
        watcher.leaves = 0.0
    await _require_listed(world, watchers)
    for watcher in watchers:
        for reason in watcher.reasons:
            if kinds == _GENTLE or ("another past" in reason and not harms.has_lost_folder):
                raise Broken(f"{watcher.process} was told to list anew: {reason}")
