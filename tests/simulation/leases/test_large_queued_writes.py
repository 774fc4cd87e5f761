"""Files of up to 1 MiB in a leased directory are closed without waiting, and uploaded with the next flush."""

from __future__ import annotations

import os
import random
from asyncio import Event, sleep
from collections.abc import Sequence
from unittest.mock import patch

import pytest

from dfslib.errors import DfsError
from dfslib.model import ROOT, InodeId, parse_block
from dfslib.namenode.operations.queries import ReadDeferred
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.writing import Writing
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.transfer.block_file import decode_footer
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.vfs.filesystem import AttrUpdate, LockOwner
from dfslib.wire.session import STEP_BYTES_MAX
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.leases.test_own_directories import own_directory


def content(size: int) -> bytes:
    return random.Random(size).randbytes(size)


async def copy(scene: Scene, mount: Mount, directory: InodeId, sizes: Sequence[int], mtime_ns: int = 0) -> None:
    """Append `content(size)` to a new file that is named after the size, and check that nothing waits."""

    async def work() -> None:
        for size in sizes:
            file, opened = await mount.vfs.create(caller(), directory, b"%d" % size, 0o666, os.O_WRONLY | os.O_CREAT)
            await mount.vfs.write(caller(), opened.handle, 0, content(size), append=True)
            if mtime_ns:
                await mount.vfs.setattr(caller(), file.ino, AttrUpdate(mtime_ns=mtime_ns), opened.handle)
            await mount.vfs.flush(opened.handle, LockOwner(1))
            await mount.vfs.release(opened.handle)

    began_s = scene.world.loop.time()
    await scene.world.run(mount.process, work())
    assert scene.world.loop.time() - began_s < 0.001


async def require_stored(scene: Scene, mount: Mount, sizes: Sequence[int]) -> None:
    """Check the files' content, and that the datanodes keep no other blocks."""
    await scene.world.run(mount.process, mount.vfs.syncfs())
    for size in sizes:
        assert await scene.read(f"/own/{size}") == content(size)
    assert not mount.vfs._writeback.losses

    async def is_settled() -> bool:
        copies, count = await scene.copies()
        return copies == count * len(scene.datanodes) and await scene.is_healthy()

    await scene.until(is_settled, "every block is on every datanode", 300)


@scenario(2)
async def test_large_files_share_a_block_that_the_mount_uploads(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := (70_000, STEP_BYTES_MAX, 300_000))
    await sleep(0.2)
    for datanode in scene.datanodes:
        (block,) = blocks(datanode).values()
        assert block.read_bytes().startswith(b"".join(map(content, sizes)))
    await require_stored(scene, own, sizes)


@scenario(2)
async def test_many_small_files_are_uploaded_as_one_block_that_names_them(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := range(100, 140))
    await sleep(0.2)
    ((block, path),) = blocks(scene.datanodes[0]).items()
    stored = path.read_bytes()
    origins = decode_footer(parse_block(block), stored, len(stored)).origins
    for size, origin in zip(sizes, origins, strict=True):
        assert stored[origin.block_offset : origin.block_offset + origin.length] == content(size)
        assert (
            origin.ino
            == (await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"%d" % size))).ino
        )
    await require_stored(scene, own, sizes)
    assert list(blocks(scene.datanodes[0])) == [block]


@scenario(2)
async def test_many_small_files_wait_only_once_and_briefly_for_hung_datanodes(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    with patch.object(Datanodes, "put", lambda *_, sync: Event().wait()):
        for sizes, limit_s in ((range(100, 140), 1), (range(140, 180), 0.2)):
            await copy(scene, own, directory, sizes)
            await scene.world.run(own.process, own.vfs._writeback.until_flushed(limit_s=limit_s))
    await require_stored(scene, own, range(100, 180))


@scenario(2)
async def test_setting_the_time_before_the_close_as_tar_does_waits_for_nothing(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := (200_000, STEP_BYTES_MAX), mtime_ns=12345)
    assert (await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"200000"))).mtime_ns == 12345
    await require_stored(scene, own, sizes)


@scenario(2)
async def test_closed_files_are_kept_while_no_datanode_runs(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    for datanode in scene.datanodes:
        scene.kill(datanode, silently=True)
    await copy(scene, own, directory, sizes := [STEP_BYTES_MAX - less for less in range(5)])
    await scene.world.run(own.process, own.vfs._writeback.until_flushed(limit_s=20))
    scene.kill(scene.namenode)
    for server in scene.cluster.servers:
        server.start()
    await scene.until(scene.all_alive, "the cluster is back")
    await require_stored(scene, own, sizes)


@scenario(2)
async def test_a_flush_whose_answer_is_lost_appends_once(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    answer = Session.answer

    def lose_after_upload(session: Session, message: object) -> None:
        if not blocks(scene.datanodes[0]):
            answer(session, message)

    with patch.object(Session, "answer", lose_after_upload):
        await copy(scene, own, directory, sizes := (200_000, 10))
        await sleep(0.5)
        assert len(own.vfs._writeback._steps)
        scene.kill(scene.namenode)
    scene.namenode.start()
    await require_stored(scene, own, sizes)


@scenario(2)
async def test_files_are_sent_again_if_the_namenode_has_forgotten_their_block(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := (200_000, 100_000))
    while not any(map(blocks, scene.datanodes)):  # noqa: ASYNC110
        await sleep(0.0001)
    scene.kill(scene.namenode)
    await sleep(1)
    scene.namenode.start()
    await require_stored(scene, own, sizes)


@scenario(3)
async def test_the_block_has_the_replicas_that_the_directory_asks_for(scene: Scene) -> None:
    own = Mount(scene.world, 4, completes=True)
    await own.start()
    assert (await scene.call("POST", "/fs/own?op=mkdir")).status == 201
    assert (await scene.call("POST", "/fs/own?op=setxattr&name=user.dfs.replication", b"2")).status < 300
    parent = await scene.world.run(own.process, own.vfs.lookup(caller(), ROOT, b"own"))
    directory = await scene.world.run(own.process, own.vfs.mkdir(caller(), parent.ino, b"below", 0o777))
    await scene.world.run(own.process, own.vfs.mknod(caller(), directory.ino, b"first", 0o644, 0))
    await sleep(0.2)
    await scene.world.run(own.process, own.vfs.mknod(caller(), directory.ino, b"second", 0o644, 0))
    await sleep(0.2)
    await copy(scene, own, directory.ino, [200_000])
    await sleep(0.2)
    assert await scene.copies() == (2, 1)


async def hang(*_: object, **__: object) -> None:
    await Event().wait()


@scenario(2, DFS_SESSION_GRACE="3")
async def test_a_mount_is_not_evicted_while_its_upload_hangs(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    with patch.object(Datanodes, "put", hang):
        await copy(scene, own, directory, [200_000])
        assert (await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"200000"))).size == 200_000


@scenario(2)
async def test_an_http_request_outlasts_an_upload_that_hangs(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    with patch.object(Datanodes, "put", hang):
        await copy(scene, own, directory, [200_000])
        assert await scene.read("/own/200000") == content(200_000)


@scenario(2)
async def test_reading_a_piece_of_a_file_on_the_namenode_does_not_fetch_all_of_it(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    for datanode in scene.datanodes:
        scene.kill(datanode)
    await copy(scene, own, directory, [size := STEP_BYTES_MAX - 7])
    fetched, read_deferred = [], ReadDeferred.read

    def counting(query: ReadDeferred, txn: ReadTxn) -> bytes:
        fetched.append(len(data := read_deferred(query, txn)))
        return data

    async def read() -> None:
        file = await other.vfs.lookup(caller(), directory, b"%d" % size)
        opened = await other.vfs.open(caller(), file.ino, os.O_RDONLY)
        for start in range(0, size, 100_000):
            pieces = await other.vfs.read(opened.handle, start, 100_000)
            assert b"".join(pieces) == content(size)[start : start + 100_000]

    with patch.object(ReadDeferred, "read", counting):
        await scene.world.run(other.process, read())
    assert 0 < sum(fetched) < 2 * size


@scenario(0, 3)
async def test_a_group_without_datanodes_takes_no_large_file(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)

    async def write(size: int) -> None:
        _, opened = await own.vfs.create(caller(), directory, b"%d" % size, 0o666, os.O_WRONLY | os.O_CREAT)
        await own.vfs.write(caller(), opened.handle, 0, content(size), append=False)
        await own.vfs.flush(opened.handle, LockOwner(1))

    await scene.world.run(own.process, write(10))
    with pytest.raises(DfsError):
        await scene.world.run(own.process, write(500_000))


async def write_each(scene: Scene, mount: Mount, directory: InodeId, sizes: Sequence[int], flags: int) -> None:
    """Open the files that `copy` has made with `flags`, and append three bytes to each."""

    async def work() -> None:
        for size in sizes:
            file = await mount.vfs.lookup(caller(), directory, b"%d" % size)
            opened = await mount.vfs.open(caller(), file.ino, os.O_WRONLY | flags)
            await mount.vfs.write(caller(), opened.handle, 0, b"new", append=True)
            await mount.vfs.flush(opened.handle, LockOwner(1))
            await mount.vfs.release(opened.handle)

    await scene.world.run(mount.process, work())


@scenario(2, DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false")
async def test_snapshot_keeps_small_files_of_a_shared_block_that_are_rewritten_or_deleted(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := range(10_000, 10_080))
    assert (await scene.call("POST", "/snapshots/?name=before")).status < 300
    rewritten, deleted, kept = sizes[:40], sizes[40:-1], sizes[-1:]
    await write_each(scene, own, directory, rewritten, os.O_TRUNC)
    for size in deleted:
        await scene.world.run(own.process, own.vfs.unlink(caller(), directory, b"%d" % size))
    await sleep(120)
    for size in sizes:
        assert await scene.read(f"/own/.snapshots/before/{size}") == content(size)
    assert (await scene.call("DELETE", "/snapshots/?name=before")).status < 300
    await sleep(120)
    assert {await scene.read(f"/own/{size}") for size in rewritten} == {b"new"}
    await require_stored(scene, own, kept)
    assert not (await scene.check()).problems


@scenario(2, DFS_SESSION_GRACE="5")
async def test_many_small_appends_are_applied_once_if_their_answer_is_lost_with_the_session(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    await copy(scene, own, directory, sizes := range(100, 140))
    await sleep(0.2)
    run_commits = Writing.run_commits

    async def commit_and_cut_off(*arguments: object) -> None:
        await run_commits(*arguments)
        scene.cluster.cut_off(own)

    with patch.object(Writing, "run_commits", commit_and_cut_off):
        await write_each(scene, own, directory, sizes, os.O_APPEND)
        await sleep(30)
    assert len(own.vfs._writeback._steps) >= len(sizes)
    scene.kill(scene.namenode)
    scene.namenode.start()
    scene.world.network.mend()
    await sleep(15)
    await require_stored(scene, own, [])
    for size in sizes:
        assert await scene.read(f"/own/{size}") == content(size) + b"new"
