"""Wall clocks jump by an hour under running servers: nothing but timestamps changes."""

from __future__ import annotations

import time
from asyncio import sleep

from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

_HOUR_S = 3600


def jump(scene: Scene, offset_s: int) -> None:
    """Of all servers."""
    for server in scene.cluster.servers:
        server.wall_offset_ns = server.process.wall_offset_ns = offset_s * 10**9


async def append(scene: Scene, data: bytes, request: str) -> int:
    """To a log; its version then."""
    answer = await scene.call("POST", "/fs/log?op=append", data, X_DFS_Request_Id=request)
    assert answer.status == 200, answer
    return int(answer.json()["version"])


@scenario(DFS_GARBAGE_DELAY="30", DFS_AUTO_SNAPSHOTS="false")
async def test_a_jump_changes_nothing(scene: Scene) -> None:
    await scene.write("/log", b"start;")
    for number, offset_s in enumerate((_HOUR_S, -_HOUR_S)):
        await append(scene, b"%d;" % number, f"before-{number}")
        await scene.write("/gone", b"g" * 200_000)
        await scene.call("DELETE", "/fs/gone")
        await sleep(5)
        jump(scene, offset_s)
        await scene.write("/clock", b"x")
        changed_ns = int((await scene.call("HEAD", "/fs/clock")).headers["x-dfs-mtime-ns"])
        assert abs(changed_ns / 1e9 - time.time() - offset_s) < 1, "the clock of the servers has jumped"
        for _ in range(20):
            assert await scene.all_alive()
            assert (await scene.status()).garbage_blocks, "it is kept as long as ever"
            await sleep(1)
        await sleep(20)
        assert (await scene.status()).garbage_blocks == 0, "and no longer"
        await append(scene, b"%d;" % number, f"before-{number}")
        assert await scene.read("/log") == b"start;" + b"".join(b"%d;" % one for one in range(number + 1))
    assert await scene.is_healthy()


@scenario()
async def test_a_restart_after_a_jump_back_changes_nothing(scene: Scene) -> None:
    jump(scene, _HOUR_S)
    await scene.write("/log", b"start;")
    first = await append(scene, b"once;", "over-a-restart")
    jump(scene, 0)
    for server in scene.cluster.servers:
        scene.kill(server)
        server.start()
    await sleep(10)
    assert await scene.all_alive()
    assert await append(scene, b"once;", "over-a-restart") == first
    assert await append(scene, b"more;", "another") > first
    assert await scene.read("/log") == b"start;once;more;"
