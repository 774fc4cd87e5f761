"""What a mount's changes do to the versions in a bucket."""

from __future__ import annotations

import errno
import os
from asyncio import sleep

import pytest

from dfslib.errors import DfsError, NotPermitted
from dfslib.model import ROOT
from tests.simulation.harness.clients import Missing, close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.s3_client import S3Bucket
from tests.simulation.harness.scenario import scenario
from tests.simulation.history.test_mount_versions import create
from tests.stale import again_where_stale


async def begin(scene):
    """Enable versioning in a directory that a mount has just made, and may still hold exclusively."""
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()

    def run(work):
        return scene.world.run(mount.process, work)

    top = (await run(mount.vfs.mkdir(caller(), ROOT, b"d", 0o777))).ino
    mount.kernel.used.add(top)
    await sleep(5)
    bucket = await S3Bucket.link(scene, "/d")
    for number in range(20):
        await run(create(mount.vfs, top, b"early%d" % number, b"unflushed"))
    await bucket.enable_versioning()
    return mount.vfs, run, top, bucket


async def open_key(vfs, top, flags=0):
    async def attempt():
        return await vfs.open(caller(), (await vfs.lookup(caller(), top, b"k")).ino, os.O_WRONLY | flags)

    return await again_where_stale(attempt)


async def write(vfs, top, data, flags=0):
    opened = await open_key(vfs, top, flags)
    await vfs.write(caller(), opened.handle, 0, data, append=False)
    await close(vfs, opened.handle)


@scenario(1)
async def test_every_delete_and_replacement_on_a_mount_is_a_version(scene):
    vfs, run, top, bucket = await begin(scene)
    assert [one.id for one in await bucket.versions()] == ["null"] * 20

    async def work():
        for number in range(20):
            await vfs.unlink(caller(), top, b"early%d" % number)
        await create(vfs, top, b"k", b"one")
        await write(vfs, top, b"two", os.O_TRUNC)
        await create(vfs, top, b"new", b"three")
        await vfs.rename(caller(), top, b"new", top, b"k", 0)
        inner = (await vfs.mkdir(caller(), top, b"inner", 0o777)).ino
        await create(vfs, inner, b"k", b"inner")
        await vfs.unlink(caller(), inner, b"k")
        await vfs.rmdir(caller(), top, b"inner")

    await run(work())
    assert await bucket.contents("early19") == [None, b"unflushed"]
    assert await bucket.contents("k") == [b"three", b"two", b"one"]
    assert await bucket.contents("new") == [None, b"three"]
    assert await bucket.contents("inner/k") == [None, b"inner"]
    assert await scene.is_healthy()


@scenario(1)
async def test_a_write_in_place_never_changes_the_bytes_of_an_id(scene):
    vfs, run, top, bucket = await begin(scene)
    whole = await bucket.put("k", b"aaaa")
    await run(write(vfs, top, b"b"))
    draft, _ = await bucket.get("k")
    await run(write(vfs, top, b"c"))
    settled, _ = await bucket.get("k")
    with pytest.raises(Missing):
        await bucket.get("k", draft)
    await sleep(61)
    opened = await run(open_key(vfs, top))
    await run(write(vfs, top, b"d"))
    removed, _ = await bucket.get("k")
    await bucket.delete("k")
    await run(vfs.write(caller(), opened.handle, 0, b"e", append=False))
    await run(close(vfs, opened.handle))
    assert [(await bucket.get("k", one))[1] for one in (removed, settled, whole)] == [b"daaa", b"caaa", b"aaaa"]
    assert await bucket.contents("k") == [None, b"daaa", b"caaa", b"aaaa"]
    assert await scene.is_healthy()


@scenario(1)
async def test_hard_links_and_directory_renames_get_exdev(scene):
    vfs, run, top, _ = await begin(scene)

    async def work():
        inside, outside = await create(vfs, top, b"k", b""), await create(vfs, ROOT, b"k", b"")
        for parent in (top, ROOT):
            await vfs.mkdir(caller(), parent, b"sub", 0o777)
        for attempt in (
            lambda: vfs.link(caller(), inside, top, b"link"),
            lambda: vfs.link(caller(), inside, ROOT, b"link"),
            lambda: vfs.link(caller(), outside, top, b"link"),
            lambda: vfs.rename(caller(), top, b"sub", top, b"moved", 0),
            lambda: vfs.rename(caller(), top, b"sub", ROOT, b"moved", 0),
            lambda: vfs.rename(caller(), ROOT, b"sub", top, b"moved", 0),
        ):
            with pytest.raises(DfsError) as refused:
                await attempt()
            assert refused.value.errno == errno.EXDEV

    await run(work())
    assert await scene.is_healthy()


@scenario(1)
async def test_a_mount_cannot_remove_a_bucket_that_has_versions(scene):
    vfs, run, top, bucket = await begin(scene)

    async def work():
        for number in range(20):
            await vfs.unlink(caller(), top, b"early%d" % number)
            await create(vfs, ROOT, b"beside%d" % number, b"")  # so that it may get a lease on the parent
        with pytest.raises(NotPermitted):
            await vfs.rmdir(caller(), ROOT, b"d")

    await run(work())
    assert len(await bucket.versions()) == 40
