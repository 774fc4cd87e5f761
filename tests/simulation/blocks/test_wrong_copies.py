"""Copies that pass the checks of their datanode, and have other bytes than were written."""

from __future__ import annotations

from asyncio import Event, sleep
from collections.abc import Sequence
from unittest.mock import patch

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.surplus import Surplus
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.transfer.block_file import Checksums, encode_footer
from dfslib.tree.records import BlockRecord
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_RIGHT = b"r" * (1 << 20)


async def forge(scene: Scene, *letters: bytes, wanted: bytes = b"2") -> None:
    """Write /file, have a datanode start anew with a copy full of each letter, and ask for fewer copies."""
    await scene.write("/file", _RIGHT)
    await sleep(10)
    for datanode, letter in zip(scene.datanodes, letters, strict=False):
        wrong, sums = letter * len(_RIGHT), Checksums()
        sums.update(wrong)
        await scene.stop(datanode)
        ((name, path),) = blocks(datanode).items()
        path.write_bytes(wrong + encode_footer(sums.footer(BlockId(int(name, 16)), [], 0)))
        datanode.start()
        await scene.until(scene.all_alive, "it is back")
    assert (await scene.call("POST", "/fs/file?op=setxattr&name=user.dfs.replication", wanted)).status == 200
    await sleep(130)


def contents(scene: Scene) -> list[bytes]:
    """The first byte of each copy."""
    return sorted(path.read_bytes()[:1] for one in scene.datanodes for path in blocks(one).values())


@scenario(3, DFS_REPLICATION="3")
async def test_a_wrong_copy_is_deleted(scene: Scene) -> None:
    await forge(scene, b"w")
    assert contents(scene) == [b"r", b"r"]


@scenario(3, DFS_REPLICATION="3")
async def test_a_wrong_copy_is_not_in_the_way_of_a_right_one(scene: Scene) -> None:
    await forge(scene, b"w", b"w")
    assert contents(scene) == [b"r", b"r"]
    assert await scene.read("/file") == _RIGHT
    assert await scene.is_healthy()


@scenario(3, DFS_REPLICATION="3")
async def test_no_copy_is_deleted_where_none_is_right(scene: Scene) -> None:
    """The record may be what is wrong."""
    await forge(scene, b"a", b"b", b"c")
    assert contents(scene) == [b"a", b"b", b"c"]
    assert not await scene.is_healthy()


@scenario(3, DFS_REPLICATION="3")
async def test_a_wrong_copy_is_replaced_where_the_order_to_copy_overtakes_its_deletion(scene: Scene) -> None:
    with patch.object(Orders, "delete"):  # `Orders.copy` takes it back
        await forge(scene, b"w", b"w")
    assert contents(scene) == [b"r", b"r", b"w"]


@scenario(2, DFS_REPLICATION="2")
async def test_no_copy_is_deleted_for_a_right_one_that_is_given_up_itself(scene: Scene) -> None:
    """As where a block is found twice, and the proofs agreed the first time: they are of a part only."""
    examine, examined = Surplus._examine, Event()

    async def examine_late(surplus: Surplus, block: BlockId, record: BlockRecord, nodes: Sequence[NodeId]) -> None:
        await surplus._repair.lacks(right, block)
        await examine(surplus, block, record, nodes)
        examined.set()

    right = NodeId((await scene.node(scene.datanodes[1])).id)
    with patch.object(Surplus, "_examine", examine_late):
        await forge(scene, b"w", wanted=b"1")
    assert examined.is_set()
    assert contents(scene) == [b"r", b"w"]
