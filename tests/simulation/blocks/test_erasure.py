"""Erasure coding: policies, encoding, degraded reads, rebuilds, decoding and restores."""

from __future__ import annotations

from asyncio import Event, sleep
from itertools import combinations
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.datanode.web import stripe_routes
from dfslib.errors import NoSpace
from dfslib.namenode.blocks.erasure.decoder import Decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.transfer.block_file import Checksums, encode_footer
from tests.simulation.blocks.test_repair import drain
from tests.simulation.harness.clients import MountFiles
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.trials.erasure import (
    BLOCK_BYTES_MIN,
    SETTINGS,
    add_datanode,
    begin,
    settle,
    status,
    stripes_on_disk,
)

_DATA = Random(1).randbytes(300_001)
_SLOW_DEATH = {**SETTINGS, "DFS_DEAD_AFTER": "600"}


async def enable(scene: Scene, query: str = "", path: str = "/cold") -> None:
    answer = await scene.call("PUT", f"/erasure{path}?after_s=0&force=true&{query}".rstrip("&"))
    assert answer.status in (200, 201), answer


async def encoded(scene: Scene, domains: str, query: str = "") -> None:
    """Start a cluster in which /cold/file is one stripe."""
    await begin(scene, domains)
    await scene.write("/cold/file", _DATA)
    await enable(scene, query)
    await settle(scene)
    assert (await status(scene)).stripes == 1


async def mounted(scene: Scene, number: int = 0) -> MountFiles:
    mount = Mount(scene.world, number, completes=False)
    await mount.start()
    return MountFiles(scene.world, mount)


async def findings(scene: Scene) -> set[str]:
    return {one.code for one in (await scene.status()).health.findings}


def used_bytes(scene: Scene) -> int:
    return sum(one.disk.block_bytes() for one in scene.datanodes)


def holders(scene: Scene) -> list[Any]:
    """Return the one datanode of each shard of the only stripe."""
    (shards,) = stripes_on_disk(scene).values()
    return [datanode for index in sorted(shards) for (datanode,) in [shards[index]]]


@scenario(0, **SETTINGS)
async def test_policies_are_checked_and_listed(scene: Scene) -> None:
    await begin(scene, "aabc")
    await scene.write("/cold/sub/file", _DATA)
    for query, reason in {
        "cold": "fewer than the present 3 replicas",
        "cold?scheme=2+2": "needs 4 failure domains, but the cluster has 3",
        "cold?scheme=1+1": "invalid scheme",
        "cold?scheme=x": "invalid scheme",
        "cold?after_s=-1": "after_s",
        "cold/sub/file?force=true": "ENOTDIR",
        "absent?force=true": "ENOENT",
    }.items():
        answer = await scene.call("PUT", f"/erasure/{query}")
        assert answer.status >= 400
        assert reason in answer.body.decode()
    assert (await status(scene)).policies == []
    made = await scene.call("PUT", "/erasure/cold?force=true")
    assert (made.status, made.json()["scheme"], made.json()["survives"]) == (201, "2+1", 1)
    assert [one["path"] for one in (await scene.call("GET", "/erasure/cold/sub/file")).json()["policies"]] == ["/cold"]
    assert "inherits erasure coding from /cold" in (await scene.call("DELETE", "/erasure/cold/sub")).body.decode()
    await settle(scene)
    state = await status(scene)
    assert (state.stripes, state.recent_bytes) == (0, len(_DATA))
    assert (await scene.call("PUT", "/erasure/cold?after_s=30")).status == 200
    await sleep(30)
    await settle(scene)
    state = await status(scene)
    assert (state.stripes, state.policies[0].encoded_bytes) == (1, len(_DATA))
    assert len({"aabc"[scene.datanodes.index(one)] for one in holders(scene)}) == 3
    assert (await scene.call("GET", "/cluster/df")).json()["erasure_saved_bytes"] == 3 * len(_DATA) - state.stored_bytes
    assert f'dfs_erasure_bytes{{state="encoded"}} {len(_DATA)}' in (await scene.call("GET", "/metrics")).body.decode()


async def lose_every_combination(scene: Scene, data: int, parity: int) -> None:
    await encoded(scene, "abcdef"[: data + parity], f"scheme={data}+{parity}")
    assert used_bytes(scene) < len(_DATA) * (data + parity) / data * 1.05
    (stripe,) = stripes_on_disk(scene)
    for lost in combinations(range(data + parity), parity):
        paths = [blocks(holders(scene)[index])[f"{stripe.shards[index]:016x}"] for index in lost]
        with patch.object(Repair, "_dispatch", lambda *_: None):
            paths[0].write_bytes(b"damaged" + paths[0].read_bytes()[7:])
            for path in paths[1:]:
                path.unlink()
            assert await scene.read("/cold/file") == _DATA
            part = await scene.call("GET", "/fs/cold/file", Range="bytes=70000-299999")
            assert part.body == _DATA[70_000:300_000]
        for datanode in scene.datanodes:  # only the scrubber reads parity
            datanode.set("DFS_SCRUB_EVERY", "5")
            datanode.terminate()
        await sleep(10)
        await settle(scene)
        assert len(set(holders(scene))) == data + parity
        assert all(b"damaged" not in path.read_bytes() for one in scene.datanodes for path in blocks(one).values())


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_any_shard_of_2_1_may_be_lost(scene: Scene) -> None:
    await lose_every_combination(scene, 2, 1)


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_any_two_shards_of_3_2_may_be_lost(scene: Scene) -> None:
    await lose_every_combination(scene, 3, 2)


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_any_two_shards_of_4_2_may_be_lost(scene: Scene) -> None:
    await lose_every_combination(scene, 4, 2)


@pytest.mark.slow
@scenario(0, **{**_SLOW_DEATH, "DFS_SUSPECT_AFTER": "300"})
async def test_reads_go_on_while_any_two_datanodes_hang(scene: Scene) -> None:
    await encoded(scene, "abcde", "scheme=3+2")
    for number, hanging in enumerate(combinations(scene.datanodes, 2)):
        files = await mounted(scene, number)
        for datanode in hanging:
            datanode.process.pause()
        began_s = scene.world.loop.time()
        assert await files.get("cold/file") == _DATA
        assert scene.world.loop.time() - began_s < 12  # simulated; less than the timeout of a single peer
        for datanode in hanging:
            datanode.process.resume()
        await sleep(12)


@scenario(0, **_SLOW_DEATH)
async def test_health_tells_missing_shards_from_unreadable_files(scene: Scene) -> None:
    await encoded(scene, "abc")
    first, second, _ = holders(scene)
    scene.kill(first)
    await sleep(6)
    assert {"shards_missing"} == await findings(scene) & {"shards_missing", "blocks_unavailable"}
    assert [(one.kind, one.path) for one in (await scene.check()).problems] == [("missing copies", "/cold/file")]
    assert (await status(scene)).degraded_stripes == 1
    refused = await scene.call("POST", f"/cluster/revoke?node={(await scene.node(second)).id}")
    assert refused.status == 400
    scene.kill(second)
    await sleep(6)
    assert "blocks_unavailable" in await findings(scene)
    assert {one.kind for one in (await scene.check()).problems} == {"lost"}
    assert (await scene.call("GET", "/fs/cold/file")).status == 503
    first.start()
    second.start()
    await settle(scene)
    assert await scene.read("/cold/file") == _DATA


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_shards_of_dead_and_drained_datanodes_move_to_other_domains(scene: Scene) -> None:
    await encoded(scene, "abcd", "scheme=2+2")
    dead, drained = holders(scene)[:2], holders(scene)[2]
    for datanode in dead:
        scene.kill(datanode)
    await sleep(10)
    assert await scene.read("/cold/file") == _DATA
    assert sum(len(blocks(one)) for one in scene.datanodes) == 4  # no datanode takes a second shard
    new = [add_datanode(scene, domain) for domain in "ef"]
    await sleep(5)
    await scene.until(scene.is_healthy, "the shards are rebuilt")
    assert [len(blocks(one)) for one in new] == [1, 1]
    to_move = await drain(scene, drained)
    assert await to_move() == 1
    crowding = add_datanode(scene, "e")
    await sleep(5)
    assert (await to_move(), len(blocks(crowding))) == (0, 1)
    assert [one.kind for one in (await scene.check()).problems] == ["misplaced"]
    assert "blocks_misplaced" in await findings(scene)
    spare = add_datanode(scene, "g")
    await sleep(20)
    assert await scene.is_healthy()
    assert (len(blocks(spare)), len(blocks(crowding)) + len(blocks(new[0]))) == (1, 1)


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_rebalancing_keeps_shards_in_different_domains(scene: Scene) -> None:
    await begin(scene, "abc")
    for datanode in scene.datanodes:
        datanode.disk.size_bytes = 8 << 20
    for number in range(16):
        await scene.write(f"/cold/{number}", _DATA)
    await enable(scene)
    await settle(scene)
    new = add_datanode(scene, "a")
    new.disk.size_bytes = 8 << 20
    await sleep(60)
    await settle(scene)
    assert len(blocks(new)) >= 4
    assert [len(blocks(one)) for one in scene.datanodes[1:3]] == [16, 16]


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_copies_of_a_small_file_do_not_wait_for_a_pack(scene: Scene) -> None:
    await begin(scene, "abc")
    size = BLOCK_BYTES_MIN * 2 // 5
    for name in ("one", "two"):  # together too small, unless their copies count as well
        await scene.write(f"/cold/{name}", _DATA[: 2 * size])
        assert (await scene.call("POST", f"/fs/cold/{name}?op=truncate&size={size}")).status == 200
        assert (await scene.call("POST", f"/fs/cold/{name}?op=copy&to=/cold/{name}-copy")).status == 201
    await enable(scene)
    await settle(scene)
    assert (await status(scene)).small_bytes == 2 * size


@scenario(0, **SETTINGS)
async def test_small_files_are_packed_and_snapshots_keep_their_bytes(scene: Scene) -> None:
    await begin(scene, "abc")
    files = {f"/cold/{number}": Random(number).randbytes(16 << 10) for number in range(24)}
    for path, data in files.items():
        await scene.write(path, data)
        await sleep(1)
    assert (await scene.call("POST", "/snapshots/cold?name=s")).status == 201
    await scene.write("/cold/0", b"changed")
    etag = (await scene.call("GET", "/fs/cold/1")).headers["etag"]
    await enable(scene)
    await settle(scene)
    assert used_bytes(scene) < 1.6 * sum(map(len, files.values()))
    assert (await scene.call("GET", "/fs/cold/1")).headers["etag"] == etag
    for path in files:
        assert (await scene.call("DELETE", f"/fs{path}")).status == 204
    await settle(scene)
    assert (await status(scene)).stripes == 1  # deleting does not decode
    for path, data in files.items():
        assert await scene.read(path.replace("/cold/", "/cold/.snapshots/s/")) == data
    assert (await scene.call("DELETE", "/snapshots/cold?name=s")).status == 204
    await sleep(10)
    await settle(scene)
    assert used_bytes(scene) == 0


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_the_strongest_demand_wins(scene: Scene) -> None:
    await encoded(scene, "abcd", "scheme=2+1")

    async def schemes(method: str, path: str) -> list[str]:
        assert (answer := await scene.call(method, path)).status < 300, answer
        await settle(scene)
        assert await scene.read("/cold/file") == _DATA
        return [str(one.scheme) for one, shards in stripes_on_disk(scene).items() if len(shards) == len(one.shards)]

    assert await schemes("POST", "/fs/safer/copy?op=mkdir&parents=true") == ["2+1"]
    assert await schemes("POST", "/fs/cold/file?op=copy&to=/safer/file") == []
    assert set(await schemes("PUT", "/erasure/safer?scheme=2+2&after_s=0")) == {"2+2"}
    assert set(await schemes("DELETE", "/fs/safer/file")) == {"2+2"}
    assert await schemes("DELETE", "/erasure/cold") == []
    await enable(scene, "scheme=2+2")
    await settle(scene)
    assert (await scene.call("POST", "/fs/cold/file?op=setxattr&name=user.dfs.replication", b"4")).status == 200
    await settle(scene, replication=4)
    assert (await status(scene)).stripes == 0


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_a_mostly_unused_stripe_is_compacted(scene: Scene) -> None:
    await encoded(scene, "abc")
    assert (await scene.call("POST", "/fs/cold/file?op=truncate&size=20000")).status == 200
    await sleep(20)
    await settle(scene)
    assert await scene.read("/cold/file") == _DATA[:20_000]
    assert used_bytes(scene) < 3 * 21_000


@scenario(0, **SETTINGS)
async def test_a_failed_shard_write_keeps_the_replicas(scene: Scene) -> None:
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    store, full = stripe_routes._store, scene.datanodes[1].process.ip

    async def failing(services: Any, target: Any, *rest: Any) -> None:
        if f"//{full}:" not in target.url:
            await store(services, target, *rest)
        elif is_reported:
            raise NoSpace

    await enable(scene)
    for is_reported in (True, False):  # noqa: B007 - if the error is ignored, the target's proof fails
        with patch.object(stripe_routes, "_store", failing):
            await sleep(30)
            assert (await status(scene)).stripes == 0
            assert len(set.intersection(*(set(blocks(one)) for one in scene.datanodes))) == 1
    await settle(scene)
    assert (await status(scene)).stripes == 1


@scenario(0, **SETTINGS)
async def test_a_wrong_replica_is_never_encoded(scene: Scene) -> None:
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    files = [path for one in scene.datanodes for path in blocks(one).values()]
    good, sums = files[0].read_bytes(), Checksums()
    sums.update(wrong := bytes(len(_DATA)))
    for content, count in ((wrong + encode_footer(sums.footer(int(files[0].name, 16), [], 0)), 0), (good, 1)):
        for datanode in scene.datanodes[: 1 if count else 3]:
            blocks(datanode)[files[0].name].write_bytes(content)
            datanode.terminate()
        await sleep(3)
        await enable(scene)
        await sleep(90 if count else 20)
        assert (await status(scene)).stripes == count
    assert await scene.read("/cold/file") == _DATA


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_kills_at_each_step_lose_and_leak_nothing(scene: Scene) -> None:
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    steps = [
        (stripe_routes, "_encode"), (Decoder, "_begin"), (stripe_routes, "_store"), (Repair, "_dispatch"),
        (stripe_routes, "proof_of"), (Decoder, "_finish"), (Encoder, "_commit"), (Decoder, "_finish"),
    ]  # fmt: skip
    for datanode in scene.datanodes:
        datanode.set("DFS_SCRUB_EVERY", "20")  # each pass ends with a block report, which finds leftover shards
    for victims in (scene.datanodes, [scene.namenode]):
        for delay in (0, 12):
            for number, (owner, name) in enumerate(steps):
                reached, original = Event(), getattr(owner, name)

                def step(*arguments: Any, reached=reached, original=original, victims=victims, delay=delay) -> Any:
                    if not reached.is_set():
                        reached.set()
                        for victim in victims:
                            victim.kill(delay, loses_power=True)
                    return original(*arguments)

                await (scene.call("DELETE", "/erasure/cold") if number % 2 else enable(scene))
                with patch.object(owner, name, step):
                    await reached.wait()
                await settle(scene)
                assert bool((await status(scene)).stripes) != bool(number % 2)
                assert await scene.read("/cold/file") == _DATA
                if number % 2:
                    await scene.write("/cold/file", _DATA)  # one block again


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_a_backup_from_before_the_encoding_finds_the_shards(scene: Scene) -> None:
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    await scene.write("/cold/decoded", _DATA[::-1])
    backup = (await scene.call("GET", "/cluster/backup")).body
    await scene.write("/cold/later", _DATA[1:])
    await enable(scene)
    await settle(scene)
    assert (await scene.call("POST", "/fs/cold/decoded?op=rename&to=/decoded")).status < 300
    await settle(scene)
    for stripe, shards in stripes_on_disk(scene).items():
        if len(shards) == 3:
            blocks(shards[0][0])[f"{stripe.shards[0]:016x}"].unlink()
    for datanode in scene.datanodes:
        scene.kill(datanode)
    scene.restart_on()
    await sleep(5)
    answer = await scene.call("POST", "/cluster/backup?older=true", backup)
    assert answer.status == 200, answer
    for datanode in scene.datanodes:
        datanode.start()
    await sleep(60)
    assert await scene.is_healthy()
    assert await scene.read("/cold/file") == _DATA
    assert await scene.read("/cold/decoded") == _DATA[::-1]
    assert await scene.read("/lost+found/cold/later") == _DATA[1:]


@scenario(0, **SETTINGS)
async def test_stripes_and_policies_are_restored_from_the_archive(scene: Scene) -> None:
    await encoded(scene, "abc")
    await sleep(15)
    scene.restart_on()
    await settle(scene)
    assert (await status(scene)).stripes == 1
    scene.kill(holders(scene)[0])
    await sleep(3)
    assert await scene.read("/cold/file") == _DATA


@scenario(0, **_SLOW_DEATH)
async def test_a_file_is_written_and_synced_while_a_shard_is_missing(scene: Scene) -> None:
    await encoded(scene, "abc")
    scene.kill(holders(scene)[0])
    await sleep(4)
    files, began_s = await mounted(scene), scene.world.loop.time()

    await files.append("cold/file", b"new")
    assert scene.world.loop.time() - began_s < 10  # simulated
    assert await scene.read("/cold/file") == _DATA + b"new"


@pytest.mark.slow
@scenario(0, **SETTINGS)
async def test_the_rest_of_a_broken_stripe_is_replicated(scene: Scene) -> None:
    await encoded(scene, "abcd", "scheme=3+1")
    for datanode in holders(scene)[2:]:
        for path in blocks(datanode).values():
            path.unlink()
        datanode.terminate()
    await sleep(20)
    assert (await scene.call("GET", "/fs/cold/file", Range="bytes=299000-")).status >= 400
    assert "blocks_lost" in await findings(scene)
    assert (await scene.copies())[0] == 2 * 3
    assert (await scene.call("POST", "/fs/cold/file?op=truncate&size=200000")).status == 200
    await settle(scene)
    assert await scene.read("/cold/file") == _DATA[:200_000]
