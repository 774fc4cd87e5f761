"""An evicted mount returns with unflushed changes: it discards none of them, and destroys nothing that others made."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from dfslib.errors import DfsError, InputOutput
from dfslib.model import ROOT, AclChange
from dfslib.tree import records
from dfslib.tree.unlink import detach, free_orphans
from dfslib.vfs.filesystem import AttrUpdate, Caller
from dfslib.vfs.writeback import exclusive_leases, operation_queue
from tests.acls import acl_value
from tests.cluster.harness.vfs_and_directory import OWNER
from tests.deadline import DEADLINE_S
from tests.unit.vfs.test_read_leases import PROGRAM, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory

KEPT = "/lost+found/m0/own"


class Shell:
    """Commands on one mount, with paths relative to /own."""

    def __init__(self, vfs, top):
        self.vfs, self.top = vfs, top

    async def named(self, path):
        *directories, name = path.encode().split(b"/")
        parent = self.top
        for one in directories:
            parent = (await self.vfs.lookup(PROGRAM, parent, one)).ino
        return parent, name

    async def ino(self, path):
        return (await self.vfs.lookup(PROGRAM, *await self.named(path))).ino

    async def new(self, path, text):
        await make(self.vfs, *await self.named(path), text.encode())

    async def write(self, path, text):
        opened = await self.vfs.open(PROGRAM, await self.ino(path), os.O_WRONLY)
        await self.vfs.write(PROGRAM, opened.handle, 0, text.encode(), append=False)
        await self.vfs.flush(opened.handle, OWNER)
        await self.vfs.release(opened.handle)

    async def mkdir(self, path):
        await self.vfs.mkdir(PROGRAM, *await self.named(path), 0o755)

    async def mv(self, old, new):
        await self.vfs.rename(PROGRAM, *await self.named(old), *await self.named(new), 0)

    async def ln(self, old, new):
        await self.vfs.link(PROGRAM, await self.ino(old), *await self.named(new))

    async def rm(self, path):
        await self.vfs.unlink(PROGRAM, *await self.named(path))

    async def rmdir(self, path):
        await self.vfs.rmdir(PROGRAM, *await self.named(path))

    async def run(self, script):
        for line in filter(None, script.split(";")):
            command, *arguments = line.split()
            await getattr(self, command)(*arguments)


def tree(namenode, directory=ROOT, path=""):
    """The files with their contents, and the empty directories with None."""
    entries = namenode.engine.read(lambda txn: list(records.scan_entries(txn, directory)))
    found = {} if entries else {path: None}
    for entry in entries:
        below, ino = f"{path}/{entry.name.decode()}", entry.attr.ino
        found |= tree(namenode, ino, below) if entry.attr.is_dir else {below: namenode.content(ino).decode()}
    return found


async def empty_own_directory(vfs):
    top = await own_directory(vfs, b"own")
    opened = await vfs.opendir(PROGRAM, top)
    for entry in await vfs.readdir(PROGRAM, opened.handle, 2):
        await vfs.unlink(PROGRAM, top, entry.name)
    vfs.releasedir(opened.handle)
    return top


@pytest.fixture
def evicted(monkeypatch):
    """Runs `flushed` and `unflushed` on a mount, evicts it, and calls `then` with its shell and another mount's."""
    monkeypatch.setattr(exclusive_leases, "_IDLE_S", DEADLINE_S)

    def start(flushed: str, unflushed: str, then: Callable[..., Awaitable[None]]) -> None:
        async def run(namenode, one, other):
            top = await empty_own_directory(one)
            mine = Shell(one, top)
            await mine.run(flushed)
            await one._writeback.until_flushed()
            monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
            await mine.run(unflushed)
            assert len(one._writeback._steps) >= len(unflushed.split(";")), "the changes were flushed"
            await namenode.evict(0)
            await then(namenode, mine, Shell(other, top))

        with_mounts(2, run, completes=True)

    return start


async def come_back(namenode):
    await namenode.mounts[1]._writeback.until_flushed()
    await namenode.engine.transact(lambda txn: free_orphans(txn, 100, ()))
    namenode.doors[0].is_open = True
    await namenode.mounts[0]._writeback.until_flushed()


CASES = {
    "no conflict": ("new a 1", "mv a b; new c 2", "new d 3", {"b": "1", "c": "2", "d": "3"}, {}),
    "mkdir merges": (
        "", "mkdir d; new d/a 1; mkdir d/e; new d/e/b 2", "mkdir d; mkdir d/e; new d/e/c 3",
        {"d/a": "1", "d/e/b": "2", "d/e/c": "3"}, {},
    ),
    "entries collide in a merge": (
        "", "mkdir d; new d/a mine; new d/b 2", "mkdir d; new d/a theirs", {"d/a": "theirs", "d/b": "2"},
        {"d/a": "mine"},
    ),
    "a file has the directory's name": ("", "mkdir d; new d/a 1", "new d theirs", {"d": "theirs"}, {"d/a": "1"}),
    "same new name": ("new z 0", "new a mine; rm z", "new a theirs", {"a": "theirs"}, {"a": "mine"}),
    "same temporary name": ("", "new tmp mine; mv tmp a", "new tmp theirs", {"tmp": "theirs", "a": "mine"}, {}),
    "a displaced file is removed again": ("", "new lock mine; rm lock", "new lock theirs", {"lock": "theirs"}, {}),
    "a displaced file is replaced": (
        "", "new a 1; new tmp 2; mv tmp a", "new a theirs", {"a": "theirs"}, {"a": "2"},
    ),
    "the replaced file was written": (
        "new a old", "new tmp mine; mv tmp a", "write a theirs", {"a": "theirs"}, {"a": "mine"},
    ),
    "the replaced file was removed": ("new a old", "new tmp mine; mv tmp a", "rm a", {"a": "mine"}, {}),
    "a link's name is taken": ("new a only", "ln a b; rm a", "new b theirs", {"b": "theirs"}, {"b": "only"}),
    "the directory was removed": ("mkdir d; new z 0", "new d/a 1", "rmdir d", {"z": "0"}, {"d/a": "1"}),
    "both write": ("new a old", "write a mine", "write a theirs", {"a": "theirs"}, {"a": "mine"}),
    "the written file was removed": ("new a old; new z 0", "write a mine", "rm a", {"z": "0"}, {"a": "mine"}),
    "a file without the mount's bytes replaces nothing": (
        "new a old; new tmp x", "write tmp mine; mv tmp a", "write tmp theirs", {"a": "old", "tmp": "theirs"},
        {"a": "mine"},
    ),
    "a removal spares a new file": ("new a old", "rm a; new b 1", "rm a; new a theirs", {"a": "theirs", "b": "1"}, {}),
    "a removal spares new bytes": ("new a old", "rm a", "write a theirs", {"a": "theirs"}, {}),
    "both remove": ("new a old; new b 1", "rm a", "rm a", {"b": "1"}, {}),
    "an unrelated rename is applied": (
        "new a 1; new b 2; new c 3", "mv a x; mv b c", "rm a", {"c": "2"}, {},
    ),
}  # fmt: skip
SKIPPED = ("a removal spares a new file", "a removal spares new bytes", "an unrelated rename is applied")


@pytest.mark.parametrize("case", CASES)
def test_replay(evicted, case):
    flushed, unflushed, theirs, in_place, stored = CASES[case]

    async def then(namenode, mine, other):
        await other.run(theirs)
        await come_back(namenode)
        expected = {f"/own/{path}": text for path, text in in_place.items()}
        expected |= {f"{KEPT}/{path}": text for path, text in stored.items()}
        assert tree(namenode) == expected
        assert bool(mine.vfs._writeback.lost) == (bool(stored) or case in SKIPPED)

    evicted(flushed, unflushed, then)


def test_nothing_goes_into_a_tree_that_is_about_to_be_reaped(evicted):
    async def then(namenode, mine, _):
        await namenode.engine.transact(lambda txn: detach(txn, mine.top, b"d", 1))
        await come_back(namenode)
        assert tree(namenode) == {"/own": None, f"{KEPT}/d/b": "2"}

    evicted("mkdir d; new d/a 1", "new d/b 2", then)


def test_a_stored_file_keeps_its_owner_and_the_log_has_both_paths(monkeypatch, caplog):
    async def run(namenode, one, other):
        top = await empty_own_directory(one)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await one.mknod(Caller(1234, 99, 1), top, b"a", 0o640, 0)
        await namenode.evict(0)
        await make(other, top, b"a", b"theirs")
        await come_back(namenode)
        attr = await other.getattr(PROGRAM, await Shell(other, ROOT).ino(f"{KEPT[1:]}/a"), None)
        assert (attr.uid, attr.gid, attr.mode) == (1234, 99, 0o640)
        assert f"path=/own/a stored={KEPT}/a " in caplog.text
        with pytest.raises(DfsError):
            await one._writeback.until_flushed(attr.ino)

    with_mounts(2, run, completes=True)


PRIVATE = acl_value("u::rwx,u:7:rwx,g::---,m::rwx,o::---")


@pytest.mark.parametrize("has_default_acl", ["/own", "/"])
def test_what_passes_through_lost_found_inherits_from_its_own_directory(monkeypatch, has_default_acl):
    async def run(namenode, one, other):
        top, user = await empty_own_directory(one), Caller(5, 5, 1)
        await one.setattr(PROGRAM, top, AttrUpdate(mode=0o2777, gid=99), None)
        await one.setattr(
            PROGRAM, ROOT if has_default_acl == "/" else top, AttrUpdate(acl=AclChange(True, PRIVATE)), None
        )
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        directory = await one.mkdir(user, top, b"d", 0o777, umask=0o022)
        made = [
            await one.mkdir(user, directory.ino, b"e", 0o777, umask=0o022),
            await one.mknod(user, directory.ino, b"f", 0o666, 0, umask=0o022),
            await one.mknod(user, top, b"tmp", 0o666, 0, umask=0o022),
            await one.symlink(user, top, b"link", b"target"),
        ]
        await Shell(one, top).run("mv tmp a; mv link b")
        await namenode.evict(0)
        await Shell(other, top).run("mkdir d; new tmp theirs; new link theirs")
        await come_back(namenode)
        assert not one._writeback.lost
        for seen in made:
            attr = namenode.engine.read(partial(records.get_attr, ino=seen.ino))
            assert (attr.mode, attr.gid, attr.acl, attr.default_acl) == (seen.mode, 99, seen.acl, seen.default_acl)

    monkeypatch.setattr(exclusive_leases, "_IDLE_S", DEADLINE_S)
    with_mounts(2, run, completes=True)


def test_the_copy_of_a_written_file_keeps_its_acl(monkeypatch):
    """With only the mode, the owning group would get the rights of the mask."""

    async def run(namenode, one, other):
        mine = Shell(one, await empty_own_directory(one))
        await mine.run("new a old")
        seen = await one.setattr(PROGRAM, await mine.ino("a"), AttrUpdate(acl=AclChange(False, PRIVATE)), None)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await mine.run("write a mine")
        await namenode.evict(0)
        await Shell(other, mine.top).run("write a theirs")
        await come_back(namenode)
        attr = await other.getattr(PROGRAM, await Shell(other, ROOT).ino(f"{KEPT[1:]}/a"), None)
        assert (attr.mode, attr.acl) == (seen.mode, seen.acl)

    monkeypatch.setattr(exclusive_leases, "_IDLE_S", DEADLINE_S)
    with_mounts(2, run, completes=True)


def test_a_removal_that_waited_for_the_replay_spares_the_other_mounts_file(evicted):
    async def then(namenode, mine, other):
        await other.run("new lock theirs")
        removing = asyncio.create_task(mine.vfs.unlink(PROGRAM, mine.top, b"lock"))
        await come_back(namenode)
        with pytest.raises(InputOutput):
            await removing
        assert tree(namenode)["/own/lock"] == "theirs"

    evicted("", "new lock mine", then)
