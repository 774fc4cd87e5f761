"""When the holder of an exclusive volume is evicted, and when it is not."""

from __future__ import annotations

import asyncio
import json
from asyncio import sleep
from contextlib import suppress
from itertools import count

import aiohttp
import pytest

from dfslib.errors import Unavailable, VolumeFenced, VolumeHeld
from dfslib.wire import session as wire
from dfslib.wire.volumes import SILENCE_S
from tests.cluster.harness.volume_mounts import BareMount
from tests.simulation.harness.cluster import PORT
from tests.simulation.harness.processes import Process
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_group import members

_addresses = count(1)


class Host:
    """A host with one bare mount of a volume."""

    def __init__(self, scene, name, volume="db", server=None):
        self.scene = scene
        self.process = Process(name, f"10.0.4.{next(_addresses)}")
        scene.world.network.host_answers(self.process)
        self.mount = BareMount("", volume, name)
        self.turn_to(server or scene.namenode)

    def turn_to(self, server):
        self.mount.url = f"http://{server.process.ip}:{PORT}/"

    def do(self, coroutine):
        return self.scene.world.run(self.process, coroutine)

    async def insist(self, within_s):
        """Ask for the volume as the plugin does. Return the seconds that it took, or None."""
        began_s = now_s(self.scene)
        while now_s(self.scene) - began_s < within_s:
            with suppress(VolumeHeld, Unavailable, aiohttp.ClientError, TimeoutError):
                await self.do(asyncio.wait_for(self.mount.join(), 5))
                return now_s(self.scene) - began_s
            await sleep(0.5)
        return None

    async def lock_database(self):
        await self.do(self.mount.lock(await self.do(self.mount.create("db"))))

    def cut_off(self):
        self.scene.cluster.cut_off(self)


def now_s(scene):
    return scene.world.loop.time()


async def holder_of(scene, volume="db", server=None, query=""):
    """Return a host that holds a new volume, with a lock in it and an exclusive lease on it."""
    assert (await scene.call("PUT", f"/volumes/{volume}{query}", server=server)).status == 201
    host = Host(scene, "old", volume, server)
    await host.do(host.mount.join())
    await host.lock_database()
    assert (await host.do(host.mount.call(wire.Acquire(host.mount.directory)))).attr is not None
    return host


async def users(scene):
    return [one["host"] for one in json.loads((await scene.call("GET", "/volumes/db")).body)["users"]]


@scenario(1)
async def test_silent_holder_is_evicted_with_its_locks_and_leases(scene: Scene):
    old, new = await holder_of(scene), Host(scene, "new")
    old.cut_off()
    delayed = asyncio.create_task(old.do(old.mount.create("delayed")))
    began_s = now_s(scene)
    assert SILENCE_S - 1 <= await new.insist(20) <= SILENCE_S + 1.5
    await new.lock_database()
    assert now_s(scene) - began_s < SILENCE_S + 2
    scene.world.network.mend()
    with pytest.raises(Unavailable):
        await delayed
    with pytest.raises(VolumeFenced):
        await old.do(old.mount.rejoin())
    assert (await scene.call("GET", "/fs/volumes/db/delayed")).status == 404
    assert await users(scene) == ["new"]
    assert not (await scene.check()).problems


@scenario(1)
async def test_idle_holder_is_never_evicted(scene: Scene):
    old = await holder_of(scene)
    assert await Host(scene, "new").insist(90) is None
    assert set(old.mount.wanted_by) == {"new"}
    await old.do(old.mount.create("still-mine"))


@pytest.mark.slow
@scenario(1, DFS_SESSION_GRACE="20")
async def test_holder_that_nobody_replaced_resumes_after_any_time(scene: Scene):
    old = await holder_of(scene)
    generation = old.mount.generation
    old.cut_off()
    await sleep(300)
    assert await users(scene) == []
    scene.namenode.kill()
    await sleep(10)
    scene.world.network.mend()
    await old.do(old.mount.rejoin())
    assert (old.mount.generation, await users(scene)) == (generation, ["old"])
    assert await Host(scene, "new").insist(20) is None


@scenario(1)
async def test_namenode_that_was_cut_off_evicts_nobody(scene: Scene):
    """The other host reaches it first."""
    old, new = await holder_of(scene), Host(scene, "new")
    assert await new.insist(7) is None
    old.cut_off()
    await sleep(40)
    asking = asyncio.create_task(new.insist(30))
    await sleep(4)
    scene.world.network.mend()
    await old.do(old.mount.rejoin())
    assert await asking is None


@scenario(1)
async def test_paused_namenode_evicts_nobody(scene: Scene):
    old = await holder_of(scene)
    asking = asyncio.create_task(Host(scene, "new").insist(70))
    await sleep(7)
    old.cut_off()
    scene.namenode.process.pause()
    await sleep(30)
    scene.namenode.process.resume()
    await sleep(6)
    scene.world.network.mend()
    await old.do(old.mount.rejoin())
    assert await asking is None


@scenario(namenodes=3)
async def test_failover_evicts_nobody(scene: Scene):
    leader, follower, _ = await members(scene)
    old = await holder_of(scene, server=leader)
    asking = asyncio.create_task(Host(scene, "new", server=follower).insist(45))
    await sleep(7)
    scene.kill(leader, silently=True)
    await sleep(14)  # a mount needs less to notice
    old.turn_to(follower)
    await old.do(old.mount.rejoin())
    assert await asking is None
    await old.do(old.mount.create("still-mine"))


@pytest.mark.slow
@scenario(namenodes=3)
async def test_holder_behind_a_follower_is_evicted_when_it_falls_silent(scene: Scene):
    leader, follower, _ = await members(scene)
    old = await holder_of(scene, server=follower)
    old.cut_off()
    assert await Host(scene, "new", server=leader).insist(20) <= SILENCE_S + 1.5


@pytest.mark.slow
@scenario(namenodes=3)
async def test_volume_is_usable_soon_after_its_host_died_with_the_leader(scene: Scene):
    """The host's other volume never reclaims its lock, which must delay only the volumes that overlap it."""
    leader, follower, _ = await members(scene)
    for volume in ("db", "other"):
        (await holder_of(scene, volume, leader)).cut_off()
    await scene.call("PUT", "/volumes/view?subdir=/volumes/other&access=shared", server=leader)
    scene.kill(leader, silently=True)
    await sleep(15)  # until Swarm notices
    began_s = now_s(scene)
    new, overlapping = Host(scene, "new", server=follower), Host(scene, "new", "view", follower)
    assert await new.insist(15)
    await new.lock_database()
    assert now_s(scene) - began_s < 7
    await overlapping.do(overlapping.mount.join())
    locking = asyncio.create_task(overlapping.do(overlapping.mount.lock(overlapping.mount.directory)))
    await sleep(20)
    assert not locking.done()
    await locking


@scenario(1)
async def test_one_of_two_waiting_hosts_replaces_a_silent_holder(scene: Scene):
    old = await holder_of(scene)
    old.cut_off()
    took_s = await asyncio.gather(Host(scene, "a").insist(30), Host(scene, "b").insist(30))
    assert took_s.count(None) == 1
    assert len(await users(scene)) == 1


@pytest.mark.slow
@scenario(1)
async def test_holder_that_returns_around_its_eviction_never_shares_the_volume(scene: Scene):
    outcomes = set()
    for number in range(16):
        old, new = await holder_of(scene, f"v{number}"), Host(scene, "new", f"v{number}")
        old.cut_off()
        asking = asyncio.create_task(new.insist(14))
        await sleep(SILENCE_S - 0.5 + number / 8)
        scene.world.network.mend()
        is_back = None
        while is_back is None:
            with suppress(Unavailable):
                try:
                    is_back = bool(await old.do(old.mount.rejoin()))
                except VolumeFenced:
                    is_back = False
        assert is_back == (await asking is None)
        outcomes.add(is_back)
    assert outcomes == {True, False}
    assert not (await scene.check()).problems


@pytest.mark.slow
@scenario(1)
async def test_mount_that_races_a_rollback_sees_all_of_it_or_none(scene: Scene):
    await scene.call("PUT", "/volumes/db")
    names = [f"/fs/volumes/db/{number:03}" for number in range(300)]
    for name in names:
        await scene.call("POST", f"{name}?op=touch")
    await scene.call("POST", "/volumes/db?op=snapshot&name=full")
    for name in names:
        await scene.call("DELETE", name)
    await scene.call("POST", "/volumes/db?op=snapshot&name=empty")
    host, seen = Host(scene, "one"), set()
    for number in range(12):
        await scene.call("POST", "/volumes/db?op=rollback&snapshot=empty")
        rolling = asyncio.create_task(scene.call("POST", "/volumes/db?op=rollback&snapshot=full"))
        await sleep(number**2 / 4000)
        host.mount.session, host.mount.generation = "", 0
        assert await host.insist(10) is not None
        found = len((await host.do(host.mount.call(wire.ReadDirectory(host.mount.directory, b"", 1000)))).entries)
        assert ((await rolling).status, found) in ((200, 300), (409, 0))
        seen.add(found)
        await host.do(host.mount.leave())
    assert 300 in seen
