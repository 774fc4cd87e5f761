"""Users for whom owners and modes hold: the kernel's own file system says what each may do, and what comes of it."""

from __future__ import annotations

import asyncio
import itertools
import os
import stat
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Final

import pytest

from dfslib.errors import DfsError
from dfslib.model import ROOT, FileType, InodeId, User
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.operations.by_path.changes import Copy, Delete, Move, Put
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import THE_CLUSTER, Principal
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.service import Service
from dfslib.runtime.system import EXECUTOR
from dfslib.security.keys import root_of
from dfslib.security.modes import LIST, READ, require
from dfslib.tree import records
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import NewInode, make_root
from dfslib.tree.operations.attributes import SetAttributes, SetXattr, Touch
from dfslib.tree.operations.names import Create, RemovalKind
from dfslib.tree.operations.operation import Operation
from dfslib.tree.operations.places import ByPath, entry_itself, file_or_new, followed, name_itself
from dfslib.tree.operations.targets import parse_target
from dfslib.tree.transactions.engine import ReadTxn
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance

STEPS: Final = 4000
LONGEST: Final = 20 * STEPS
"""Where some changes were never done, or never refused."""
CHANGES: Final = ("put", "mkdir", "chmod", "remove", "rename", "copy", "touch", "utime", "setxattr", "chown")
USERS: Final = (User(1001, 2001, (3001,)), User(1002, 2002, (3001, 2001)))
NAMES: Final = ("a", "b", "c")
MODES: Final = (0o755, 0o775, 0o777, 0o700, 0o750, 0o050, 0o007, 0o1777, 0o2775, 0o311, 0o644, 0o600)
NS: Final = 10**9
Tree = dict[str, tuple[int, int, int]]
"""Modes and owners, by path."""

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root acts as others")


@contextmanager
def acting_as(user: User) -> Iterator[None]:
    """This process, for the kernel."""
    os.setgroups(user.groups)
    os.setegid(user.gid)
    os.seteuid(user.uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups([0])


class Local:
    """The same operations on a directory of this machine. Raises OSError."""

    def __init__(self, folder: Path) -> None:
        self.root = os.open(folder, os.O_PATH | os.O_DIRECTORY)

    def put(self, path: str) -> None:
        flags = os.O_WRONLY | (os.O_TRUNC if self.has(path) else os.O_CREAT | os.O_EXCL)
        os.close(os.open(path, flags, 0o644, dir_fd=self.root))

    def has(self, path: str) -> bool:
        with suppress(OSError):
            os.stat(path, dir_fd=self.root)
            return True
        return False

    def read(self, path: str) -> None:
        """A file's bytes, or a directory's names."""
        descriptor = os.open(path, os.O_RDONLY, dir_fd=self.root)
        try:
            if stat.S_ISDIR(os.fstat(descriptor).st_mode):
                list(os.scandir(descriptor))
                os.stat(".", dir_fd=descriptor)  # lists have attributes
        finally:
            os.close(descriptor)

    def copy(self, path: str, to: str) -> None:
        source = os.open(path, os.O_RDONLY, dir_fd=self.root)
        try:
            status = os.fstat(source)
            if stat.S_ISDIR(status.st_mode) or os.path.normpath(path) == os.path.normpath(to):
                raise IsADirectoryError
            is_new = not self.has(to)
            flags = os.O_WRONLY | (os.O_CREAT | os.O_EXCL if is_new else os.O_TRUNC)
            os.close(os.open(to, flags, stat.S_IMODE(status.st_mode), dir_fd=self.root))
            if is_new and os.geteuid() == 0:
                os.chown(to, status.st_uid, status.st_gid, dir_fd=self.root)
        finally:
            os.close(source)

    def mkdir(self, path: str) -> None:
        os.mkdir(path, 0o755, dir_fd=self.root)

    def remove(self, path: str) -> None:
        is_directory = stat.S_ISDIR(os.lstat(path, dir_fd=self.root).st_mode)
        (os.rmdir if is_directory else os.unlink)(path, dir_fd=self.root)

    def rename(self, path: str, to: str) -> None:
        os.rename(path, to, src_dir_fd=self.root, dst_dir_fd=self.root)

    def chmod(self, path: str, mode: int) -> None:
        os.chmod(path, mode, dir_fd=self.root)

    def chown(self, path: str, uid: int, gid: int) -> None:
        os.chown(path, uid, gid, dir_fd=self.root)

    def utime(self, path: str) -> None:
        os.utime(path, (5, 5), dir_fd=self.root)

    def touch(self, path: str) -> None:
        if self.has(path):
            os.utime(path, dir_fd=self.root)
        else:
            self.put(path)

    def setxattr(self, path: str) -> None:
        os.setxattr(f"/proc/self/fd/{self.root}/{path}", "user.a", b"1")

    def tree(self) -> Tree:
        found: Tree = {}

        def look(path: str) -> None:
            status = os.lstat(path, dir_fd=self.root)
            found[os.path.normpath(path)] = _comparable(status.st_mode), status.st_uid, status.st_gid
            if stat.S_ISDIR(status.st_mode):
                descriptor = os.open(path, os.O_RDONLY, dir_fd=self.root)
                names = [entry.name for entry in os.scandir(descriptor)]
                os.close(descriptor)
                for name in names:
                    look(f"{path}/{name}")

        look(".")
        return found


def _comparable(mode: int) -> int:
    """A chown(2) that changes nothing takes a file's setgid away, and is none here."""
    return mode & ~stat.S_ISGID if stat.S_ISREG(mode) else mode


def tree_of(txn: ReadTxn, directory: InodeId = ROOT, path: str = ".") -> Tree:
    attr = records.get_attr(txn, directory)
    kind = stat.S_IFDIR if attr.is_dir else stat.S_IFREG
    found: Tree = {os.path.normpath(path): (_comparable(kind | attr.mode), attr.uid, attr.gid)}
    if attr.is_dir:
        for name, dentry in records.scan_dentries(txn, directory):
            found |= tree_of(txn, dentry.ino, f"{path}/{name.decode()}")
    return found


def somewhere(random: Random) -> str:
    return "/".join(random.choices(NAMES, k=random.choice([1, 1, 2, 2, 3])))


def one_of_all(random: Random, path: str, to: str) -> tuple[str, Operation, list[object]]:
    """A method of `Local`, the operation that does the same, and the method's arguments."""
    one, other = parse_target(path), parse_target(to)
    place, existing = ByPath(one, file_or_new), ByPath(one, followed)
    mode, owner = random.choice(MODES), random.choice(USERS)
    directory = NewInode(type=FileType.DIRECTORY, mode=0o755)
    times = AttrChange(atime_ns=5 * NS, mtime_ns=5 * NS)
    choices: list[tuple[str, Operation, list[object]]] = [
        ("put", Put(place), [path]),
        ("mkdir", Create(ByPath(one, name_itself), directory), [path]),
        ("remove", Delete(ByPath(one, entry_itself), RemovalKind.EITHER), [path]),
        ("rename", Move(ByPath(one, entry_itself), ByPath(other, name_itself)), [path, to]),
        ("copy", Copy(existing, ByPath(other, file_or_new)), [path, to]),
        ("touch", Touch(place), [path]),
        ("utime", SetAttributes(existing, times), [path]),
        ("setxattr", SetXattr(existing, b"user.a", b"1"), [path]),
        ("chmod", SetAttributes(existing, AttrChange(mode=mode)), [path, mode]),
        ("chown", SetAttributes(existing, AttrChange(gid=owner.gid)), [path, -1, owner.gid]),
        ("chown", SetAttributes(existing, AttrChange(uid=owner.uid, gid=owner.gid)), [path, owner.uid, owner.gid]),
    ]
    return random.choice(choices)


@pytest.mark.slow
def test_the_kernel_allows_the_same(tmp_path: Path) -> None:
    async def run() -> None:
        engine, clock = MemoryEngine(EXECUTOR), itertools.count(10 * NS, NS)
        await engine.transact(lambda txn: make_root(txn, 1))
        clients = Clients(engine, root_of(b"root"), lambda: 1, demanded=None)
        service = Service(engine, clock.__next__, lambda: 1, clients)
        local, root = Local(tmp_path), Context(who=THE_CLUSTER)
        tmp_path.chmod(0o755)

        async def both(name: str, operation: Operation, user: User | None, *arguments: object) -> str:
            """`done`, or why not."""
            here = there = "done"
            context = root if user is None else Context(who=Principal(user=user, is_trusted=True))
            try:
                if user is None:
                    getattr(local, name)(*arguments)
                else:
                    with acting_as(user):
                        getattr(local, name)(*arguments)
            except OSError as error:
                here = "refused" if isinstance(error, PermissionError) else "failed"
            try:
                await service.run(operation, context)
            except DfsError as error:
                there = "refused" if error.http_status == 403 else "failed"
            assert (here == "done") == (there == "done"), (name, user, arguments, here, there, local.tree())
            assert engine.read(tree_of) == local.tree(), (name, user, arguments)
            return there

        async def look(path: str, user: User) -> None:
            here = there = True
            try:
                with acting_as(user):
                    local.read(path)
            except OSError:
                here = False
            try:
                context = Context(who=Principal(user=user, is_trusted=True))
                attr = service.look(GetAttr(ByPath(parse_target(path), followed)), context)
                require(user, attr, LIST if attr.is_dir else READ)
            except DfsError:
                there = False
            assert here == there, (path, user, local.tree())

        await both(
            "chmod", SetAttributes(ByPath(parse_target("/"), followed), AttrChange(mode=0o777)), None, ".", 0o777
        )
        for step in range(LONGEST):
            if step >= STEPS and all(seen[name, outcome] for name in CHANGES for outcome in ("done", "refused")):
                break
            path, to, user = somewhere(random), somewhere(random), random.choice(USERS)
            if random.random() < 0.2:
                await look(path, user)
                continue
            name, operation, arguments = one_of_all(random, path, to)
            if name == "chmod" and local.tree().get(os.path.normpath(path), (0,))[0] & 0o7777 == arguments[-1]:
                continue  # what a chmod(2) takes away that changes nothing cannot be told from other changes here
            is_root = step < 100 or (name in ("chmod", "chown") and random.random() < 0.5)
            seen[name, await both(name, operation, None if is_root else user, *arguments)] += 1

    random, seen = chance(), Counter[tuple[str, str]]()
    mask = os.umask(0)
    try:
        asyncio.run(run())
    finally:
        os.umask(mask)
    for name in CHANGES:
        assert seen[name, "done"], (name, seen)
        assert seen[name, "refused"], (name, seen)
