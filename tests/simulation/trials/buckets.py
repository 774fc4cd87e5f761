"""S3 clients, HTTP clients and mounts change a versioned bucket while servers, mounts and disks fail.

A version id must never give other bytes. What S3 has written must stay a version until it is deleted by its id.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress

from tests.simulation.harness.clients import Broken, HttpFiles, Missing, MountFiles, Unknown
from tests.simulation.harness.cluster import Cluster
from tests.simulation.harness.faults import Faults
from tests.simulation.harness.s3_client import S3Bucket
from tests.simulation.harness.scene import Scene

_SETTINGS = {"DFS_SUSPECT_AFTER": "2", "DFS_DEAD_AFTER": "5", "DFS_GARBAGE_DELAY": "2", "DFS_SESSION_GRACE": "5"}
_WORK_S = 25.0
_HEAL_S = 200.0
_KEYS = ("a", "b", "c")
_SIZES = (300, 20_000, 150_000)


class _Faults(Faults):
    def _outage(self):
        """Without it, no block is lost: not even one of a write that was never acknowledged."""


class Versions:
    def __init__(self, simulation, scene, bucket):
        self._chance, self._scene, self._bucket = simulation.chance("buckets"), scene, bucket
        self._http = HttpFiles(scene.world, 0)
        self._seen = {}
        """The content that each key and id has given."""
        self._kept = {}
        """The same for acknowledged S3 writes, or None once a client has tried to delete that version."""

    async def work(self, files, end_s):
        """Change random keys over S3 and through `files`."""
        chance, bucket = self._chance, self._bucket
        while self._scene.world.loop.time() < end_s:
            key, data = chance.choice(_KEYS), chance.randbytes(chance.choice(_SIZES))
            with suppress(Unknown, Missing):
                match chance.choice(("s3 put", "s3 put", "s3 delete", "version", "put", "append", "delete", "rename")):
                    case "s3 put":
                        self._note(key, version_id := await bucket.put(key, data), data)
                        self._kept.setdefault((key, version_id), data)
                    case "s3 delete":
                        await bucket.delete(key)
                    case "version" if found := await bucket.versions(key):
                        await self._delete(chance.choice([found[0], chance.choice(found)]))
                    case "put":
                        await files.put(f"d/{key}", data)
                    case "append":
                        await files.append(f"d/{key}", data[:300])
                    case "delete":
                        await files.delete(f"d/{key}")
                    case "rename":
                        await files.rename(f"d/{key}", f"d/{chance.choice(_KEYS)}")
                self._note(key, *await bucket.get(key))
            if self._seen:
                await self._read(*chance.choice(list(self._seen)))
            await asyncio.sleep(chance.choice((0, 0, 0.5)))

    async def _delete(self, version):
        self._kept[version.key, version.id] = None
        await self._bucket.delete(version.key, version.id)

    def _note(self, key, version_id, data):
        if self._seen.setdefault((key, version_id), data) != data:
            raise Broken(f"the version {version_id} of {key} has given two contents")

    async def _read(self, key, version_id):
        try:
            self._note(key, *await self._bucket.get(key, version_id))
        except Missing:
            if self._kept.get((key, version_id)) is not None:
                raise Broken(f"the version {version_id} of {key} is gone") from None
        except Unknown:
            pass

    async def finish(self):
        await self._scene.until(self._is_healthy, "the cluster is healthy", _HEAL_S, 2)
        for key in _KEYS:
            contents = await self._bucket.contents(key)
            for (its_key, version_id), data in self._kept.items():
                if its_key == key and data is not None and data not in contents:
                    raise Broken(f"the version {version_id} of {key} is not listed")
        await self._scene.until(self._is_emptied, "all versions are deleted", _HEAL_S, 2)
        await self._scene.until(self._is_healthy, "the cluster is healthy without them", _HEAL_S, 2)

    async def _is_emptied(self):
        found = await self._bucket.versions()
        for version in found:
            await self._delete(version)
        return not found

    async def _is_healthy(self):
        try:
            fsck = json.loads((await self._http.ask("GET", "cluster/fsck", top=""))[1])
            await self._bucket.versions()
        except Unknown:
            return False
        if damage := [one for one in fsck["problems"] if one["kind"] == "metadata"]:
            raise Broken(f"fsck finds {damage[0]}")
        return fsck["healthy"]


async def keep_bucket_versions(simulation):
    chance, world = simulation.chance("choices"), simulation.world
    cluster = Cluster(world, chance.choice((1, 3)), 3, (True, False), _SETTINGS)
    scene = Scene(world, cluster)
    for server in cluster.servers:
        server.start()
    await scene.until(scene.all_alive, "the cluster begins")
    await HttpFiles(world, 1).ask("POST", "d", "op=mkdir")
    bucket = await S3Bucket.link(scene, "/d")
    await bucket.enable_versioning()
    for mount in cluster.mounts:
        await mount.start()
    versions, faults = Versions(simulation, scene, bucket), _Faults(world, cluster, simulation.chance("faults"))
    end_s = world.loop.time() + _WORK_S
    clients = [HttpFiles(world, 2), *(MountFiles(world, mount) for mount in cluster.mounts)]
    await asyncio.gather(faults.run(end_s), *(versions.work(files, end_s) for files in clients))
    faults.mend()
    await versions.finish()
