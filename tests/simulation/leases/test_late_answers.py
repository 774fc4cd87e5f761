"""A program has come by a name that another client has just changed, and the answer comes long behind that news."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Coroutine
from typing import Any
from unittest.mock import patch

from dfslib.errors import Stale
from dfslib.model import ROOT, InodeId
from dfslib.namenode.sessions.session import Session
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.vfs.ops.estale_retries import LOOK_S
from dfslib.wire.session import Answer, Failure
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_killed_programs import mount_with_files
from tests.simulation.mounts.test_opens import answers_held_back


async def unheard(scene: Scene, method: str, path: str) -> tuple[Mount, InodeId, InodeId]:
    """A mount that knows /d and /d/f, and is cut off from the news of this change."""
    mount, directory = await mount_with_files(scene, "f")
    ino = (await scene.world.run(mount.process, mount.vfs.lookup(caller(), directory, b"f"))).ino
    await sleep(5)  # its leave ends, so the change does not wait for it
    scene.world.network.cut(scene.namenode.process, mount.process)
    assert (await scene.call(method, path)).status < 300
    await sleep(1.5)
    return mount, directory, ino


async def refused(scene: Scene, mount: Mount, late_s: float, **calls: Coroutine[Any, Any, object]) -> set[str]:
    """Which of the calls have the kernel walk its path again, where the news comes at once and their answers late."""
    held: list[tuple[Session, Answer | Failure]] = []
    send = Session.send

    def hold(session: Session, message: Any) -> None:
        if isinstance(message, Answer | Failure):
            held.append((session, message))
        else:
            send(session, message)

    with answers_held_back(), patch.object(Session, "send", hold):
        tasks = {name: scene.world.start(mount.process, call) for name, call in calls.items()}
        await sleep(0.01)
        scene.world.network.mend()
        await sleep(late_s)
        assert not any(task.done() for task in tasks.values())
    for session, message in held:
        session.send(message)
    await asyncio.wait(tasks.values())
    return {name for name, task in tasks.items() if isinstance(task.exception(), Stale)}


async def refused_behind(scene: Scene, method: str, path: str, *, loses_connection: bool = False) -> set[str]:
    mount, directory, ino = await unheard(scene, method, path)
    vfs = mount.vfs
    if loses_connection:
        scene.world.network.reset_between(mount.process, scene.namenode.process)
    return await refused(
        scene,
        mount,
        4,
        open=vfs.open(caller(1), ino, os.O_RDONLY),
        truncate=vfs.setattr(caller(2), ino, AttrUpdate(size=0), None),
        chmod=vfs.setattr(caller(3), ino, AttrUpdate(mode=0o600), None),
        listxattr=vfs.listxattr(caller(4), ino),
        opendir=vfs.opendir(caller(5), directory),
        lookup=vfs.lookup(caller(6), directory, b"missing"),  # mkdir(2) would not come again, and no old path has it
    )


@scenario(1)
async def test_the_file_was_renamed(scene: Scene) -> None:
    assert await refused_behind(scene, "POST", "/fs/d/f?op=rename&to=/d/g") == {"open", "truncate", "chmod"}
    assert await scene.read("/d/g") == b"f"


@scenario(1)
async def test_the_news_was_lost_with_the_connection(scene: Scene) -> None:
    calls = await refused_behind(scene, "POST", "/fs/d/f?op=rename&to=/d/g", loses_connection=True)
    assert calls >= {"open", "truncate"}


@scenario(1)
async def test_the_file_is_gone(scene: Scene) -> None:
    assert await refused_behind(scene, "DELETE", "/fs/d/f") == {"open", "truncate", "chmod", "listxattr"}


@scenario(1)
async def test_the_directory_was_renamed(scene: Scene) -> None:
    assert await refused_behind(scene, "POST", "/fs/d?op=rename&to=/e") == {"open", "truncate", "chmod", "opendir"}


@scenario(1)
async def test_another_name_was_changed(scene: Scene) -> None:
    assert not await refused_behind(scene, "PUT", "/fs/d/other")


@scenario(1)
async def test_the_late_answer_is_to_a_step_on_the_way(scene: Scene) -> None:
    mount, directory, ino = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    assert not await refused(scene, mount, 2, lookup=mount.vfs.lookup(caller(), directory, b"f"))
    assert await refused(scene, mount, 0, open=mount.vfs.open(caller(), ino, os.O_WRONLY | os.O_TRUNC))
    assert await scene.read("/e/f") == b"f"


@scenario(1)
async def test_a_second_attempt_is_taken_however_late_its_answer(scene: Scene) -> None:
    mount, directory, _ = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    await scene.write("/d/new", b"new")
    assert await refused(scene, mount, 0.1, lookup=mount.vfs.lookup(caller(), directory, b"new"))
    ino = ROOT
    for name in (b"d", b"new"):
        ino = (await scene.world.run(mount.process, mount.vfs.lookup(caller(), ino, name))).ino
    assert (await scene.call("POST", "/fs/d/new?op=rename&to=/d/moved")).status < 300
    assert not await refused(scene, mount, LOOK_S + 1, open=mount.vfs.open(caller(), ino, os.O_RDONLY))


@scenario(1)
async def test_what_the_old_path_has_is_not_missing_where_the_new_one_is_known(scene: Scene) -> None:
    mount, directory, _ = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    await scene.write("/d/there", b"")
    lookup = mount.vfs.lookup
    assert not await refused(scene, mount, 0, new=lookup(caller(), ROOT, b"e"))
    calls = {name: lookup(caller(uid), directory, name.encode()) for uid, name in enumerate(("there", "nowhere"))}
    assert await refused(scene, mount, 0.1, **calls) == {"there"}


@scenario(1)
async def test_what_the_old_path_has_is_not_missing_where_the_news_was_lost(scene: Scene) -> None:
    mount, directory, _ = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    await scene.write("/d/there", b"")
    scene.world.network.reset_between(mount.process, scene.namenode.process)
    new = scene.world.start(mount.process, mount.vfs.lookup(caller(1), ROOT, b"d"))
    there = scene.world.start(mount.process, mount.vfs.lookup(caller(2), directory, b"there"))
    await sleep(0.01)
    scene.world.network.mend()
    await asyncio.wait([new, there])
    assert new.result().ino != directory
    assert isinstance(there.exception(), Stale)


@scenario(1)
async def test_what_the_old_path_has_is_not_missing_however_late_the_answer(scene: Scene) -> None:
    mount, directory, _ = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    await scene.write("/d/there", b"")
    lookup = mount.vfs.lookup
    calls = {name: lookup(caller(uid), directory, name.encode()) for uid, name in enumerate(("there", "nowhere"))}
    assert await refused(scene, mount, 4, **calls) == {"there"}


@scenario(1)
async def test_a_late_answer_is_no_reason_to_refuse_where_a_file_has_the_old_path(scene: Scene) -> None:
    mount, directory, _ = await unheard(scene, "POST", "/fs/d?op=rename&to=/e")
    await scene.write("/d", b"")
    assert not await refused(scene, mount, 4, lookup=mount.vfs.lookup(caller(), directory, b"nowhere"))
