"""Mounts whose tokens are limited to a directory have leases, lose nothing by them, and reach nothing outside."""

from __future__ import annotations

import os
from asyncio import sleep
from unittest.mock import patch

import pytest

from dfslib.errors import AccessDenied, NotFound, QuotaExceeded, Stale
from dfslib.model import ROOT, FileType
from dfslib.namenode.operations.by_path import exclusive_leases
from dfslib.vfs.filesystem import Lock, LockKind
from dfslib.wire import session as wire
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.mounts.test_volume_holders import LARGE, Host, holder, listing

pytestmark = pytest.mark.slow


async def working_in(scene, path, token):
    """Return a mount that has an exclusive lease on the directory `path`, which is its `root`."""
    await scene.call("POST", f"/fs{path}?op=mkdir&parents=true")
    host = await Host(scene, 2, volume=None, token=token).join()
    host.root = ROOT
    for name in path.encode().split(b"/")[1:]:
        host.root = (await host.run(host.vfs.lookup(caller(), host.root, name))).ino
    await warm_up(host)
    return host


async def warm_up(host):
    for name in (b"0", b"1", b"2"):
        await put(host, name, b"")
        await sleep(0.2)


async def put(host, name, data):
    handle = await host.run(host.create(name, data))
    await host.run(host.vfs.flush(handle, 1))
    await host.run(host.vfs.release(handle))


def is_leased(host):
    return host.vfs._writeback.is_leased(host.root)


def ask(host, operation):
    return host.run(host.vfs._session.ask(operation))


async def inode(scene, path):
    parent, _, name = path.rpartition("/")
    entries = (await scene.call("GET", f"/fs{parent}/")).json()["entries"]
    return next(one["ino"] for one in entries if one["name"] == name)


def unscoped(scene):
    return Host(scene, 3, volume=None, token=scene.world.admin["Authorization"].split()[1]).join()


async def move(scene, source, target):
    """Rename through a mount, which unlike an HTTP client recalls nothing below the directory by itself."""
    other, names = await unscoped(scene), []
    for path in (source, target):
        *above, name = path.encode().split(b"/")[1:]
        parent = ROOT
        for one in above:
            parent = (await ask(other, wire.Lookup(parent, one))).attr.ino
        names += [parent, name]
    await ask(other, wire.Rename(*names))
    await other.run(other.vfs.close())


async def read(host, handle):
    return b"".join(await host.run(host.vfs.read(handle, 0, len(LARGE))))


async def open_locally(host, name):
    """Return a handle that was opened under a read lease, and is not reported yet."""
    ino = (await host.run(host.vfs.lookup(caller(), host.root, name))).ino
    await host.run(host.vfs.release((await host.run(host.vfs.open(caller(), ino, os.O_RDONLY))).handle))
    await sleep(0.05)

    async def find():
        return host.vfs.find_open(caller(), ino, os.O_RDONLY)

    return (await host.run(find())).handle


async def restart(scene):
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_back, "the namenode is back")


@scenario(1)
async def test_volume_with_the_agents_token_has_write_back_and_local_opens(scene):
    host = await holder(scene, token=await scene.token("/volumes"))
    await scene.write("/volumes/db/theirs", LARGE[:500_000])
    await sleep(3)
    await warm_up(host)
    assert is_leased(host)
    assert await read(host, await open_locally(host, b"theirs")) == LARGE[:500_000]


async def move_during_unflushed_changes(scene, moved, now):
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    host.cut_off()
    await put(host, b"late", b"acknowledged")
    scene.world.later(3, scene.world.network.mend)
    await move(scene, moved, "/out")
    assert await scene.read(f"{now}/late") == b"acknowledged"
    await sleep(0.1)
    with pytest.raises((AccessDenied, NotFound, Stale)):
        await put(host, b"outside", b"")


@scenario(1)
async def test_move_out_of_the_scope_waits_for_unflushed_changes(scene):
    await move_during_unflushed_changes(scene, "/in/a", "/out/b")


@scenario(1)
async def test_rename_of_the_scope_waits_for_unflushed_changes(scene):
    await move_during_unflushed_changes(scene, "/in", "/out/a/b")


@scenario(1)
async def test_move_out_of_the_scope_waits_for_a_mount_that_a_new_namenode_has_not_seen(scene):
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    host.cut_off()
    await put(host, b"late", b"acknowledged")
    await restart(scene)
    scene.world.later(1, scene.world.network.mend)
    await move(scene, "/in/a", "/out")
    assert await scene.read("/out/b/late") == b"acknowledged"


@scenario(1)
async def test_move_inside_the_scope_does_not_wait_for_a_dead_mount(scene):
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    host.cut_off()
    began_s = scene.world.loop.time()
    await move(scene, "/in/a", "/in/c")
    assert scene.world.loop.time() - began_s < 3


@scenario(1)
async def test_file_opened_under_a_lease_stays_open_when_it_is_moved_out(scene):
    await scene.write("/in/a/b/file", LARGE[:500_000])
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    handle = await open_locally(host, b"file")
    await move(scene, "/in/a", "/out")
    await restart(scene)
    await sleep(5)
    assert await read(host, handle) == LARGE[:500_000]


@scenario(1)
async def test_directory_that_returns_to_the_scope_is_listed_again(scene):
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    await move(scene, "/in/a", "/out")
    await scene.call("DELETE", "/fs/out/b/0")
    await move(scene, "/out", "/in/a")
    await ask(host, wire.RENEW)
    with pytest.raises(NotFound):
        await host.run(host.vfs.lookup(caller(), host.root, b"0"))


@scenario(1, DFS_SESSION_GRACE="5")
async def test_evicted_mount_stores_changes_inside_its_scope(scene):
    host = await working_in(scene, "/in/a/b", await scene.token("/in"))
    host.cut_off()
    await put(host, b"late", b"acknowledged")
    await sleep(20)
    await move(scene, "/in/a", "/out")
    scene.world.network.mend()
    await sleep(20)
    assert await listing(scene, "/out/b") == ["0", "1", "2"]
    assert await scene.read("/in/lost%2Bfound/host2/in/a/b/late") == b"acknowledged"


@scenario(1, DFS_GARBAGE_DELAY="1")
async def test_unlinked_new_file_stays_open_through_a_restart(scene):
    host = await working_in(scene, "/in", await scene.token("/in"))
    handle = await host.run(host.create(b"temporary", b"first "))
    await host.run(host.vfs.unlink(caller(), host.root, b"temporary"))
    await host.run(host.sync(handle))
    await restart(scene)
    await sleep(30)
    await host.run(host.append(handle, b"second"))
    await host.run(host.sync(handle))
    assert await read(host, handle) == b"first second"


@scenario(1)
async def test_batch_reaches_nothing_outside_the_scope(scene):
    await scene.write("/out/secret", b"secret")
    host = await working_in(scene, "/in", await scene.token("/in"))
    out, secret, own = await inode(scene, "/out"), await inode(scene, "/out/secret"), host.root
    mine = (await ask(host, wire.Reserve(2))).first
    other = await Host(scene, 3, volume=None, token=await scene.token("/out")).join()
    theirs = await ask(other, wire.Reserve(1))
    forged = wire.Numbers(theirs.first, theirs.end, bytes(16))

    def create(parent, ino, kind=FileType.FILE):
        return wire.Step(wire.Create(parent, b"new", kind, 0o700, 0, 0), 1, ino)

    write = wire.Write(secret, [wire.Piece(0, b"x")])
    for steps in (
        [create(out, mine)],
        [create(ROOT, mine)],
        [create(own, theirs.first)],
        [create(own, secret), wire.Step(write, 1, secret)],
        [create(own, mine), wire.Step(write, 1, mine)],
        [wire.Step(wire.Open(secret), 1, secret), wire.Step(write, 1, secret)],
        [wire.Step(wire.SetAttr(out, mode=0), 1, out)],
        [wire.Step(wire.Link(secret, own, b"link"), 1, secret)],
        [wire.Step(wire.Unlink(out, b"secret"), 1, secret)],
        [wire.Step(wire.Rename(out, b"secret", own, b"taken"), 1, secret)],
        [create(own, mine), wire.Step(wire.Rename(own, b"new", out, b"new"), 1, mine)],
        [wire.Step(wire.Rename(ROOT, b"in", ROOT, b"other"), 1, own)],
    ):
        with pytest.raises((AccessDenied, Stale)):
            await ask(host, wire.Follow(steps, reserved=[forged]))
    assert not (await ask(host, wire.Follow([wire.Step(wire.Open(secret), 1, secret)]))).receipts
    for operation in (wire.GetLayout(secret, 0, 6), wire.Acquire(out), wire.Acquire(ROOT)):
        with pytest.raises((AccessDenied, NotFound)):
            await ask(host, operation)
    assert (await listing(scene, "/out"), await scene.read("/out/secret")) == (["secret"], b"secret")
    assert await listing(scene, "/in") == ["0", "1", "2"]


@scenario(1)
async def test_hard_link_gives_access_only_while_it_is_inside(scene):
    await scene.write("/out/file", b"shared")
    host = await working_in(scene, "/in", await scene.token("/in"))
    other = await unscoped(scene)
    ino = await inode(scene, "/out/file")
    await ask(other, wire.Link(ino, host.root, b"link"))
    assert (await ask(host, wire.GetLayout(ino, 0, 6))).size == 6
    await scene.call("DELETE", "/fs/in/link")
    with pytest.raises(NotFound):
        await ask(host, wire.GetLayout(ino, 0, 6))


@scenario(1)
async def test_change_outside_the_scope_does_not_wait_for_the_mount(scene):
    host = await working_in(scene, "/in", await scene.token("/in"))
    await ask(host, wire.ReadDirectory(ROOT, b"", 10))
    host.cut_off()
    began_s = scene.world.loop.time()
    await scene.write("/beside", b"")
    assert scene.world.loop.time() - began_s < 0.5


@scenario(1)
async def test_expired_token_ends_leases_and_a_new_one_flushes(scene):
    tokens = [await scene.token("/in", ttl_s=10)]
    host = await working_in(scene, "/in", lambda: tokens[-1])
    made, end_s = [], scene.world.loop.time() + 12

    async def work():
        while True:
            await put(host, name := b"f%d" % len(made), b"")
            made.append(name.decode())
            await sleep(0.02)

    working = host.start(work())
    await sleep(end_s - scene.world.loop.time())
    acknowledged = list(made)
    await sleep(2)
    assert not is_leased(host)
    assert made == acknowledged
    working.cancel()
    tokens.append(await scene.token("/in"))
    await sleep(10)
    assert set(acknowledged) <= set(await listing(scene, "/in"))


@scenario(1)
async def test_dead_mount_above_a_volume_does_not_delay_it(scene):
    assert (await scene.call("PUT", "/volumes/db")).status in (200, 201)
    plain = await working_in(scene, "/volumes", None)
    plain.cut_off()
    began_s = scene.world.loop.time()
    await Host(scene, 1).join()
    assert scene.world.loop.time() - began_s < 3


@scenario(1)
async def test_a_file_can_be_locked_before_its_creation_is_flushed(scene):
    host = await working_in(scene, "/a", await scene.token("/a"))
    assert is_leased(host)
    handle = await host.run(host.create(b"db", b""))
    assert host.vfs._writeback.unflushed_files()
    await host.run(host.vfs.set_lock(handle, 1, Lock(LockKind.WRITE, 0, 9, 1), flock=False, wait=False))
    assert await host.run(host.vfs.get_lock(handle, 2, Lock(LockKind.READ, 0, 0, 2))) is not None


@scenario(1)
async def test_a_quota_applies_to_a_file_before_its_creation_is_flushed(scene):
    await scene.call("POST", "/fs/a?op=mkdir")
    assert (await scene.call("PUT", "/quotas/a?max_bytes=1000000")).status < 300
    await sleep(2)
    host = await working_in(scene, "/a", await scene.token("/a"))
    directory = await host.run(host.vfs.mkdir(caller(), host.root, b"new", 0o755))
    assert directory.ino in host.vfs._writeback.unflushed_files()
    assert (await host.run(host.vfs.statfs(directory.ino))).total == 1_000_000
    handle = await host.run(host.create(b"large", b""))
    assert host.vfs._writeback.unflushed_files()
    with pytest.raises(QuotaExceeded):
        await host.run(host.vfs.write(caller(), handle, 0, bytes(2_000_000), append=False))


@scenario(1)
async def test_a_quota_applies_to_fallocate_before_the_creation_is_flushed(scene):
    await scene.call("POST", "/fs/a?op=mkdir")
    assert (await scene.call("PUT", "/quotas/a?max_bytes=1000000")).status < 300
    await sleep(2)
    host = await working_in(scene, "/a", await scene.token("/a"))
    handle = await host.run(host.create(b"large", b""))
    assert host.vfs._writeback.unflushed_files()
    with pytest.raises(QuotaExceeded):
        await host.run(host.vfs.fallocate(caller(), handle, 0, 0, 2_000_000))


@scenario(1)
async def test_unflushed_file_is_kept_when_the_token_is_replaced_by_a_scoped_one(scene):
    tokens = [await scene.token("/")]
    host = await working_in(scene, "/in", lambda: tokens[-1])
    host.cut_off()
    await put(host, b"late", b"acknowledged")
    tokens.append(await scene.token("/in"))
    await restart(scene)
    scene.world.network.mend()
    await sleep(10)
    assert await scene.read("/in/late") == b"acknowledged"


@scenario(1)
async def test_request_by_path_does_not_wait_for_a_mount_outside_its_scope(scene):
    await scene.write("/homes/b/file", b"")
    bearer = f"Bearer {await scene.token('/homes/b')}"
    host = await working_in(scene, "/homes/a", await scene.token("/homes"))
    host.cut_off()
    began_s = scene.world.loop.time()
    for method, path, status in (
        ("GET", "/fs/homes/", 200),
        ("GET", "/fs/homes/a/0", 403),
        ("DELETE", "/fs/homes?recursive=true", 403),
    ):
        assert (await scene.call(method, path, Authorization=bearer)).status == status
    assert scene.world.loop.time() - began_s < 1


@scenario(1)
async def test_mount_with_many_leases_delays_no_request_outside_its_scope(scene):
    await scene.write("/b/directory/below/file", b"")
    bearer = f"Bearer {await scene.token('/b')}"
    host = await working_in(scene, "/a", await scene.token("/a"))
    for number in range(5):
        await host.run(host.vfs.mkdir(caller(), host.root, b"d%d" % number, 0o755))
    await host.run(host.vfs.syncfs())
    host.cut_off()
    began_s = scene.world.loop.time()
    with patch.object(exclusive_leases, "_EXAMINED_MAX", 4):
        assert (await scene.call("DELETE", "/fs/?recursive=true", Authorization=bearer)).status in (400, 403)
        assert (await scene.call("DELETE", "/fs/b/directory?recursive=true")).status < 300
    assert scene.world.loop.time() - began_s < 1


@scenario(1)
async def test_fenced_volume_with_the_agents_token_stores_queued_files_inside_the_scope(scene):
    token = await scene.token("/volumes")
    old = await holder(scene, token=token)
    await warm_up(old)
    old.cut_off()
    await put(old, b"queued", b"acknowledged")
    closing = old.start(old.vfs.close())
    await Host(scene, 2, token=token).join()
    scene.world.network.mend()
    assert await closing == 1
    assert await listing(scene, "/volumes/db") == ["0", "1", "2"]
    assert await scene.read("/volumes/lost%2Bfound/host1/volumes/db/queued") == b"acknowledged"
