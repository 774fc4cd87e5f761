"""The namenode renames whatever a name leads to. A mount remembers the new name only where it is sure what that was."""

from __future__ import annotations

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.cluster.harness.vfs_and_directory import Silent
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, with_two_mounts, write


class OlderKernel(Silent):
    """It cannot be told to drop its names when a mount comes back, and looks up none that it has before a rename."""

    can_expire = False


def test_a_name_that_others_have_changed_while_the_mount_was_away() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        one.attach(OlderKernel())
        await write(one, b"log", b"old")
        await namenode.cut(0)
        await other.rename(PROGRAM, ROOT, b"log", ROOT, b"log.1", 0)
        new = await write(other, b"log", b"new")
        namenode.doors[0].is_open = True
        await one.lookup(PROGRAM, ROOT, b"log.1")  # it is back
        await one.rename(PROGRAM, ROOT, b"log", ROOT, b"kept", 0)
        await one.lookup(PROGRAM, ROOT, b"log.1")  # all is known of the wrong one
        found = one.find_name(PROGRAM, ROOT, b"kept") or await one.lookup(PROGRAM, ROOT, b"kept")
        assert found.ino == new

    with_two_mounts(run)
