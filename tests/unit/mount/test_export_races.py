"""A file of an export loses its name at a chosen step of an open."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from dfslib.errors import Stale
from dfslib.export.changes import Changes
from dfslib.export.folder import Folder
from dfslib.model import InodeId
from dfslib.mount.exports.connection import ExporterConnection
from dfslib.mount.exports.files import ExportedFiles
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.system import CLOCK, DISK, EXECUTOR
from dfslib.vfs.filesystem import Caller
from dfslib.wire import exports as wire

CALLER = Caller(os.getuid(), os.getgid(), os.getpid())


def race(root: Path, scene: Callable[[ExportedFiles, ExportedInode], Awaitable[None]]) -> None:
    """`f` is removed just before the exporter gets a SetAttr."""

    async def play(changes: Changes) -> None:
        async def ask(_: ExporterConnection, operation: wire.Change, require: object) -> wire.Result:
            if isinstance(operation, wire.SetAttr):
                await files.remove(top, b"f", wire.Removal.FILE)
            return changes.run(operation, None)

        patch.setattr(ExporterConnection, "ask", ask)
        top = ExportedInode(InodeId(2), None, b"", InodeId(2))
        files = ExportedFiles(lambda _: asyncio.sleep(0, ""), CLOCK, Random(0), uses_pages=True)
        try:
            await scene(files, top)
        finally:
            await files.close()

    with closing(Folder(os.fsencode(root), DISK, EXECUTOR)) as folder, pytest.MonkeyPatch.context() as patch:
        asyncio.run(play(Changes(folder, DISK, EXECUTOR)))


def test_what_is_removed_before_it_is_cut_is_made_anew(tmp_path: Path) -> None:
    async def scene(files: ExportedFiles, top: ExportedInode) -> None:
        await files.create(CALLER, top, b"f", 0o644, os.O_WRONLY | os.O_TRUNC)

    (tmp_path / "f").write_text("old")
    race(tmp_path, scene)
    assert (tmp_path / "f").read_text() == ""


def test_the_kernel_looks_again_for_what_is_hidden_while_it_is_opened(tmp_path: Path) -> None:
    async def scene(files: ExportedFiles, top: ExportedInode) -> None:
        attr, _ = await files.create(CALLER, top, b"f", 0o644, os.O_WRONLY)
        with pytest.raises(Stale):
            await files.open(files.place(attr.ino), os.O_WRONLY)

    race(tmp_path, scene)
