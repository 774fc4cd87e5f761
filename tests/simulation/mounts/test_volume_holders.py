"""The mount's side of a volume: it resumes while its generation is valid, and never touches the volume afterwards."""

from __future__ import annotations

import asyncio
import math
import os
from asyncio import sleep
from contextlib import suppress
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dfslib.errors import LockLost, SessionLost, Stale, VolumeFenced, VolumeHeld
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions.requests import Requests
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
    """A hard mount of a volume, or of the whole tree."""

    def __init__(self, scene, number, *, completes=True, volume="db", token=None):
        self._scene, self._world = scene, scene.world
        self.process = Process(f"host{number}", f"10.0.3.{number}")
        join = volume and JoinVolume(volume, "host")
        self._options = Options(8 << 20, math.inf, completes=completes, volume=join, token=token)
        self._world.network.host_answers(self.process)

    async def join(self):
        """Ask for the volume until it is granted."""

        async def attempt():
            ports = self._world.ports_of(self.process)
            self.vfs = VFS(",".join(self._world.namenodes), self.process.name, self._options, ports)
            Kernel().attach(self.vfs)
            await self.vfs.start()
            if self.vfs.volume is not None:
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

    async def lock(self, handle):
        await self.vfs.set_lock(handle, LockOwner(1), Lock(LockKind.WRITE, 0, 9, 1), flock=False, wait=False)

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
    await host.run(host.lock(handle))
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


@scenario(1, DFS_SESSION_GRACE="5")
async def test_names_whose_answers_were_lost_with_the_session_are_created_once(scene):
    await create_names_and_lose_the_answers(scene)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_names_whose_answers_were_lost_in_a_shared_volume_are_created_once(scene):
    assert (await scene.call("PUT", "/volumes/db?access=shared")).status == 201
    await create_names_and_lose_the_answers(scene)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_name_that_another_client_made_in_a_shared_volume_is_not_taken_for_a_lost_create(scene):
    assert (await scene.call("PUT", "/volumes/db?access=shared")).status == 201
    host = await holder(scene, completes=False)
    with held(lambda operation: isinstance(operation, wire.Create), before=lambda: sleep(30)):
        creating = host.start(host.vfs.create(caller(), host.root, b"lock", 0o644, os.O_CREAT | os.O_EXCL))
        await sleep(1)
        host.cut_off()
        await sleep(60)
    await scene.write("/volumes/db/lock", b"")
    scene.world.network.mend()
    with pytest.raises(SessionLost):  # the binding then repeats the call, which fails with EEXIST
        await creating


async def create_names_and_lose_the_answers(scene):
    host = await holder(scene, completes=False)
    await host.run(host.sync(await host.run(host.create(b"first", b"x"))))
    first = await host.run(host.vfs.lookup(caller(), host.root, b"first"))

    async def lose_the_answer():
        await sleep(0.5)
        host.cut_off()

    with held(lambda operation: isinstance(operation, wire.Create | wire.Link), behind=lose_the_answer):
        calls = [
            host.start(host.vfs.create(caller(), host.root, b"file", 0o444, os.O_WRONLY | os.O_CREAT | os.O_EXCL)),
            host.start(host.vfs.mkdir(caller(), host.root, b"directory", 0o755)),
            host.start(host.vfs.symlink(caller(), host.root, b"symlink", b"first")),
            host.start(host.vfs.link(caller(), first.ino, host.root, b"link")),
        ]
        await sleep(60)
    scene.world.network.mend()
    (_, opened), directory, symlink, link = await asyncio.gather(*calls)
    assert (directory.is_dir, symlink.target, link.nlink) == (True, b"first", 2)
    await host.run(host.append(opened.handle, b"data"))
    await host.run(host.sync(opened.handle))
    assert await scene.read("/volumes/db/file") == b"data"


async def outlive_the_session_with_an_unlinked_file(scene, *, restarts):
    host = await holder(scene)
    handle = await host.run(host.create(b"temporary", LARGE))
    await host.run(host.sync(handle))
    await host.run(host.vfs.unlink(caller(), host.root, b"temporary"))
    await host.run(host.vfs.syncfs())
    host.cut_off()
    if restarts:  # it never learns which files are open
        scene.kill(scene.namenode)
        scene.namenode.start()
    await sleep(100)
    await expire_and_restart(scene)
    await sleep(100)
    return host, handle


async def unnamed_bytes(scene):
    return sum(one.get("unnamed_bytes", 0) for one in (await scene.call("GET", "/projects/")).json()["projects"])


@scenario(1, DFS_SESSION_GRACE="5")
async def test_unlinked_open_files_outlive_the_session_until_they_are_closed(scene):
    for restarts in (False, True):
        host, handle = await outlive_the_session_with_an_unlinked_file(scene, restarts=restarts)
        scene.world.network.mend()
        await host.run(host.append(handle, b"more"))
        await host.run(host.sync(handle))
        assert b"".join(await host.run(host.vfs.read(handle, len(LARGE) - 4, 8))) == LARGE[-4:] + b"more"
        await host.run(host.vfs.release(handle))
        await sleep(200)
        assert await unnamed_bytes(scene) == 0
        await host.run(host.vfs.close())


@scenario(1, DFS_SESSION_GRACE="5")
async def test_unlinked_files_of_a_replaced_holder_are_freed(scene):
    await outlive_the_session_with_an_unlinked_file(scene, restarts=False)
    assert await unnamed_bytes(scene) == len(LARGE)
    await Host(scene, 2).join()
    await sleep(100)
    assert await unnamed_bytes(scene) == 0


async def overtaken_mount(scene):
    """Return a plain mount that locks two files of the volume, and misses a restart after which a holder locks one."""
    await scene.call("PUT", "/volumes/db")
    plain = Host(scene, 9, volume=None)
    await plain.join()
    plain.root = ROOT
    for name in (b"volumes", b"db"):
        plain.root = (await plain.run(plain.vfs.lookup(caller(), plain.root, name))).ino
    handles = [await plain.run(plain.create(name, b"x")) for name in (b"taken", b"kept")]
    for handle in handles:
        await plain.run(plain.lock(handle))
        await plain.run(plain.sync(handle))
    await scene.call("GET", "/fs/volumes/db")  # recalls its exclusive lease
    await sleep(5)
    plain.cut_off()
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_back, "the namenode is back")
    began_s = scene.world.loop.time()
    host = await Host(scene, 1).join()
    taken = await host.run(host.vfs.lookup(caller(), host.root, b"taken"))
    opened = await host.run(host.vfs.open(caller(), taken.ino, os.O_WRONLY))
    await host.run(host.lock(opened.handle))
    assert scene.world.loop.time() - began_s < 12
    await host.run(host.vfs.flush(opened.handle, LockOwner(1)))  # unlocks it
    return plain, *handles


@scenario(1)
async def test_holder_does_not_wait_for_a_dead_plain_mount_after_a_restart(scene):
    plain, taken, kept = await overtaken_mount(scene)
    scene.world.network.mend()
    await sleep(10)
    with pytest.raises(LockLost):
        await plain.run(plain.append(taken, b"late"))
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(20)
    await plain.run(plain.append(kept, b"y"))
    await plain.run(plain.sync(kept))


@scenario(1)
async def test_overtaken_mount_does_not_get_its_lock_back_after_another_restart(scene):
    plain, taken, _ = await overtaken_mount(scene)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_back, "the namenode is back")
    scene.world.network.mend()
    await sleep(10)
    with pytest.raises(LockLost):
        await plain.run(plain.append(taken, b"late"))


@scenario(1)
async def test_commit_that_waits_at_the_namenode_is_refused_after_the_fence(scene):
    """The commit survives the cancellation of its request, so only the check in its transaction can stop it."""
    old, handle = await locked_log(scene)
    change, is_replaced, outcomes = Requests.change, asyncio.Event(), []

    async def change_late(*arguments):
        await is_replaced.wait()
        return await change(*arguments)

    async def hold(requests, session, seq, operation):
        if not isinstance(operation, wire.Write):
            return await change(requests, session, seq, operation)
        outcomes.append(asyncio.ensure_future(change_late(requests, session, seq, replace(operation, generation=0))))
        return await asyncio.shield(outcomes[-1])

    with patch.object(Requests, "change", hold):
        await old.run(old.append(handle, b"late"))
        await sleep(3)
    old.cut_off()
    await Host(scene, 2).join()
    is_replaced.set()
    with pytest.raises(Stale, match="the session has ended"):
        await outcomes[0]
    assert await scene.read("/volumes/db/log") == b"first "


@scenario(1)
async def test_clone_in_many_requests_shows_its_source_at_the_start(scene):
    host = await holder(scene)
    names = [f"{number:03}" for number in range(600)]

    async def fill():
        for name in names:
            await host.vfs.release(await host.create(name.encode(), name.encode()))
        await host.vfs.link(caller(), (await host.vfs.lookup(caller(), host.root, b"000")).ino, host.root, b"twin")
        await host.vfs.syncfs()

    async def step(after=None):
        answer = await scene.call("POST", "/volumes/db?op=clone&to=copy" + (f"&after={after}" if after else ""))
        assert answer.status == 200, answer.body
        return answer.json()["after"], answer.json()["volume"]["state"]

    await host.run(fill())
    with patch("dfslib.namenode.api.http.history.changes._REQUEST_S", 0):
        assert (await step())[1] == "cloning"
        await host.run(host.vfs.unlink(caller(), host.root, b"599"))
        await host.run(host.sync(await host.run(host.create(b"later", b"x"))))
        scene.kill(scene.namenode)
        scene.namenode.start()
        await scene.until(scene.all_back, "the namenode is back")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(Host(scene, 2, volume="copy").join(), 3)
        steps = [await step()]  # the client was interrupted, and begins again
        while steps[-1][0] is not None:
            steps.append(await step(steps[-1][0]))
        assert len(steps) > 2
        assert steps[-1][1] == "ready"
        assert (await scene.call("POST", f"/volumes/db?op=clone&to=copy&after={steps[0][0]}")).status == 410
    assert await listing(scene, "/volumes/copy") == [*names, "twin"]
    assert await scene.read("/volumes/copy/599") == b"599"
    copy = await Host(scene, 3, volume="copy").join()
    assert (await copy.run(copy.vfs.lookup(caller(), copy.root, b"twin"))).nlink == 2
    await copy.run(copy.vfs.close())
    assert (await scene.call("DELETE", "/volumes/copy?data=true")).status == 204
    assert b"clone-" not in (await scene.call("GET", "/snapshots/")).body
    assert not (await scene.check()).problems
