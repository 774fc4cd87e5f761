"""Replicas spread over failure domains by themselves, whatever changes the domains."""

from __future__ import annotations

from asyncio import sleep

from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_FILES = 8


async def rename(scene: Scene, domains: str) -> None:
    for datanode, domain in zip(scene.datanodes, domains, strict=True):
        datanode.set("DFS_FAILURE_DOMAIN", domain)
        datanode.kill()
        await sleep(2)
        await scene.until(scene.all_back, "it is back")


async def write(scene: Scene) -> None:
    """The blocks are settled afterwards."""
    for number in range(_FILES):
        await scene.write(f"/{number}", bytes([number]) * 100_000)
    await sleep(65)


async def require_one_replica_each(scene: Scene, *domains: slice) -> None:
    async def is_spread() -> bool:
        found = [sorted(block for one in scene.datanodes[domain] for block in blocks(one)) for domain in domains]
        is_right = len(set(found[0])) == _FILES and all(one == found[0] for one in found)
        return is_right and not (await scene.status()).repair.misplaced

    await scene.until(is_spread, "each domain has one replica of each block", 150, 2)


@scenario(4, DFS_REPLICATION="2")
async def test_replicas_follow_renamed_domains(scene: Scene) -> None:
    await rename(scene, "abab")
    await write(scene)
    await rename(scene, "aabb")
    await require_one_replica_each(scene, slice(0, 2), slice(2, 4))


@scenario(3, DFS_REPLICATION="2", DFS_DEAD_AFTER="10")
async def test_replicas_return_to_a_domain_that_was_dead(scene: Scene) -> None:
    await rename(scene, "aab")
    scene.kill(scene.datanodes[2])
    await sleep(15)
    await write(scene)
    assert (await scene.status()).repair.misplaced == 0
    scene.datanodes[2].start()
    await require_one_replica_each(scene, slice(0, 2), slice(2, 3))


@scenario(3, DFS_REPLICATION="2")
async def test_blocks_count_as_misplaced_while_the_other_domain_is_full(scene: Scene) -> None:
    await rename(scene, "aab")
    scene.datanodes[2].disk.is_full = True
    await sleep(3)
    await write(scene)
    assert (await scene.status()).repair.misplaced == _FILES
    scene.datanodes[2].disk.is_full = False
    await require_one_replica_each(scene, slice(0, 2), slice(2, 3))
