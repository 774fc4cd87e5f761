"""What a mount tells the namenode that it has forgotten."""

from __future__ import annotations

import os
from pathlib import Path

from dfslib.model import ROOT
from dfslib.mount.fuse_notify import KernelNotifier
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import EXECUTOR
from tests.unit.mount.in_process import InProcess
from tests.unit.mount.test_leaves import PROGRAM, with_mounts, write


def test_changes_in_the_top_directory_are_told_also_when_the_kernel_alone_has_names_there() -> None:
    """The kernel is never given that directory, and never forgets it."""

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(other, b"x", b"old")
        notifier = KernelNotifier(device, 45, [ino], EXECUTOR)
        one.attach(notifier)
        try:
            await one.lookup(PROGRAM, ROOT, b"x")
            one._tree.forget()  # as when it is full, or the leave for its last name is taken back
            await one._forgetting.tell()
            assert one._names.find(ROOT, b"x") == ino
            await other.unlink(PROGRAM, ROOT, b"x")
            await one.getattr(PROGRAM, ROOT, None)  # answered behind what is pushed
            assert one._names.find(ROOT, b"x") is None
        finally:
            await notifier.invalidate_inode(ROOT)  # all before it is written by then
            notifier.close()

    with Path(os.devnull).open("wb") as file:
        device = file.fileno()
        with_mounts(2, run)
