"""A mount's removals make versions, whether it sends them at once or applies them under an exclusive lease."""

from __future__ import annotations

import os
from asyncio import sleep

from dfslib.model import ROOT
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario

NAMES = (b"removed", b"saved", b"emptied", b"open")


async def create(vfs, directory, name, data):
    attr, opened = await vfs.create(caller(), directory, name, 0o666, os.O_WRONLY | os.O_CREAT)
    await vfs.write(caller(), opened.handle, 0, data, append=False)
    await close(vfs, opened.handle)
    return attr.ino


async def work(mount):
    vfs = mount.vfs
    directory = (await vfs.mkdir(caller(), ROOT, b"d", 0o777)).ino
    mount.kernel.used.add(directory)
    inodes = {name: await create(vfs, directory, name, name) for name in NAMES}
    for _ in range(60):  # keeps the lease in use
        await create(vfs, directory, b"journal", b"temporary")
        await vfs.unlink(caller(), directory, b"journal")
        await sleep(0.2)
    await vfs.unlink(caller(1001), directory, b"removed")
    await create(vfs, directory, b"new", b"new")
    await vfs.rename(caller(1002), directory, b"new", directory, b"saved", 0)
    await close(vfs, (await vfs.open(caller(1003), inodes[b"emptied"], os.O_WRONLY | os.O_TRUNC)).handle)
    opened = await vfs.open(caller(), inodes[b"open"], os.O_WRONLY)
    await vfs.unlink(caller(1004), directory, b"open")
    await sleep(10)
    await vfs.write(caller(), opened.handle, 4, b" until now", append=False)
    await close(vfs, opened.handle)
    await sleep(10)


async def removals_are_kept(scene, completes):
    mount = Mount(scene.world, 4, completes=completes)
    await mount.start()
    await scene.world.run(mount.process, work(mount))
    found = []
    for name in NAMES:
        versions = (await scene.call("GET", f"/history/d/{name.decode()}")).json()["versions"]
        (one,) = [one for one in versions if one["removal"]]
        found.append((one["removal"]["reason"], one["removal"]["uid"], await scene.read(one["attr"]["path"])))
    assert found == [
        ("deleted", 1001, b"removed"),
        ("replaced", 1002, b"saved"),
        ("truncated", 1003, b"emptied"),
        ("deleted", 1004, b"open until now"),
    ]
    assert not (await scene.call("GET", "/history/d/journal")).json().get("versions")
    assert await scene.is_healthy()


@scenario(1)
async def test_removals_in_requests_are_kept_with_the_calling_uid(scene):
    await removals_are_kept(scene, completes=False)


@scenario(1)
async def test_removals_under_an_exclusive_lease_are_kept_with_the_calling_uid(scene):
    await removals_are_kept(scene, completes=True)
