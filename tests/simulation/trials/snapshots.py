"""Snapshots are taken and deleted between rounds of writes, while blocks move and servers and disks fail.

Each snapshot must keep, byte for byte, what was acknowledged before it. Whatever was replaced or deleted must
be a version, except as many as the cluster reports lost to a full disk. Deleting all history must free every block.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
from collections import defaultdict
from contextlib import suppress
from unittest.mock import patch

from dfslib.model import ROOT
from dfslib.namenode.blocks import fragments
from tests.simulation.harness.clients import Broken, HttpFiles, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import Cluster
from tests.simulation.harness.faults import Faults
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene

_SETTINGS = {"DFS_SUSPECT_AFTER": "2", "DFS_DEAD_AFTER": "5", "DFS_GARBAGE_DELAY": "2", "DFS_SESSION_GRACE": "5"}
_WORK_S = 25.0
_HEAL_S = 200.0
_FILES = 5
_PAGE = 512
_SIZES = (300, 20_000, 150_000)
"""Deferred, packed with others, and in a block of its own."""


class _Faults(Faults):
    def _outage(self):
        """Without it, no block is lost: not even one of a write that was never acknowledged."""


class Snapshots:
    def __init__(self, simulation, scene):
        self._chance = simulation.chance("snapshots")
        self._scene, self._world = scene, scene.world
        self._http = HttpFiles(scene.world, 0)
        self._mounts = [MountFiles(scene.world, mount) for mount in scene.cluster.mounts]
        self._names = (f"d/{number}" for number in itertools.count())
        self._files = {}
        """The content of each file, or None once it is gone. A file whose change has an unknown outcome is dropped."""
        self._snapshots = {}
        self._removed = []
        """The path and the content of each file that was replaced or deleted."""
        self._contents = defaultdict(list)
        """What each path may have had before or after any attempt to replace, delete or otherwise change it."""

    async def work(self, end_s):
        for number in itertools.count():
            present = [path for path, data in self._files.items() if data is not None]
            created = [self._put(next(self._names)) for _ in range(_FILES - len(present))]
            await asyncio.gather(*created, *(self._change(path) for path in present if self._chance.random() < 0.5))
            with suppress(Unknown):
                await self._http.ask("POST", self._chance.choice(("", "d")), f"name=s{number}", top="snapshots/")
                self._snapshots[f"s{number}"] = dict(self._files)
            if len(self._snapshots) > self._chance.randrange(1, 8):
                await self._delete(self._chance.choice(list(self._snapshots)))
            if self._snapshots:
                with suppress(Unknown):
                    await self._verify(self._chance.choice(list(self._snapshots)), self._http)
            if self._world.loop.time() >= end_s:
                return
            await asyncio.sleep(self._chance.choice((0, 0, 1, 4)))

    async def _put(self, path):
        data = self._chance.randbytes(self._chance.choice(_SIZES))
        self._contents[path].append(data)
        with suppress(Unknown):
            await self._http.put(path, data)
            self._files[path] = data

    async def _change(self, path):
        chance, data = self._chance, self._files.pop(path)
        self._contents[path].append(data)
        with suppress(Unknown):
            match chance.choice(("put", "append", "overwrite", "overwrite", "rename", "delete")):
                case "put":
                    await self._put(path)
                    if path in self._files:
                        self._removed.append((path, data))
                case "append":
                    more = chance.randbytes(chance.choice(_SIZES[:2]))
                    await chance.choice([self._http, *self._mounts]).append(path, more)
                    self._files[path] = data + more
                case "overwrite":
                    self._files[path] = await self._overwrite(chance.choice(self._mounts), path, bytearray(data))
                case "rename":
                    await self._http.rename(path, to := next(self._names))
                    self._files.update({path: None, to: data})
                case "delete":
                    await self._http.delete(path)
                    self._removed.append((path, data))
                    self._files[path] = None

    async def _overwrite(self, mount, path, data):
        pages = range(0, len(data), _PAGE)
        writes = {at: self._chance.randbytes(_PAGE) for at in self._chance.sample(pages, min(len(pages), 70))}

        async def overwrite(vfs):
            ino = ROOT
            for name in path.split("/"):
                ino = (await vfs.lookup(caller(), ino, name.encode())).ino
            opened = await vfs.open(caller(), ino, os.O_WRONLY)
            try:
                for at, page in writes.items():
                    await vfs.write(caller(), opened.handle, at, page, append=False)
                await vfs.fsync(opened.handle, data_only=False)
            finally:
                await close(vfs, opened.handle)

        await mount.do(overwrite)
        for at, page in writes.items():
            data[at : at + _PAGE] = page
        return bytes(data)

    async def _list(self):
        return json.loads((await self._http.ask("GET", "", top="snapshots/"))[1])["snapshots"]

    async def _delete(self, name):
        self._snapshots.pop(name, None)
        with suppress(Unknown):
            for one in await self._list():
                if one["name"] == name:
                    with suppress(Missing):  # an automatic one, or an earlier attempt
                        await self._http.ask("DELETE", one["path"][1:], f"name={name}@{one['id']}", top="snapshots/")

    async def _verify(self, name, http):
        for path, expected in self._snapshots[name].items():
            try:
                found = await http.get(path.replace("/", f"/.snapshots/{name}/"))
            except Missing:
                found = None
            if found != expected:
                sizes = [None if one is None else len(one) for one in (found, expected)]
                raise Broken(f"{path} differs in snapshot {name}: it has {sizes[0]} bytes, and should have {sizes[1]}")

    async def finish(self):
        await self._scene.until(self._is_healthy, "the cluster is healthy", _HEAL_S, 2)
        while self._snapshots:
            for name in self._snapshots:
                try:
                    await self._verify(name, self._http)
                except Unknown:
                    raise Broken(f"snapshot {name} cannot be read") from None
            await self._delete(self._chance.choice(list(self._snapshots)))
            await asyncio.sleep(self._chance.choice((0, 5)))
        for path, expected in self._files.items():
            if expected is not None and await self._http.get(path) != expected:
                raise Broken(f"the live file {path} differs")
        await self._verify_versions()
        await self._http.ask("PUT", "", "auto=false", top="schedules/")
        await self._http.ask("DELETE", "d", "recursive=true")
        await self._scene.until(self._is_empty, "all blocks are freed", _HEAL_S, 2)

    async def _verify_versions(self):
        kept = {path: await self._read_versions(path) for path in dict(self._removed)}
        missing = [(path, len(data)) for path, data in self._removed if data not in kept[path]]
        if len(missing) > (reported := await self._count_reported_losses()):
            raise Broken(f"no version has the bytes that were removed from {missing}; {reported} are reported as lost")
        if missing:
            self._world.tell(f"{len(missing)} versions are missing, and {reported} are reported as lost")

    async def _read_versions(self, path):
        """A reported loss excuses a version that is gone, but never one with other bytes."""
        try:
            listed = json.loads((await self._http.ask("GET", path, top="history/"))[1])["versions"]
        except Missing:
            return []
        found = [await self._http.get(one["attr"]["path"][1:]) for one in listed if one["removal"]]
        if wrong := [len(data) for data in found if data not in self._contents[path]]:
            raise Broken(f"a version of {path} has {wrong[0]} bytes that the file never had")
        return found

    async def _count_reported_losses(self):
        if not any(one.code == "history_evicted" for one in (await self._scene.status()).health.findings):
            return 0
        leader = next((one for one in self._scene.cluster.namenodes if one.leads), None)
        lines = (await self._scene.call("GET", "/metrics", server=leader)).body.decode().splitlines()
        names = ("dfs_history_evicted_files ", "dfs_history_unkept ")
        return sum(int(float(line.split()[1])) for line in lines if line.startswith(names))

    async def _fsck(self):
        try:
            fsck = json.loads((await self._http.ask("GET", "cluster/fsck", top=""))[1])
        except Unknown:
            return {"healthy": False}
        if damage := [one for one in fsck["problems"] if one["kind"] == "metadata"]:
            raise Broken(f"fsck finds {damage[0]}")
        return fsck

    async def _is_healthy(self):
        return (await self._fsck())["healthy"]

    async def _is_empty(self):
        with suppress(Unknown, Missing):
            for entry in json.loads((await self._http.ask("GET", ""))[1])["entries"]:  # late writes, and lost+found
                await self._http.ask("DELETE", entry["name"], "recursive=true")
            for one in await self._list():
                await self._delete(one["name"])
            await self._http.ask("DELETE", "", top="history/")
        fsck = await self._fsck()
        return fsck["healthy"] and not fsck["blocks"]


async def keep_snapshots(simulation):
    chance, world = simulation.chance("choices"), simulation.world
    settings = {**_SETTINGS, "DFS_REPLICATION": chance.choice(("all", "2"))}
    cluster = Cluster(world, chance.choice((1, 3)), 3, (True, False), settings)
    scene = Scene(world, cluster)
    for server in cluster.servers:
        server.start()
    await scene.until(scene.all_alive, "the cluster begins")
    await HttpFiles(world, 1).ask("POST", "d", "op=mkdir")
    for mount in cluster.mounts:
        await mount.start()
    snapshots, faults = Snapshots(simulation, scene), _Faults(world, cluster, simulation.chance("faults"))
    end_s = world.loop.time() + _WORK_S
    with patch.object(fragments, "_REST_NS", 2 * 10**9):
        await asyncio.gather(faults.run(end_s), snapshots.work(end_s))
        faults.mend()
        await snapshots.finish()
