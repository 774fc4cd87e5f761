"""Where a datanode follows the namenode's log, the loss of the namenode's disk loses nothing that was acknowledged."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
from asyncio import sleep
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import aiohttp
import pytest

from dfslib.errors import Unavailable
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.cluster.heartbeats.reporting import ReportHandler
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest
from dfslib.namenode.recovery import standby_files
from dfslib.namenode.recovery.restore import batches, fetching
from dfslib.namenode.recovery.startup.verifier import Verifier
from dfslib.namenode.replication.archive import sender
from dfslib.namenode.replication.log import tail
from dfslib.namenode.replication.log.local import LocalLog
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.namenode.replication.standby import stream as standby_stream
from dfslib.transfer.log_connection import LogConnection
from dfslib.transfer.metadata_files import get_log, list_files, put_file
from dfslib.wire.frames import read_frames
from dfslib.wire.log import MESSAGE_MAX, Batch
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_lost_writes import sync_as_a_reader

pytestmark = pytest.mark.slow


async def followed(scene: Scene) -> Server:
    """The datanode that has each change."""
    status = await scene.status()
    url = next(node.url for node in status.nodes if node.id == status.metadata.log_copy)
    return next(one for one in scene.datanodes if f"//{one.process.ip}:" in url)


def content(number: int) -> bytes:
    return b"%d" % number * 1000


async def fill(scene: Scene, top: str) -> dict[str, bytes]:
    """Changes of several kinds; the files that are there then."""
    files = {f"{top}/{number}": content(number) for number in range(10)}
    for path, data in files.items():
        await scene.write(path, data)
    assert (await scene.call("POST", f"/fs{top}/0?op=rename&to={top}/moved")).status == 200
    files[f"{top}/moved"] = files.pop(f"{top}/0")
    assert (await scene.call("DELETE", f"/fs{top}/1")).status == 204
    del files[f"{top}/1"]
    return files


async def require_all(scene: Scene, files: dict[str, bytes]) -> None:
    assert {path: await scene.read(path) for path in files} == files
    await sleep(5)
    assert set(await found(scene)) <= {content(number) for number in range(10)}, "half of a file"
    assert await scene.is_healthy()


async def found(scene: Scene, folder: str = "/lost+found") -> list[bytes]:
    """What lies in blocks that the metadata does not know: the bytes of small files, of which it was to learn that they
    are on datanodes now."""
    listing = await scene.call("GET", f"/fs{folder}/")
    contents: list[bytes] = []
    for entry in listing.json()["entries"] if listing.status == 200 else []:
        path = f"{folder}/{quote(entry['name'])}"
        contents += await found(scene, path) if entry["type"] == "directory" else [await scene.read(path)]
    return contents


@scenario(DFS_CHECKPOINT_EVERY="3600")
async def test_all_that_was_acknowledged_is_restored(scene: Scene) -> None:
    await sleep(5)
    files = await fill(scene, "/a")
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)
    files |= await fill(scene, "/b")  # once more, before anything was copied from the restored one
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)


@scenario(DFS_CHECKPOINT_EVERY="3600", DFS_REPLICATION="1")
async def test_another_datanode_takes_over_from_one_that_hangs(scene: Scene) -> None:
    await sleep(5)
    hanging = await followed(scene)
    files = await fill(scene, "/a")
    scene.cluster.cut_off(hanging)
    assert (await scene.call("POST", "/fs/made?op=mkdir")).status == 201
    await sleep(3)
    assert await followed(scene) is not hanging
    files |= await fill(scene, "/b")
    scene.world.network.mend()
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)
    assert (await scene.call("HEAD", "/fs/made")).status == 200


async def require_made_soon(scene: Scene, name: str) -> None:
    """Allow one second for the silent datanode and one for its replacement."""
    async with asyncio.timeout(2.5):
        await make(scene, name)


@scenario(DFS_CHECKPOINT_EVERY="3600")
async def test_a_standby_that_hangs_with_a_full_socket_is_replaced_as_quickly(scene: Scene) -> None:
    await sleep(5)
    send_bytes, is_full = aiohttp.ClientWebSocketResponse.send_bytes, [True]

    async def send_or_block(socket: aiohttp.ClientWebSocketResponse, data: bytes) -> None:
        await (sleep(3600) if b"made" in data and is_full and is_full.pop() else send_bytes(socket, data))

    scene.cluster.cut_off(await followed(scene))
    with patch.object(aiohttp.ClientWebSocketResponse, "send_bytes", send_or_block):
        await require_made_soon(scene, "made")
    assert not is_full


@scenario(DFS_CHECKPOINT_EVERY="3600")
async def test_a_slow_datanode_that_is_catching_up_does_not_hold_changes(scene: Scene) -> None:
    await sleep(5)
    send = LogConnection.send

    async def send_to_a_slow_disk(connection: LogConnection, batch: Batch, timeout_s: float) -> None:
        await sleep(min(8, timeout_s))
        if timeout_s < 8:
            raise Unavailable("no answer")
        await send(connection, batch, timeout_s)

    with patch.object(LogConnection, "send", send_to_a_slow_disk):
        for number in range(30):
            await require_made_soon(scene, f"d{number}")
            await sleep(1)


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="1")
async def test_writes_go_on_while_no_datanode_follows(scene: Scene) -> None:
    await sleep(5)
    for datanode in scene.datanodes:
        scene.kill(datanode)
    assert (await scene.call("POST", "/fs/made?op=mkdir")).status == 201
    assert (await scene.status()).metadata.log_alone
    for datanode in scene.datanodes:
        datanode.start()
    await sleep(35)  # one that has failed is left alone for 30 s
    assert not (await scene.status()).metadata.log_alone
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    assert (await scene.call("HEAD", "/fs/made")).status == 200


async def make(scene: Scene, name: str) -> None:
    assert (await scene.call("POST", f"/fs/{name}?op=mkdir")).status == 201


async def require_restored(scene: Scene, *names: str) -> None:
    """Once the namenode's folder is lost."""
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored", every_s=0.1)
    assert [name for name in names if (await scene.call("HEAD", f"/fs/{name}")).status != 200] == []


async def require_kept_once_followed(scene: Scene, *names: str) -> None:
    """What is made as soon as the status names a datanode is not lost with the folder, nor are these."""

    async def is_followed() -> bool:
        return await scene.all_alive() and bool((await scene.status()).metadata.log_copy)

    await scene.until(is_followed, "a datanode follows", every_s=0.1)
    await make(scene, "last")
    await require_restored(scene, "last", *names)


def losing_an_answer(ask: Callable[..., Awaitable[Any]], of: Server) -> Callable[..., Awaitable[Any]]:
    """A request with a session and a URL, whose first one to that datanode fails."""
    failures = [Unavailable("the connection was reset")]

    async def asked(session: object, url: str, *rest: object) -> Any:
        if failures and f"//{of.process.ip}:" in url:
            raise failures.pop()
        return await ask(session, url, *rest)

    return asked


@scenario()
async def test_a_restore_asks_again_for_a_log_that_has_not_come(scene: Scene) -> None:
    await sleep(16)
    await make(scene, "made")
    with patch.object(standby_files, "get_log", losing_an_answer(get_log, await followed(scene))):
        await require_restored(scene, "made")


@scenario()
async def test_a_restore_takes_the_log_of_a_datanode_that_has_shown_no_copy(scene: Scene) -> None:
    await sleep(16)
    await make(scene, "made")
    with patch.object(fetching, "list_files", losing_an_answer(list_files, await followed(scene))):
        await require_restored(scene, "made")


@scenario()
async def test_a_part_of_what_has_filled_a_store_is_not_restored(scene: Scene) -> None:
    names = [f"d{number}" for number in range(60)]
    for name in names:
        await sleep(0.5)  # in several journals, each of which is a commit of the restore
        await make(scene, name)
    await sleep(16)
    send, sent = LogConnection.send, asyncio.Semaphore(0)

    async def send_slowly(*arguments: Any) -> None:
        await send(*arguments)
        sent.release()
        await sleep(0.2)

    with (
        patch.object(batches, "_BATCH_KEYS", 20),
        patch.object(batches, "_TIMES_ALONE", 1),
        patch.object(standby_stream, "BATCH_BYTES", 1),
        patch.object(LogConnection, "send", send_slowly),
    ):
        scene.restart_on()
        await sent.acquire()
        await sent.acquire()
    await require_restored(scene, *names)


@scenario()
async def test_nothing_is_lost_after_the_log_was_deleted(scene: Scene) -> None:
    await sleep(16)
    await make(scene, "before")
    await sleep(1.5)
    scene.kill(scene.namenode)
    shutil.rmtree(scene.namenode.folder / "db" / "log")
    scene.namenode.start()
    await require_kept_once_followed(scene, "before")


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_nothing_is_lost_with_the_folder_right_after_a_kill_within_a_commit(scene: Scene) -> None:
    """Seed 3272121444 of the soak."""
    await sleep(70)
    await make(scene, "before")
    await kill_within_a_commit(scene)
    await sleep(0.3)
    await scene.until(scene.all_alive, "the namenode is back", every_s=0.1)
    await make(scene, "after")
    await require_restored(scene, "before", "after")


async def kill_within_a_commit(scene: Scene) -> None:
    with patch.object(LogTail, "append", lambda *_: scene.namenode.kill()), contextlib.suppress(aiohttp.ClientError):
        await make(scene, "unanswered")


@scenario()
async def test_a_datanode_keeps_what_a_power_cut_has_taken_from_beside_the_store(scene: Scene) -> None:
    await sleep(16)
    await make(scene, "made")
    scene.namenode.kill(loses_power=True)
    await sleep(0.3)
    await require_kept_once_followed(scene, "made")


def without_checkpoints() -> contextlib.AbstractContextManager[object]:
    """Those of a namenode that starts meanwhile take as long as with millions of files."""
    return patch.object(Verifier, "write_checkpoint", lambda *_: sleep(3600))


@scenario()
async def test_nothing_is_lost_with_the_folder_between_power_cuts_and_the_next_checkpoint(scene: Scene) -> None:
    names: list[str] = []
    for turn in range(4):
        await sleep(40)
        with without_checkpoints():
            for cut in range(2):
                for _ in range(7 + 13 * turn + cut):  # some are in the log alone, some in LMDB, some in journals
                    await sleep(0.17)
                    names.append(f"d{len(names)}")
                    await make(scene, names[-1])
                scene.namenode.kill(loses_power=True)
                await sleep(0.3)
                await scene.until(scene.all_alive, "the namenode is back", every_s=0.1)
            names.append(f"after{turn}")
            await make(scene, names[-1])
        await require_restored(scene, *names)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_a_namenode_that_is_stopped_before_it_serves_keeps_its_log(scene: Scene) -> None:
    await sleep(70)
    with without_checkpoints():
        await make(scene, "before")
        for datanode in scene.datanodes:
            scene.cluster.cut_off(datanode)
        scene.namenode.kill()
        await sleep(5)
        await scene.stop(scene.namenode)
        scene.world.network.mend()
        scene.namenode.start()
        await scene.until(scene.all_alive, "the namenode is back", every_s=0.1)
        await make(scene, "after")
    await require_restored(scene, "before", "after")


@scenario()
async def test_all_lose_their_power_amid_changes_and_the_namenode_its_folder(scene: Scene) -> None:
    numbers, names = itertools.count(), list[str]()

    async def make_many() -> None:
        for number in numbers:
            await make(scene, f"d{number}")
            names.append(f"d{number}")

    for turn in range(6):
        await sleep(40)
        async with asyncio.TaskGroup() as tasks:
            makers = [tasks.create_task(make_many()) for _ in range(3)]
            await sleep(0.1 + turn / 100)
            for maker in makers:
                maker.cancel()
        for datanode in scene.datanodes:
            scene.kill(datanode)
            datanode.kill(loses_power=True)
            datanode.start()
        await require_restored(scene, *names)
    assert names


def append_zeros(server: Server, folder: str) -> None:
    """To the newest file: its size has outlived a power cut, and its last write has not."""
    with max(server.folder.glob(f"**/{folder}/0*")).open("r+b") as file:
        file.seek(max(file.tell() for _ in read_frames(file, MESSAGE_MAX)))
        file.write(bytes(300))


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_zeros_behind_commits_take_none_of_them_away(scene: Scene) -> None:
    await sleep(70)
    with without_checkpoints():
        await make(scene, "first")
        await sleep(2)
        await make(scene, "second")
        append_zeros(scene.namenode, "log")
        scene.namenode.kill()
        await sleep(0.3)
        await scene.until(scene.all_alive, "the namenode is back", every_s=0.1)
        await make(scene, "third")
        append_zeros(await followed(scene), "log")
    await require_restored(scene, "first", "second", "third")


@scenario()
async def test_nobody_follows_a_restored_store_whose_filling_was_not_kept(scene: Scene) -> None:
    await sleep(16)
    await make(scene, "made")
    with patch.object(tail, "BYTES_MAX", 500):
        await require_restored(scene, "made")
    await require_kept_once_followed(scene, "made")


@scenario()
async def test_nobody_follows_before_all_commits_are_copied_that_a_full_disk_has_left_out(scene: Scene) -> None:
    await sleep(16)
    with patch.object(LocalLog, "reserve", return_value=False):
        await make(scene, "first")
    is_shipping = asyncio.Event()

    async def put_late(*arguments: Any) -> None:
        is_shipping.set()
        await sleep(0.05)
        await put_file(*arguments)

    with patch.object(sender, "put_file", put_late):
        await is_shipping.wait()
        await make(scene, "second")
        await sleep(0.1)
    await require_kept_once_followed(scene, "first", "second")


@scenario(DFS_LOG_COPIES="1")
async def test_the_first_change_after_a_start_waits_for_a_datanode(scene: Scene) -> None:
    await sleep(16)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_alive, "the metadata is open", every_s=0.01)
    await make(scene, "made")
    await require_restored(scene, "made")


@scenario(2)
async def test_the_last_of_several_datanodes_follows_while_the_other_is_away(scene: Scene) -> None:
    await sleep(10)
    await scene.stop(away := await followed(scene))
    await sleep(6)
    await make(scene, "made")
    away.start()
    await require_restored(scene, "made")


@scenario()
async def test_a_repetition_is_answered_no_sooner_than_the_first_attempt(scene: Scene) -> None:
    """Readers see its commit already, and so what it came to."""
    await sleep(10)
    await scene.write("/file", b"")
    scene.cluster.cut_off(await followed(scene))
    requests = [("PUT", "/fs/new"), ("POST", "/fs/file?op=append")] * 2
    attempts = []
    for method, path in requests:
        attempts.append(asyncio.create_task(scene.call(method, path, b"bytes", X_DFS_Request_Id=method * 8)))
        await sleep(0.1)
    assert [attempt.done() for attempt in attempts] == [False] * len(requests)
    assert [answer.status for answer in await asyncio.gather(*attempts)] == [201, 200] * 2


async def require_synced_no_sooner_than_written(scene: Scene, sync: Callable[[VFS], Coroutine[Any, Any, None]]) -> None:
    await (mount := Mount(scene.world, 4, completes=False)).start()
    await sleep(10)
    scene.cluster.cut_off(await followed(scene))
    writing = asyncio.create_task(scene.write("/f", b"bytes"))
    await sleep(0.1)
    syncing = scene.world.start(mount.process, sync(mount.vfs))
    await sleep(0.5)
    assert (writing.done(), syncing.done()) == (False, False)
    await asyncio.gather(writing, syncing)


@scenario()
async def test_the_fsync_of_a_reader_is_answered_no_sooner_than_the_writer(scene: Scene) -> None:
    await require_synced_no_sooner_than_written(scene, sync_as_a_reader)


@scenario()
async def test_the_fsync_of_a_directory_is_answered_no_sooner_than_who_has_made_a_name_there(scene: Scene) -> None:
    async def sync_the_name(vfs: VFS) -> None:
        await vfs.lookup(caller(), ROOT, b"f")
        await vfs.fsyncdir((await vfs.opendir(caller(), ROOT)).handle)

    await require_synced_no_sooner_than_written(scene, sync_the_name)


async def make_right_after_a_restore(scene: Scene, *, datanodes_late_s: float) -> None:
    report = ReportHandler.report

    async def report_late(reporting: ReportHandler, said: SignedRequest) -> object:
        await sleep(datanodes_late_s)
        return await report(reporting, said)

    async def is_open() -> bool:
        return (await scene.status()).metadata.state == "open"

    await sleep(10)
    with patch.object(ReportHandler, "report", report_late):
        scene.restart_on()
        await sleep(1)
        await scene.until(is_open, "the metadata is restored", every_s=0.01)
        await make(scene, "made")


@scenario()
async def test_a_change_waits_for_the_datanodes_of_a_namenode_that_has_just_opened(scene: Scene) -> None:
    await make_right_after_a_restore(scene, datanodes_late_s=0.1)
    await require_restored(scene, "made")


@scenario(DFS_LOG_COPIES="1")
async def test_where_they_take_long_the_namenode_says_that_it_is_alone(scene: Scene) -> None:
    await make_right_after_a_restore(scene, datanodes_late_s=5)
    assert not await scene.all_alive()
    assert [line for line in scene.world.warnings if "only on the namenode's disk" in line]


@scenario()
async def test_datanodes_that_stop_in_order_cause_no_warning(scene: Scene) -> None:
    await fill(scene, "/a")
    await sleep(10)
    follower = await followed(scene)
    scene.kill(next(one for one in scene.datanodes if one is not follower))
    await sleep(10)
    scene.world.warnings.clear()
    for datanode in scene.datanodes:
        datanode.terminate(away_s=60)
    await sleep(3)
    assert scene.world.warnings == []
