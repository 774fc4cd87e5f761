"""Erasure coding with exempt files, scarce space, and blocks that keep failing."""

from __future__ import annotations

from asyncio import sleep
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import Unavailable
from dfslib.namenode.blocks.erasure import decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder
from tests.simulation.blocks.test_erasure import _DATA, enable, used_bytes
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.trials.erasure import SETTINGS, begin, settle, status, stripes_on_disk

pytestmark = pytest.mark.slow


@scenario(0, **{**SETTINGS, "DFS_REPLICATION": "all"})
async def test_setrep_exempts_a_file_from_a_scheme_forced_in_place_of_all(scene: Scene) -> None:
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    await enable(scene)
    await settle(scene)
    assert [(one.replaces, one.encoded_bytes) for one in (await status(scene)).policies] == [("all", len(_DATA))]
    for setting, stripes in ((b"3", 0), (b"2", 1), (b"all", 0)):
        answer = await scene.call("POST", "/fs/cold/file?op=setxattr&name=user.dfs.replication", setting)
        assert answer.status == 200
        await sleep(10)
        await settle(scene)
        assert ((await status(scene)).encoded_bytes, await scene.read("/cold/file")) == (stripes * len(_DATA), _DATA)


@scenario(0, **SETTINGS)
async def test_decoding_leaves_free_space_for_writes(scene: Scene) -> None:
    await begin(scene, "abc")
    for number in range(16):
        await scene.write(f"/cold/{number}", _DATA)
    await enable(scene)
    await settle(scene)
    for datanode in scene.datanodes:
        datanode.disk.size_bytes = 4 << 20
    await sleep(5)
    assert (await scene.call("DELETE", "/erasure/cold")).status == 204
    await sleep(300)
    assert 0 < (await status(scene)).stripes < 16
    await scene.write("/new", _DATA)
    for datanode in scene.datanodes:
        datanode.disk.size_bytes = 64 << 20
    await settle(scene)
    assert (await status(scene)).stripes == 0


@scenario(0, **SETTINGS)
async def test_blocks_that_cannot_be_encoded_do_not_hold_up_others(scene: Scene) -> None:
    await begin(scene, "abc")
    for number in range(5):
        await scene.write(f"/cold/{number}", _DATA[: None if number == 4 else -1])
        await sleep(1)
    write_shards = Encoder._write_shards

    async def failing(encoder: Encoder, block: int, record: Any, *rest: Any) -> Any:
        if record.size != len(_DATA):
            raise Unavailable("this block always fails")
        return await write_shards(encoder, block, record, *rest)

    with patch.object(Encoder, "_write_shards", failing):
        await enable(scene)
        await sleep(60)
    assert (await status(scene)).stripes == 1


@scenario(0, **SETTINGS)
async def test_broken_stripes_do_not_hold_up_decoding(scene: Scene) -> None:
    await begin(scene, "abc")
    await enable(scene, path="/")
    for number in range(3):
        await scene.write(f"/{number}", _DATA)
        await settle(scene)
    for stripe, shards in sorted(stripes_on_disk(scene).items(), key=lambda item: item[0].id)[:2]:
        for index in (1, 2):
            blocks(shards[index][0])[f"{stripe.shards[index]:016x}"].unlink()
    for datanode in scene.datanodes:
        datanode.terminate()
    with patch.object(decoder, "_ACTIVE_MAX", 1), patch.object(decoder, "_STALLED_S", 10):
        await sleep(10)
        assert (await scene.call("DELETE", "/erasure/")).status == 204
        await sleep(60)
    assert (await status(scene)).stripes == 2


@scenario(0, **{**SETTINGS, "DFS_AUTO_SNAPSHOTS": "true"})
async def test_snapshots_can_free_only_whole_stripes(scene: Scene) -> None:
    async def reclaimable() -> int:
        await sleep(20)
        return sum(node.reclaimable for node in (await scene.status()).nodes)

    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    await enable(scene)
    await settle(scene)
    await sleep(310)  # until the next automatic snapshot
    (stripe,) = stripes_on_disk(scene)
    assert (await scene.call("POST", f"/fs/cold/file?op=truncate&size={stripe.shard_bytes}")).status == 200
    assert await reclaimable() == 0
    assert (await scene.call("DELETE", "/fs/cold/file")).status == 204
    assert 1.5 * len(_DATA) <= await reclaimable() <= used_bytes(scene)
