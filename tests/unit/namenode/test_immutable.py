"""Immutable files: whatever would change one is refused, and changes nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from dfslib.errors import InvalidArgument, NotPermitted
from dfslib.model import ROOT, BlockId, BlockRef, Extent, FileType, InodeId, NodeId
from dfslib.tree import content, extents, records
from dfslib.tree.attrs import AttrChange, kill_privileges, note_access, set_attrs
from dfslib.tree.create import NewInode, create, make_directories, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.link import link
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.unlink import detach, reap, unlink
from dfslib.tree.xattr import list_xattrs, remove_xattr, set_xattr
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import memory_engine

NAME = b"trusted.dfs.immutable"
FILE = NewInode(type=FileType.FILE, mode=0o4755)


def run(engine: MemoryEngine, change: Callable[[Txn], object]) -> None:
    asyncio.run(engine.transact(change))


class Tree:
    """/d/f is immutable, /d/other and /g are not."""

    def __init__(self) -> None:
        self.engine = memory_engine()
        self.folder = self.file = self.other = ROOT
        run(self.engine, self.make)

    def make(self, txn: Txn) -> None:
        make_root(txn, 1)
        records.begin_cluster(txn, "c", 1)
        self.folder = make_directories(txn, [b"d"], 1)
        self.file = create(txn, self.folder, b"f", FILE, 1).ino
        self.other = create(txn, self.folder, b"other", FILE, 1).ino
        create(txn, ROOT, b"g", FILE, 1)
        extents.add_block(txn, BlockRef(BlockId(1), 100, 0, (NodeId("n"),)))
        content.replace_content(txn, self.file, 100, [Extent(0, 100, BlockId(1))], 2)

    def fix(self, ino: InodeId | None = None) -> None:
        run(self.engine, lambda txn: set_xattr(txn, ino or self.file, NAME, b"", 3))


CHANGES: dict[str, Callable[[Txn, Tree], object]] = {
    "replace": lambda txn, tree: content.replace_content(txn, tree.file, 0, [], 4),
    "write": lambda txn, tree: content.write_content(txn, tree.file, 5, [Extent(0, 9, BlockId(1))], 4),
    "append": lambda txn, tree: content.write_content(txn, tree.file, None, [Extent(0, 9, BlockId(1))], 4),
    "truncate": lambda txn, tree: content.truncate(txn, tree.file, 10, 4),
    "punch": lambda txn, tree: content.punch(txn, tree.file, 10, 20, 4),
    "copy into": lambda txn, tree: content.copy_range(txn, content.Range(tree.file, 0, 9), tree.file, 50, 4),
    "mode": lambda txn, tree: set_attrs(txn, tree.file, AttrChange(mode=0o600), 4),
    "times": lambda txn, tree: set_attrs(txn, tree.file, AttrChange(mtime_ns=5), 4),
    "setuid": lambda txn, tree: kill_privileges(txn, tree.file),
    "attribute": lambda txn, tree: set_xattr(txn, tree.file, b"user.x", b"1", 4),
    "copies": lambda txn, tree: set_xattr(txn, tree.file, b"user.dfs.replication", b"2", 4),
    "link": lambda txn, tree: link(txn, tree.file, ROOT, b"second", 4),
    "unlink": lambda txn, tree: unlink(txn, tree.folder, b"f", 4),
    "rename": lambda txn, tree: rename(txn, Name(tree.folder, b"f"), Name(ROOT, b"new"), 4),
    "rename over": lambda txn, tree: rename(txn, Name(ROOT, b"g"), Name(tree.folder, b"f"), 4),
    "exchange": lambda txn, tree: exchange(txn, Name(ROOT, b"g"), Name(tree.folder, b"f"), 4),
    "remove the tree": lambda txn, tree: detach(txn, ROOT, b"d", 4),
}


@pytest.mark.parametrize("what", CHANGES)
def test_what_changes_it_is_refused_until_it_is_none(what: str) -> None:
    tree = Tree()
    tree.fix()
    before = tree.engine.read(lambda txn: dict(txn.scan(b"", b"\xff")))
    with pytest.raises(NotPermitted):
        run(tree.engine, lambda txn: CHANGES[what](txn, tree))
    assert tree.engine.read(lambda txn: dict(txn.scan(b"", b"\xff"))) == before
    run(tree.engine, lambda txn: remove_xattr(txn, tree.file, NAME, 5))
    run(tree.engine, lambda txn: CHANGES[what](txn, tree))
    assert tree.engine.read(lambda txn: list(check(txn))) == []


def test_what_leaves_it_as_it_is_is_done() -> None:
    tree = Tree()
    tree.fix()
    run(tree.engine, lambda txn: note_access(txn, tree.file, 9))
    run(tree.engine, lambda txn: rename(txn, Name(ROOT, b"d"), Name(ROOT, b"e"), 4))
    run(tree.engine, lambda txn: content.share_content(txn, tree.file, tree.other, 4))
    run(tree.engine, lambda txn: unlink(txn, tree.folder, b"other", 4))
    assert tree.engine.read(lambda txn: list_xattrs(txn, tree.file)) == {NAME: b""}
    assert tree.engine.read(lambda txn: list(check(txn))) == []


def test_one_without_a_name_goes_with_its_tree() -> None:
    tree = Tree()
    run(tree.engine, lambda txn: detach(txn, ROOT, b"d", 4))
    tree.fix()  # through a mount that has it open
    run(tree.engine, lambda txn: reap(txn, 100, 5))
    assert tree.engine.read(lambda txn: list(check(txn))) == []


def test_it_takes_a_file() -> None:
    tree = Tree()
    with pytest.raises(InvalidArgument, match="only files"):
        tree.fix(tree.folder)
