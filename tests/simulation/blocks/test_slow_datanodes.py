"""A datanode whose disk takes many seconds: writes do not wait for it, the status shows it, and it comes back."""

from __future__ import annotations

from asyncio import sleep

from tests.simulation.harness.loop import BEGIN_S
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene


@scenario()
async def test_a_slow_datanode_is_gone_on_without(scene: Scene) -> None:
    slow = scene.datanodes[0]

    async def write(path: str) -> tuple[int, bool]:
        """How many copies there are, and whether it waited for more."""
        began_s = scene.world.loop.time()
        answer = await scene.call("PUT", f"/fs{path}", b"x" * 100_000)
        return answer.json()["replicas"], scene.world.loop.time() - began_s > 0.5

    async def avoided() -> list[bool]:
        return [node.slow for node in (await scene.status()).nodes]

    assert await write("/before") == (3, False)
    slow.disk.slowness = 1e4
    waited = []
    for second in range(40):
        copies, has_waited = await write(f"/{second}")
        assert copies == 2
        waited += [second] * has_waited
        await sleep(1)
    assert len(waited) == 3, "now and then it is tried"
    assert waited[2] - waited[1] > 1.5 * (waited[1] - waited[0]), "each time after a longer pause"
    assert await avoided() == [True, False, False]
    assert await scene.state(slow) == "alive"
    assert await scene.read("/0") == b"x" * 100_000
    slow.disk.slowness = 1
    await sleep(60)
    assert await avoided() == [False] * 3
    assert await write("/after") == (3, False)
    assert await scene.is_healthy(), "it has what it missed"


@scenario(4, DFS_REPLICATION="2")
async def test_uploads_go_to_others_in_place_of_one_that_hangs(scene: Scene) -> None:
    hanging = scene.datanodes[0]
    scene.cluster.cut_off(hanging)
    files = {f"/{size}-{number}": b"%d" % number * size for number in range(6) for size in (1000, 1_000_000)}
    for path, data in files.items():
        await scene.write(path, data)
    assert scene.world.loop.time() - BEGIN_S < 10
    scene.kill(hanging, silently=True)
    for path, data in files.items():
        assert await scene.read(path) == data
