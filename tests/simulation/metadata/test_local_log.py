"""The last commits are in the namenode's log alone: no datanode follows it, and LMDB has not been given them."""

from __future__ import annotations

import itertools
from asyncio import create_task, sleep
from contextlib import suppress

import aiohttp

from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene


async def require_all(scene: Scene, made: list[str]) -> None:
    await scene.until(scene.all_alive, "the metadata is open")
    assert set(made) <= {entry["name"] for entry in (await scene.call("GET", "/fs/")).json()["entries"]}
    assert await scene.is_healthy()


@scenario(1, DFS_CHECKPOINT_EVERY="3600")
async def test_nothing_that_was_acknowledged_goes_with_the_power(scene: Scene) -> None:
    made: list[str] = []
    names = map(str, itertools.count())

    async def make() -> None:
        with suppress(aiohttp.ClientError):
            while (await scene.call("POST", f"/fs/{(name := next(names))}?op=mkdir")).status == 201:
                made.append(name)

    for _ in range(10):
        making = [create_task(make()) for _ in range(2)]
        await sleep(scene.world.chance.random() / 5)
        scene.namenode.kill(scene.world.chance.randrange(20), loses_power=True)
        await sleep(1)
        for task in making:
            task.cancel()
        await require_all(scene, made)
    assert (await scene.status()).metadata.damage == "", "a torn record was taken for damage"


@scenario(1, DFS_CHECKPOINT_EVERY="3600")
async def test_a_bit_that_changes_in_any_record_is_found_and_mended(scene: Scene) -> None:
    made: list[str] = []
    for harmed in range(3):  # the last one looks as if it was torn
        await sleep(5)
        await scene.call("POST", f"/fs/first{harmed}?op=mkdir")  # of this process, which LMDB gets at once
        names = [f"name-{harmed}-{number}" for number in range(3)]
        for name in names:
            assert (await scene.call("POST", f"/fs/{name}?op=mkdir")).status == 201
        made += names
        scene.kill(scene.namenode)
        path = max(scene.namenode.folder.glob("db/log/*.log"))
        log = bytearray(path.read_bytes())
        log[log.index(names[harmed].encode())] ^= 1
        path.write_bytes(log)
        scene.namenode.start()
        await require_all(scene, made)
        assert sum("repaired a flipped bit" in line for line in scene.world.warnings) == harmed + 1
        assert not list(scene.namenode.folder.glob("db/damaged-*"))
