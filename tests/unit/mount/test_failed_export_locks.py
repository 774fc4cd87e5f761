"""A call for a lock in an export ends badly at a chosen step: what stays locked on the exporter's disk."""

from __future__ import annotations

import asyncio
import fcntl
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest

from dfslib.errors import DfsError, ExporterAway, Stale, Unavailable
from dfslib.export.changes import Changes
from dfslib.export.folder import Folder
from dfslib.export.locks import Locks
from dfslib.model import Attr, InodeId
from dfslib.mount.exports.locks import ExporterLocks, Granted
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.system import DISK, EXECUTOR
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.vfs.locks.held import Holder
from dfslib.wire import exports as wire
from dfslib.wire.session import LOCK_END
from tests.deadline import DEADLINE_S, until


async def nothing(*_: object) -> None:
    await asyncio.sleep(0)


class Scene:
    """One holder, and the file `f`. `behind_grant` runs when the exporter has locked it, before its answer comes."""

    def __init__(self, path: Path, changes: Changes, exporter: Locks, tasks: Tasks) -> None:
        self._path, self._changes, self._exporter = path, changes, exporter
        with path.open() as file:
            remote_ino = changes.folder.attr(file.fileno()).ino
        self._place = ExportedInode(InodeId(2), ExportedInode(InodeId(2), None, b"", InodeId(2)), b"f", remote_ino)
        self._locks = ExporterLocks(self._ask, tasks, lambda _: None)
        self.behind_grant: Callable[[], Awaitable[None]] = nothing
        self.is_away = False

    async def _ask(self, operation: wire.Operation, require: Callable[[], object] = lambda: None) -> wire.Result:
        assert isinstance(operation, wire.SetLock | wire.Unlock)
        if self.is_away:
            raise ExporterAway("no connection")
        require()
        result = self._exporter.run(self._changes, operation, None)
        if isinstance(operation, wire.SetLock):
            await self.behind_grant()
        return result

    def lock(self, granted: Granted = nothing) -> asyncio.Task[None]:
        holder, lock = Holder(self._place.remote_ino, LockOwner(1), flock=True), Lock(LockKind.WRITE, 0, LOCK_END, 0)
        return asyncio.create_task(self._locks.set(self._place, Handle(1), holder, lock, granted, wait=True))

    def is_free(self) -> bool:
        """For a program of the exporter's machine."""
        with self._path.open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def is_held(self) -> bool:
        """As both the mount and the disk have it."""
        return self._locks.are_held and not self.is_free()


def play(root: Path, steps: Callable[[Scene], Awaitable[None]]) -> None:
    async def run(changes: Changes, exporter: Locks) -> None:
        tasks = Tasks()
        try:
            async with asyncio.timeout(DEADLINE_S):
                await steps(Scene(root / "f", changes, exporter, tasks))
        finally:
            await tasks.close()

    (root / "f").touch()
    with (
        closing(Folder(os.fsencode(root), DISK, EXECUTOR)) as folder,
        closing(Locks(threading.Semaphore(), EXECUTOR)) as exporter,
    ):
        asyncio.run(run(Changes(folder, DISK, EXECUTOR), exporter))


@pytest.mark.parametrize("error", [ExporterAway, Unavailable])
def test_a_lock_whose_grant_is_not_heard_of_is_given_up(tmp_path: Path, error: type[DfsError]) -> None:
    async def lose_answer() -> None:
        raise error

    async def steps(scene: Scene) -> None:
        scene.behind_grant = lose_answer
        with pytest.raises(error):
            await scene.lock()
        await until(scene.is_free)

    play(tmp_path, steps)


def test_a_call_that_reached_nobody_leaves_nothing_for_which_the_next_one_waits(tmp_path: Path) -> None:
    async def steps(scene: Scene) -> None:
        scene.is_away = True
        for _ in range(2):
            with pytest.raises(ExporterAway, match="no connection"):
                await scene.lock()

    play(tmp_path, steps)


def test_who_is_killed_behind_the_grant_waits_for_nothing_and_keeps_no_lock(tmp_path: Path) -> None:
    async def steps(scene: Scene) -> None:
        has_begun = asyncio.Event()

        async def hang(_: Attr) -> None:
            has_begun.set()
            await asyncio.Event().wait()

        locking = scene.lock(hang)
        await has_begun.wait()
        locking.cancel()
        await until(lambda: locking.cancelled() and scene.is_free())

    play(tmp_path, steps)


def test_a_signal_while_the_grant_is_on_its_way_comes_too_late(tmp_path: Path) -> None:
    async def steps(scene: Scene) -> None:
        async def interrupt() -> None:
            locking.cancel()
            await nothing()

        scene.behind_grant = interrupt
        locking = scene.lock()
        await locking
        assert scene.is_held()

    play(tmp_path, steps)


def test_a_thread_that_fails_takes_nothing_from_another(tmp_path: Path) -> None:
    async def fail(_: Attr) -> None:
        await nothing()
        raise Stale

    async def steps(scene: Scene) -> None:
        failing, other = scene.lock(fail), scene.lock()
        with pytest.raises(Stale):
            await failing
        await other
        assert scene.is_held()

    play(tmp_path, steps)
