"""`rm -r` of a tree that others have made: the mount completes nearly all of it, and keeps nothing of it."""

from __future__ import annotations

import pytest

from dfslib.errors import NotFound
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions import lease_table
from dfslib.namenode.sessions import writeback as session_writeback
from dfslib.vfs.writeback import operation_queue
from tests.deadline import DEADLINE_S
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, counted, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory


async def fill(vfs: VFS, directories: int, files: int) -> None:
    """Below /top."""
    top = (await vfs.mkdir(PROGRAM, ROOT, b"top", 0o755)).ino
    for number in range(directories):
        directory = (await vfs.mkdir(PROGRAM, top, b"%d" % number, 0o755)).ino
        await vfs.symlink(PROGRAM, directory, b"link", b"0")
        for name in range(files):
            await make(vfs, directory, b"%d" % name, b"x")
    await vfs._writeback.release_directories(vfs._writeback._keys.directories)


async def entries(vfs: VFS, directory: InodeId) -> dict[bytes, tuple[InodeId, int]]:
    """Numbers, and links."""
    opened, cookie = await vfs.opendir(PROGRAM, directory), 2
    found: dict[bytes, tuple[InodeId, int]] = {}
    while some := await vfs.readdir(PROGRAM, opened.handle, cookie):
        found |= {entry.name: (entry.attr.ino, entry.attr.nlink) for entry in some}
        cookie += len(some)
    vfs.releasedir(opened.handle)
    return found


async def remove_tree(vfs: VFS, parent: InodeId, name: bytes) -> None:
    directory = (vfs.find_name(PROGRAM, parent, name) or await vfs.lookup(PROGRAM, parent, name)).ino
    for below, (_, links) in (await entries(vfs, directory)).items():
        await (remove_tree(vfs, directory, below) if links > 1 else vfs.unlink(PROGRAM, directory, below))
    await vfs.rmdir(PROGRAM, parent, name)


@pytest.mark.parametrize(("directories", "files", "names_max"), [(30, 3, 1024), (1, 100, 3)])
def test_the_namenode_is_asked_for_few_of_the_names(
    directories: int, files: int, names_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nor for those of a directory that is too large to be given with its names: they were just listed."""
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        await fill(other, directories, files)
        monkeypatch.setattr(session_writeback, "_NAMES_MAX", names_max)
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        asked = counted(one)
        await remove_tree(one, ROOT, b"top")
        assert sum(asked[kind] for kind in ("Lookup", "Unlink", "Rmdir", "Follow")) < 25, asked
        assert one._writeback._keys.size < 5
        with pytest.raises(NotFound):
            await other.lookup(PROGRAM, ROOT, b"top")

    with_mounts(2, run, completes=True)


def test_a_listing_shows_what_was_done_and_is_not_told(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await one.mkdir(PROGRAM, directory, b"below", 0o755)
        assert one._writeback._steps
        assert await entries(one, ROOT) == {b"d": (directory, 3)}

    with_mounts(1, run, completes=True)


def test_a_listing_shows_that_a_file_has_lost_its_other_name_to_a_rename(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)

    async def run(namenode: InProcess, one: VFS) -> None:
        shared = (await one.mkdir(PROGRAM, ROOT, b"shared", 0o755)).ino
        directory = await own_directory(one)
        ino = await make(one, directory, b"old", b"")
        await one.link(PROGRAM, ino, shared, b"link")
        await one._writeback.release_directories([shared, directory])
        while not one._writeback._keys.has_names(directory):  # again, with all that is in it
            await make(one, directory, b"new", b"")
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await one._writeback.until_flushed()
        await one.rename(PROGRAM, directory, b"new", directory, b"old", 0)
        assert one._writeback._steps
        assert await entries(one, shared) == {b"link": (ino, 1)}

    with_mounts(1, run, completes=True)
