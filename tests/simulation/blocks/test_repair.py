"""What becomes of blocks whose datanodes are away, and when."""

from __future__ import annotations

import asyncio
import errno
import os
import random
import shutil
from asyncio import sleep
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.datanode.losses import Losses
from dfslib.model import ROOT
from dfslib.namenode.blocks import receive
from dfslib.namenode.blocks.repair.scanner import Scanner
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock
from dfslib.vfs.filesystem import LockOwner
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

pytestmark = pytest.mark.slow

_MIB = 1 << 20


async def write_files(scene: Scene, count: int = 12) -> dict[str, bytes]:
    numbers = random.Random(count)
    files = {f"/f{number}": numbers.randbytes(numbers.choice([100, 5000, 300_000])) for number in range(count)}
    for path, data in files.items():
        await scene.write(path, data)
    return files


async def check_files(scene: Scene, files: dict[str, bytes]) -> None:
    for path, data in files.items():
        assert await scene.read(path) == data, path
    assert await scene.is_healthy()


@scenario(4, DFS_REPLICATION="2", DFS_SUSPECT_AFTER="5", DFS_DEAD_AFTER="20", DFS_GARBAGE_DELAY="1")
async def test_copies_of_a_dead_datanode_are_made_elsewhere(scene: Scene) -> None:
    files = await write_files(scene, 20)
    lost, *others = reversed(scene.datanodes)
    await sleep(5)
    before = [blocks(one).keys() for one in others]
    scene.kill(lost, silently=True)
    await sleep(3)
    assert await scene.state(lost) == "alive"
    await sleep(3)
    assert await scene.state(lost) == "suspect"
    await sleep(12)
    assert await scene.state(lost) == "suspect"
    assert [blocks(one).keys() for one in others] == before, "it may come back"
    await sleep(7)
    assert await scene.state(lost) == "dead"
    await check_files(scene, files)
    lost.start()
    await scene.until(scene.all_alive, "it is back")
    await sleep(10)
    found, wanted = await scene.copies()
    assert found == 2 * wanted, "surplus copies are gone"
    await check_files(scene, files)


@scenario()
async def test_a_datanode_catches_up_with_what_it_missed(scene: Scene) -> None:
    away, other, _ = scene.datanodes
    scene.kill(away)
    await sleep(10)
    files = await write_files(scene)
    await sleep(10)
    assert not await scene.is_healthy()
    away.start()
    await sleep(30)
    assert blocks(away).keys() == blocks(other).keys()
    assert (await scene.status()).repair.running == 0
    await check_files(scene, files)


@scenario()
async def test_a_volume_that_comes_back_empty_is_filled(scene: Scene) -> None:
    files = await write_files(scene)
    await sleep(10)
    emptied, *others = scene.datanodes
    scene.kill(emptied)
    shutil.rmtree(emptied.folder / "blocks")
    emptied.start()
    await sleep(30)
    assert blocks(emptied).keys() == blocks(others[0]).keys()
    await check_files(scene, files)
    for other in others:
        scene.kill(other)
    await sleep(10)
    for path, data in files.items():
        assert await scene.read(path) == data


@scenario(3, DFS_REPLICATION="1")
async def test_a_drained_datanode_can_be_taken_away(scene: Scene) -> None:
    files = await write_files(scene, 20)
    await sleep(10)
    leaving = max(scene.datanodes, key=lambda one: len(blocks(one)))
    assert blocks(leaving)
    node = f"node=http://{leaving.process.ip}:8180"
    assert (await scene.call("POST", f"/cluster/drain?{node}")).status == 200
    assert (await scene.call("POST", f"/cluster/forget?{node}")).error == "EINVAL"
    assert await scene.state(leaving) == "draining"
    await sleep(30)
    assert [one.to_move for one in (await scene.status()).nodes if one.state == "draining"] == [0]
    scene.kill(leaving)
    await sleep(10)
    assert await scene.state(leaving) == "suspect"
    assert (await scene.call("POST", f"/cluster/forget?{node}")).status == 200
    assert len((await scene.status()).nodes) == 2
    await check_files(scene, files)


@scenario(2, DFS_MIN_REPLICAS="1")
async def test_repair_keeps_to_its_rate(scene: Scene) -> None:
    slow, _ = scene.datanodes
    scene.kill(slow)
    await sleep(10)
    for number in range(8):
        await scene.write(f"/{number}", b"x" * (2 * _MIB))
    slow.set("DFS_REPAIR_RATE", "1MiB")
    slow.start()
    await sleep(10)
    assert len(blocks(slow)) < 8
    await sleep(20)
    assert len(blocks(slow)) == 8


@scenario()
async def test_a_datanode_is_ready_when_it_is_whole_and_from_then_on(scene: Scene) -> None:
    """Whatever happens to others."""

    async def ready() -> list[bool]:
        answers = [
            await scene.call("GET", "/healthz?ready", server=one) for one in scene.datanodes if one.process.is_alive
        ]
        return [answer.status == 200 for answer in answers]

    away, lost, _ = scene.datanodes
    await sleep(5)
    assert await ready() == [True] * 3
    await scene.stop(away)
    for number in range(8):
        await scene.write(f"/{number}", b"x" * _MIB)
    away.set("DFS_REPAIR_RATE", "1MiB")
    away.start()
    await sleep(5)
    assert await ready() == [False, True, True]
    await sleep(15)
    assert await ready() == [True] * 3
    assert len(blocks(away)) == 8
    scene.kill(lost)
    await sleep(60)
    assert await ready() == [True] * 2


@scenario(2)
async def test_an_older_copy_of_a_volume_is_taken_when_the_newer_one_is_gone(scene: Scene) -> None:
    lost, other = scene.datanodes
    files = await write_files(scene, 6)
    await scene.stop(lost)
    old = lost.folder.with_name("old")
    lost.copy(old)
    for number in range(2):
        lost.start()
        await scene.until(scene.all_alive, "it is back")
        await scene.write(f"/later{number}", b"later")
        files[f"/later{number}"] = b"later"
        scene.kill(lost)
        await sleep(1)
    shutil.rmtree(lost.folder)
    old.rename(lost.folder)
    lost.start()
    await sleep(10)
    assert await scene.state(lost) == "suspect", "the newer one may only be starting anew"
    await sleep(10)
    assert await scene.state(lost) == "alive"
    assert any("an older copy of its volume" in warning for warning in scene.world.warnings)
    await sleep(20)
    assert await scene.is_healthy()
    scene.kill(other)
    await sleep(5)
    for path, data in files.items():
        assert await scene.read(path) == data


@scenario(DFS_AUTO_SNAPSHOTS="false")
async def test_compaction_leaves_a_file_its_copies_whose_neighbour_wants_fewer(scene: Scene) -> None:
    await sleep(3)
    files = {f"/f{number}": random.Random(number).randbytes(5000) for number in range(8)}
    for path, data in files.items():
        await scene.write(path, data)
    await sleep(5)
    assert (await scene.call("POST", "/fs/f0?op=setxattr&name=user.dfs.replication", b"1")).status == 200
    for path in list(files)[2:]:
        await scene.call("DELETE", f"/fs{path}")
    await sleep(25)
    assert await scene.copies() > (3, 1), "the pack is compacted"
    assert await scene.is_healthy()


@scenario()
async def test_deferred_bytes_that_two_files_share_get_the_copies_of_each(scene: Scene) -> None:
    await scene.call("PUT", "/fs/one?replication=1")
    await scene.write("/three", b"")
    await sleep(13.1)
    await scene.write("/one", b"x" * 5000)
    assert (await scene.call("POST", "/fs/one?op=copy&to=/three")).status == 200
    await sleep(10)
    assert all(map(blocks, scene.datanodes))
    assert await scene.is_healthy()


@scenario(3, DFS_REPLICATION="2", DFS_SUSPECT_AFTER="2", DFS_DEAD_AFTER="5")
async def test_a_forgotten_datanode_that_joins_during_a_look_keeps_no_copy_that_nobody_knows_of(scene: Scene) -> None:
    look, may_look = Scanner.scan, asyncio.Event()

    async def look_late(*arguments: Any) -> None:
        await may_look.wait()
        await look(*arguments)

    await scene.write("/file", b"x" * _MIB)
    away = next(filter(blocks, scene.datanodes))
    scene.kill(away)
    await sleep(30)
    assert (await scene.call("POST", f"/cluster/forget?node=http://{away.process.ip}:8180")).status == 200
    with patch.object(Scanner, "scan", look_late):
        await sleep(5)
        away.start()
        await sleep(30)
        may_look.set()
    await sleep(130)
    assert await scene.copies() == (2, 1)


@scenario(DFS_REPLICATION="2")
async def test_no_copy_on_a_disk_is_given_up_for_one_in_memory(scene: Scene) -> None:
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()

    async def write() -> None:
        _, opened = await mount.vfs.create(caller(), ROOT, b"file", 0o644, os.O_WRONLY | os.O_CREAT)
        await mount.vfs.write(caller(), opened.handle, 0, b"x" * _MIB, append=False)
        await mount.vfs.flush(opened.handle, LockOwner(1))
        next(filter(blocks, scene.datanodes)).disk.slowness = 1e6
        await mount.vfs.fsync(opened.handle, data_only=False)

    await scene.world.run(mount.process, write())
    await sleep(10)
    assert sum(len(one.disk.durable(path)) > _MIB for one in scene.datanodes for path in blocks(one).values()) >= 2


@scenario()
async def test_a_copy_that_is_lost_before_its_upload_ends_is_made_again(scene: Scene) -> None:
    losing = scene.datanodes[0]
    losing.set("DFS_SCRUB_EVERY", "5")
    await scene.stop(losing)
    with patch.object(Losses, "request_full_report"):  # as where a pass takes a week
        losing.start()
        await sleep(20)

    async def body() -> AsyncIterator[bytes]:
        yield random.Random(1).randbytes(3 * _MIB)
        await sleep(3)
        min(blocks(losing).items())[1].unlink()
        await sleep(12)
        yield b"end"

    with patch.object(receive, "BLOCK_SIZE", _MIB):
        assert (await scene.call("PUT", "/fs/long", body())).status == 201
    await sleep(60)
    assert await scene.copies() == (12, 4)


async def drain(scene: Scene, datanode: Server) -> Callable[[], Awaitable[int | None]]:
    """Returns what tells how many of its blocks are to be moved, a while later."""
    node = next(one.id for one in (await scene.status()).nodes if f"//{datanode.process.ip}:" in one.url)
    assert (await scene.call("POST", f"/cluster/drain?node={node}&force=true")).status == 200

    async def to_move() -> int | None:
        await sleep(5)
        return next(one.to_move for one in (await scene.status()).nodes if one.id == node)

    return to_move


@scenario(1)
async def test_the_only_datanode_is_not_safe_to_remove(scene: Scene) -> None:
    await scene.write("/file", bytes(_MIB))
    to_move = await drain(scene, scene.datanodes[0])
    assert await to_move() == 1


@scenario(2, DFS_REPLICATION="1")
async def test_a_datanode_is_not_safe_to_remove_while_its_successor_is_away(scene: Scene) -> None:
    await scene.write("/file", bytes(_MIB))
    other, holder = sorted(scene.datanodes, key=lambda one: len(blocks(one)))
    to_move = await drain(scene, holder)
    assert await to_move() == 0
    scene.kill(other)
    assert await to_move() == 1


@scenario(2, DFS_REPLICATION="1")
async def test_a_datanode_is_not_safe_to_remove_with_blocks_of_an_upload(scene: Scene) -> None:
    may_end = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        yield bytes(2 * _MIB)
        await may_end.wait()

    with patch.object(receive, "BLOCK_SIZE", 2 * _MIB):
        upload = asyncio.ensure_future(scene.call("PUT", "/fs/long", body()))
        await sleep(2)
    other, holder = sorted(scene.datanodes, key=lambda one: len(blocks(one)))
    to_move = await drain(scene, holder)
    assert await to_move()
    may_end.set()
    assert (await upload).status == 201
    assert (await to_move(), len(blocks(other))) == (0, 1)


def failing_reads() -> AbstractContextManager[object]:
    """No datanode can read a block's file."""
    return patch.object(OpenBlock, "_read_footer", side_effect=BadBlock(os.strerror(errno.EIO)))


@scenario()
async def test_blocks_come_back_that_no_disk_could_read_for_a_while(scene: Scene) -> None:
    data = random.Random(0).randbytes(300_000)
    for path, restarts in (("/f", False), ("/g", True)):
        await scene.write(path, data)
        with failing_reads():
            assert (await scene.call("GET", f"/fs{path}")).status >= 500
            await sleep(100)
            assert not await scene.is_healthy()
            if restarts:
                for one in scene.datanodes:
                    scene.kill(one)
                    one.start()
        await scene.until(scene.is_healthy, "they are back", 150)
        assert await scene.read(path) == data


@scenario(1)
async def test_a_damaged_block_stays_in_quarantine(scene: Scene) -> None:
    (datanode,) = scene.datanodes
    await scene.write("/f", bytes(300_000))
    (path,) = blocks(datanode).values()
    with path.open("r+b") as file:
        file.write(b"x")
    assert (await scene.call("GET", "/fs/f")).status >= 500
    await sleep(100)
    assert not blocks(datanode)
    assert len(list(datanode.folder.glob("quarantine/*"))) == 1
