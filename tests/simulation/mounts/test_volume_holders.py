"""The mount's side of a volume: it resumes while its generation is valid, and never touches the volume afterwards."""

from __future__ import annotations

import asyncio
import math
import os
from asyncio import sleep
from contextlib import suppress

import pytest

from dfslib.errors import LockLost, SessionLost, VolumeFenced, VolumeHeld
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import RENAME_EXCHANGE, Lock, LockKind, LockOwner
from dfslib.vfs.options import Options
from dfslib.wire import session as wire
from dfslib.wire.volumes import JoinVolume
from tests.simulation.harness.held_changes import held
from tests.simulation.harness.kernel import Kernel, caller
from tests.simulation.harness.processes import Process
from tests.simulation.harness.scenario import scenario

pytestmark = pytest.mark.slow

LARGE = bytes(range(256)) * 8192


class Host:
    """A hard mount of the volume `db`."""

    def __init__(self, scene, number, *, completes=True):
        self._scene, self._world = scene, scene.world
        self.process = Process(f"host{number}", f"10.0.3.{number}")
        self._options = Options(8 << 20, math.inf, completes=completes, volume=JoinVolume("db", "host"))
        self._world.network.host_answers(self.process)

    async def join(self):
        """Ask for the volume until it is granted."""

        async def attempt():
            ports = self._world.ports_of(self.process)
            self.vfs = VFS(",".join(self._world.namenodes), self.process.name, self._options, ports)
            Kernel().attach(self.vfs)
            await self.vfs.start()
            self.root = self.vfs.volume.directory
            self.vfs.set_root(self.root, self.vfs.volume.path)

        while True:
            with suppress(VolumeHeld):
                await self.run(attempt())
                return self
            await sleep(0.5)

    def run(self, work):
        return self._world.run(self.process, work)

    def start(self, work):
        return self._world.start(self.process, work)

    async def create(self, name, data):
        _, opened = await self.vfs.create(caller(), self.root, name, 0o644, os.O_RDWR | os.O_CREAT)
        await self.append(opened.handle, data)
        return opened.handle

    async def append(self, handle, data):
        await self.vfs.write(caller(), handle, 0, data, append=True)

    async def sync(self, handle):
        await self.vfs.fsync(handle, data_only=False)

    def cut_off(self):
        for server in self._scene.cluster.servers:
            self._world.network.cut(self.process, server.process)
            self._world.network.cut(server.process, self.process)


async def holder(scene, **options):
    assert (await scene.call("PUT", "/volumes/db")).status in (200, 201)
    return await Host(scene, 1, **options).join()


async def listing(scene, path):
    return sorted(one["name"] for one in (await scene.call("GET", f"/fs{path}")).json()["entries"])


async def locked_log(scene):
    """Return a holder, and its handle of a synced and locked file."""
    host = await holder(scene)
    handle = await host.run(host.create(b"log", b"first "))
    await host.run(host.vfs.set_lock(handle, LockOwner(1), Lock(LockKind.WRITE, 0, 9, 1), flock=False, wait=False))
    await host.run(host.sync(handle))
    return host, handle


async def expire_and_restart(scene):
    """Make the namenode forget the locks of a mount that is cut off."""
    await sleep(30)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_back, "the namenode is back")


@scenario(1, DFS_SESSION_GRACE="5")
async def test_locks_and_unflushed_writes_survive_an_expiry_and_a_restart(scene):
    host, handle = await locked_log(scene)
    host.cut_off()
    await host.run(host.append(handle, LARGE))
    syncing = host.start(host.sync(handle))
    await expire_and_restart(scene)
    assert not syncing.done()
    scene.world.network.mend()
    await asyncio.wait_for(syncing, 60)
    await host.run(host.append(handle, b" last"))
    await host.run(host.sync(handle))
    assert await scene.read("/volumes/db/log") == b"first " + LARGE + b" last"
    assert await listing(scene, "/") == ["volumes"]
    assert await host.run(host.vfs.get_lock(handle, LockOwner(2), Lock(LockKind.READ, 0, 0, 2))) is not None


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_lock_stays_lost_if_another_client_has_changed_the_file(scene):
    host, handle = await locked_log(scene)
    host.cut_off()
    await expire_and_restart(scene)
    assert (await scene.call("POST", "/fs/volumes/db/log?op=append", b"other")).status == 200
    scene.world.network.mend()
    await sleep(20)
    with pytest.raises(LockLost):
        await host.run(host.append(handle, b"late"))


@scenario(1)
async def test_an_append_whose_answer_was_lost_for_long_is_there_once(scene):
    """The namenode remembers the outcome of a request for only ten minutes."""
    host, handle = await locked_log(scene)

    async def lose_the_answer():
        host.cut_off()

    with held(lambda operation: isinstance(operation, wire.Write), behind=lose_the_answer):
        await host.run(host.append(handle, b"second"))
        syncing = host.start(host.sync(handle))
        await sleep(780)
    scene.world.network.mend()
    await asyncio.wait_for(syncing, 60)
    assert await scene.read("/volumes/db/log") == b"first second"


@scenario(2)
async def test_fsync_and_reads_wait_for_all_servers(scene):
    host = await holder(scene)
    await scene.write("/volumes/db/cold", LARGE)
    cold = await host.run(host.vfs.lookup(caller(), host.root, b"cold"))
    opened = await host.run(host.vfs.open(caller(), cold.ino, os.O_RDONLY))
    handle = await host.run(host.create(b"log", LARGE))
    await host.run(host.vfs.flush(handle, LockOwner(1)))
    for server in scene.datanodes:
        scene.kill(server)
    waiting = [host.start(host.sync(handle)), host.start(host.vfs.read(opened.handle, 0, 4096))]
    await sleep(150)
    scene.kill(scene.namenode)
    await sleep(150)
    assert not waiting[1].done()
    for server in scene.cluster.servers:
        server.start()
        await sleep(20)
    _, pieces = await asyncio.wait_for(asyncio.gather(*waiting), 60)
    assert b"".join(pieces) == LARGE[:4096]
    assert await scene.read("/volumes/db/log") == LARGE


@scenario(1, DFS_SESSION_GRACE="5")
async def test_an_exchange_in_a_lost_session_is_applied_once(scene):
    host = await holder(scene, completes=False)
    for name in (b"a", b"b"):
        await host.run(host.sync(await host.run(host.create(name, name))))

    def exchange():
        return host.vfs.rename(caller(), host.root, b"a", host.root, b"b", RENAME_EXCHANGE)

    async def lose_the_answer():
        host.cut_off()

    with held(lambda operation: isinstance(operation, wire.Rename), behind=lose_the_answer):
        applied = host.start(exchange())
        await sleep(60)
    scene.world.network.mend()
    await applied
    assert await scene.read("/volumes/db/a") == b"b"
    for name in (b"a", b"b"):
        await host.run(host.vfs.lookup(caller(), host.root, name))
    with held(lambda operation: isinstance(operation, wire.Rename), before=lambda: sleep(30)):
        not_applied = host.start(exchange())
        await sleep(1)
        host.cut_off()
        await sleep(60)
    scene.world.network.mend()
    with pytest.raises(SessionLost):  # the binding then repeats the call
        await not_applied
    assert await scene.read("/volumes/db/a") == b"b"


@scenario(2)
async def test_a_fenced_holder_stores_queued_files_outside_the_volume(scene):
    old = await holder(scene)

    async def make(name):
        handle = await old.create(name, b"closed ")
        await old.vfs.flush(handle, LockOwner(1))
        await old.append(handle, b"twice ")
        await old.vfs.flush(handle, LockOwner(1))
        await old.append(handle, b"and open")

    for number in range(5):  # until it has an exclusive lease
        await old.run(make(b"warm%d" % number))
        await sleep(0.1)
    await old.run(old.vfs.syncfs())
    await old.run(old.vfs.statfs(old.root))
    old.cut_off()
    await old.run(make(b"queued"))
    closing = old.start(old.vfs.close())
    await Host(scene, 2).join()
    scene.world.network.mend()
    assert await asyncio.wait_for(closing, 60) == 1
    assert await listing(scene, "/volumes/db") == [f"warm{number}" for number in range(5)]
    assert await scene.read("/lost+found/host1/volumes/db/queued") == b"closed twice and open"


@scenario(2)
async def test_the_new_holder_sees_every_synced_write_and_no_later_one(scene):
    """Each round cuts the holder off, or takes its volume over, at a random moment of its work."""
    old, chance = await holder(scene), scene.world.chance
    for number in range(2, 8):
        name, synced, written = f"log{number}", bytearray(), bytearray()

        async def commit_forever(host=old, name=name, synced=synced, written=written):
            handle = await host.create(name.encode(), b"")
            while True:
                data = chance.randbytes(chance.choice([10, 5000, 200_000]))
                written += data
                await host.append(handle, data)
                if chance.random() < 0.7:
                    await host.sync(handle)
                    synced[:] = written
                await sleep(0.02)

        working = old.start(commit_forever())
        await sleep(chance.uniform(0.3, 0.6))
        if number % 2:
            old.cut_off()
        else:
            assert (await scene.call("POST", "/volumes/db?op=takeover")).status == 200
        new = await Host(scene, number).join()
        seen = await scene.read(f"/volumes/db/{name}")
        scene.world.network.mend()
        await sleep(30)
        assert isinstance(old.vfs.refusal(), VolumeFenced)
        assert not working.done()
        working.cancel()
        await old.run(old.vfs.close())
        assert synced
        assert seen.startswith(synced)
        assert written.startswith(seen)
        assert await scene.read(f"/volumes/db/{name}") == seen
        old = new


@scenario(1)
async def test_an_idle_holder_keeps_its_volume(scene):
    host = await holder(scene)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(Host(scene, 2).join(), 120)
    assert host.vfs.refusal() is None
