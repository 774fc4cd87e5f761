"""What programs see through a mount whose namenode answers late, or not for a while."""

from __future__ import annotations

import os
from asyncio import create_task, gather, sleep
from contextlib import suppress
from unittest.mock import patch

from dfslib.errors import InputOutput
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.store.watchers import Watchers
from dfslib.vfs.filesystem import AttrUpdate, LockOwner
from dfslib.wire import session as wire
from tests.simulation.harness import threads
from tests.simulation.harness.clients import Missing, MountFiles, close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import answered_late
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene


@scenario(2)
async def test_two_programs_open_a_name_that_went_while_their_mount_was_cut_off(scene: Scene) -> None:
    """The first attempt of one is not taken for the second attempt of the other."""
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    files = MountFiles(scene.world, mount)
    await scene.write("/old", b"content")
    assert await files.get("old") == b"content"
    scene.cluster.cut_off(mount)
    await sleep(2)
    assert (await scene.call("POST", "/fs/old?op=rename&to=/new")).status < 300
    reading = gather(files.get("old"), files.get("old"), return_exceptions=True)
    await sleep(8)
    scene.world.network.mend()
    assert [type(one) for one in await reading] == [Missing, Missing]


@scenario(2)
async def test_a_time_of_access_that_is_set_stays_while_the_read_before_it_is_told(scene: Scene) -> None:
    async def work(vfs: VFS) -> None:
        directory = await vfs.mkdir(caller(), ROOT, b"own", 0o777)
        attr, opened = await vfs.create(caller(), directory.ino, b"file", 0o644, os.O_RDWR | os.O_CREAT)
        await vfs.write(caller(), opened.handle, 0, b"content", append=False)
        await vfs.fsync(opened.handle, data_only=False)
        await vfs.read(opened.handle, 0, 1)
        telling = create_task(vfs._files.accesses.flush())
        await sleep(0)
        await vfs.setattr(caller(), attr.ino, AttrUpdate(atime_ns=5), None)
        await telling
        await close(vfs, opened.handle)
        assert (await vfs.getattr(caller(), attr.ino, None)).atime_ns == 5

    mount = Mount(scene.world, 0, completes=True)
    await mount.start()
    await scene.world.run(mount.process, work(mount.vfs))


@scenario()
async def test_fsync_fails_for_what_was_lost_with_the_power_of_all_servers(scene: Scene) -> None:
    """Also where it comes so late that all datanodes have synced since."""
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()

    async def write_and_sync(vfs: VFS) -> None:
        _, opened = await vfs.create(caller(), ROOT, b"file", 0o644, os.O_WRONLY | os.O_CREAT)
        await vfs.write(caller(), opened.handle, 0, b"x" * 1_000_000, append=False)
        await vfs.flush(opened.handle, LockOwner(1))
        for server in scene.cluster.servers:
            server.kill(loses_power=True, away_s=2)
            server.process.end()
        await sleep(25)
        with suppress(InputOutput):
            await vfs.fsync(opened.handle, data_only=False)
            assert len(await scene.read("/file")) == 1_000_000  # a disk may have got it all the same

    await scene.world.run(mount.process, write_and_sync(mount.vfs))


@scenario(1)
async def test_a_file_that_others_make_shorter_under_a_reader_is_not_filled_up_with_zeros(scene: Scene) -> None:
    """Seed 164032 of `group`: its size was of one version, and where its bytes lie of the next."""
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    await scene.write("/file", b"x")

    async def write() -> None:
        for size in (150_000, 40) * 30:
            await scene.write("/file", b"x" * size)

    async def read(vfs: VFS) -> None:
        opened = await vfs.open(caller(), (await vfs.lookup(caller(), ROOT, b"file")).ino, os.O_RDONLY)
        while not writing.done():
            assert b"\0" not in b"".join(await vfs.read(opened.handle, 0, 200_000))
            await sleep(0.001)

    writing = create_task(write())
    await scene.world.run(mount.process, read(mount.vfs))
    await writing


@scenario(2)
async def test_a_mount_hears_of_a_change_before_an_answer_shows_it(scene: Scene) -> None:
    """Also where the thread that commits is held up behind the commit."""
    notify = Watchers.notify

    def notify_late(watchers: Watchers, number: int) -> None:
        threads.sleep(0.5)
        notify(watchers, number)

    async def ask_until_changed(vfs: VFS) -> None:
        while await vfs._session.call(wire.GetAttr(before.ino)) == wire.Attributes(before):
            pass

    await scene.write("/file", b"")
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    before = await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"file"))
    with (
        patch.object(Watchers, "notify", notify_late),
        patch.object(Session, "send", autospec=True, side_effect=Session.send) as send,
    ):
        changing = scene.call("POST", "/fs/file?op=setattr&mode=600")
        await gather(changing, scene.world.run(mount.process, ask_until_changed(mount.vfs)))
    frames = [call.args[1] for call in send.call_args_list]
    earlier = frames[: frames.index(wire.Recall(wire.Level.NONE, [before.ino]))]
    results = [frame.result for frame in earlier if isinstance(frame, wire.Answer)]
    assert {result.attr.mode for result in results if isinstance(result, wire.Attributes)} <= {before.mode}


@scenario(2)
async def test_the_kernel_keeps_no_attributes_that_changed_while_the_file_was_created(scene: Scene) -> None:
    async def change_mode() -> None:
        await sleep(1)
        assert (await scene.call("POST", "/fs/file?op=setattr&mode=600")).status < 300

    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    creating = mount.vfs.create(caller(), ROOT, b"file", 0o644, os.O_RDWR | os.O_CREAT)
    with answered_late(3):
        (attr, _), _ = await gather(scene.world.run(mount.process, creating), change_mode())
    with patch.object(mount.kernel, "invalidate_inode") as invalidate:
        await sleep(2)
    invalidate.assert_called_with(attr.ino, attributes_only=True)
