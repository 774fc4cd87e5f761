"""The machine of an export starts anew between a write and its fsync."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from dfslib.errors import InputOutput
from dfslib.export import syncs
from dfslib.export.changes import Changes
from dfslib.export.folder import Folder
from dfslib.model import InodeId
from dfslib.mount.exports.connection import ExporterConnection
from dfslib.mount.exports.files import ExportedFiles
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.system import CLOCK, DISK, EXECUTOR, SystemDisk
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.wire import exports as wire


class Scene:
    """A mount's files, and an exporter with one file."""

    def __init__(self, folder: Folder, verifier_file: Path) -> None:
        self._folder = folder
        self._top = ExportedInode(InodeId(2), None, b"", InodeId(2))
        self.files = ExportedFiles(lambda _: asyncio.sleep(0, ""), CLOCK, Random(0), uses_pages=True)
        self._verifier_file = verifier_file
        self._disk = SystemDisk()
        self._disk.time_ns = count(1, 1000).__next__  # real restarts are more than a clock tick apart
        self.exporters = []
        self.start_exporter("first boot")

    def start_exporter(self, boot: str) -> None:
        with patch.object(syncs, "boot_id", lambda: boot):
            self._changes = Changes(self._folder, self._disk, EXECUTOR, self._verifier_file)
        self.exporters.append(self._changes.syncs)

    async def ask(self, operation: wire.Change, require: object) -> wire.Result:
        return self._changes.run(operation, None)

    async def open(self) -> Handle:
        caller = Caller(os.getuid(), os.getgid(), os.getpid())
        return (await self.files.create(caller, self._top, b"file", 0o644, os.O_WRONLY))[1].handle

    async def write(self, handle: Handle) -> None:
        await self.files.write(handle, 0, b"x", append=True)


def play(root: Path, story: Callable[[Scene, Handle], Awaitable[None]]) -> None:
    """It begins with the file open and written to."""

    async def main(folder: Folder) -> None:
        scene = Scene(folder, root / "verifier")
        try:
            with patch.object(ExporterConnection, "ask", scene.ask):
                await scene.write(handle := await scene.open())
                await story(scene, handle)
        finally:
            await scene.files.close()
            for exporter in scene.exporters:
                exporter.close()

    with closing(Folder(os.fsencode(root), DISK, EXECUTOR)) as folder:
        asyncio.run(main(folder))


@pytest.mark.parametrize("writes_on", [False, True])
def test_each_who_had_the_file_open_is_told_once(tmp_path: Path, writes_on: bool) -> None:
    async def story(scene: Scene, writer: Handle) -> None:
        other = await scene.open()
        scene.start_exporter("second boot")
        if writes_on:
            await scene.write(writer)
        for handle in other, writer:
            with pytest.raises(InputOutput):
                await scene.files.fsync(handle)
        for handle in other, writer, await scene.open():
            await scene.files.fsync(handle)

    play(tmp_path, story)


def test_fsync_fails_after_the_exporter_was_killed_with_unsynced_writes(tmp_path):
    """The kernel may have dropped a write error together with the closed file."""

    async def story(scene, writer):
        scene.start_exporter("first boot")
        with pytest.raises(InputOutput):
            await scene.files.fsync(writer)

    play(tmp_path, story)


def test_nothing_is_lost_with_a_clean_restart_nor_once_it_is_synced(tmp_path: Path) -> None:
    async def story(scene: Scene, writer: Handle) -> None:
        scene.exporters[-1].close()
        scene.start_exporter("first boot")
        await scene.files.fsync(writer)
        scene.start_exporter("second boot")
        await scene.write(writer)
        await scene.files.fsync(writer)

    play(tmp_path, story)


def test_what_was_written_before_the_file_was_closed_fails_no_later_program(tmp_path: Path) -> None:
    """It may be on the disk for weeks."""

    async def story(scene: Scene, writer: Handle) -> None:
        await scene.files.release(writer)
        scene.start_exporter("second boot")
        await scene.files.fsync(await scene.open())

    play(tmp_path, story)
