"""Copies that pass the checks of their datanode, and have other bytes than were written."""

from __future__ import annotations

from asyncio import sleep

from dfslib.model import BlockId
from dfslib.transfer.block_file import Checksums, encode_footer
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene, blocks

_RIGHT = b"r" * (1 << 20)


async def forge(scene: Scene, *letters: bytes) -> None:
    """Write /file, have a datanode start anew with a copy full of each letter, and ask for two copies only."""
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
    assert (await scene.call("POST", "/fs/file?op=setxattr&name=user.dfs.replication", b"2")).status == 200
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
