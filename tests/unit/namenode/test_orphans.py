"""Files without a name: kept with all they have while they are open, freed with all of it after that."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import BLOCK_SIZE, ROOT, BlockId, BlockRef, Extent, FileType, InodeId, NodeId
from dfslib.namenode.operations.queries import OpenFile, ReadLayout
from dfslib.namenode.operations.steps import Steps
from dfslib.tree import content, extents, keys, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.link import link
from dfslib.tree.lookup import TreePath
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.unlink import closed_orphans, detach, free_orphans, reap, unlink
from dfslib.tree.xattr import set_xattr
from tests.interleaving import memory_engine

T = TypeVar("T")
BLOCK = BlockId(7)
FILE = NewInode(type=FileType.FILE, mode=0o644)


class Tree:
    """A root with the file `f` of 100 bytes, and its inode; what is run leaves a sound store."""

    def __init__(self) -> None:
        self.engine = memory_engine()
        self.run(lambda txn: make_root(txn, 1))
        self.ino = self.run(self._furnish)

    def _furnish(self, txn: Txn) -> InodeId:
        ino = create(txn, ROOT, b"f", FILE, 1).ino
        extents.add_block(txn, BlockRef(BLOCK, 100, 0, (NodeId("n"),)))
        content.replace_content(txn, ino, 100, [Extent(0, 100, BLOCK)], 2)
        set_xattr(txn, ino, b"user.x", b"1", 3)
        return ino

    def run(self, fn: Callable[[Txn], T]) -> T:
        result = asyncio.run(self.engine.transact(fn))
        assert self.engine.read(lambda txn: list(check(txn))) == []
        return result

    def free(self, *is_open: InodeId) -> int:
        return self.run(lambda txn: free_orphans(txn, 100, is_open))


def remove_all(txn: Txn) -> None:
    unlink(txn, ROOT, b"f", 9)


def create_and_unlink(txn: Txn, name: bytes) -> None:
    create(txn, ROOT, name, FILE, 1)
    unlink(txn, ROOT, name, 2)


def replace_by_another(txn: Txn) -> None:
    create(txn, ROOT, b"other", FILE, 8)
    rename(txn, Name(ROOT, b"other"), Name(ROOT, b"f"), 9)


def remove_the_tree(txn: Txn) -> None:
    below = create(txn, ROOT, b"d", NewInode(type=FileType.DIRECTORY, mode=0o755), 8).ino
    rename(txn, Name(ROOT, b"f"), Name(below, b"f"), 8)
    detach(txn, ROOT, b"d", 9)
    while reap(txn, 1, 9):
        pass


@pytest.mark.parametrize("remove", [remove_all, replace_by_another, remove_the_tree])
def test_an_open_file_is_kept_until_it_is_closed(remove: Callable[[Txn], None]) -> None:
    tree = Tree()
    tree.run(remove)
    assert tree.free(tree.ino) == 0
    attr = tree.engine.read(lambda txn: records.get_attr(txn, tree.ino))
    assert (attr.nlink, attr.size) == (0, 100)
    # It is written and read on as before.
    grown = tree.run(lambda txn: content.write_content(txn, tree.ino, None, [Extent(0, 50, BLOCK)], 10))
    assert grown.size == 150
    assert tree.free() == 1
    with pytest.raises(NotFound):
        tree.engine.read(lambda txn: records.get_attr(txn, tree.ino))
    assert tree.engine.read(lambda txn: txn.get(keys.garbage(BLOCK))) is not None


def test_one_name_of_two_makes_no_orphan() -> None:
    tree = Tree()
    tree.run(lambda txn: link(txn, tree.ino, ROOT, b"second", 4))
    tree.run(remove_all)
    assert tree.free() == 0
    assert tree.engine.read(lambda txn: records.get_attr(txn, tree.ino)).nlink == 1


def test_an_orphan_gets_no_new_name() -> None:
    tree = Tree()
    tree.run(remove_all)
    with pytest.raises(NotFound):
        tree.run(lambda txn: link(txn, tree.ino, ROOT, b"again", 4))


def test_orphans_are_freed_in_batches() -> None:
    tree = Tree()
    for number in range(5):
        tree.run(partial(create_and_unlink, name=b"%d" % number))
    assert [tree.run(lambda txn: free_orphans(txn, 2, ())) for _ in range(4)] == [2, 2, 1, 0]


def test_orphans_among_live_files_are_freed_together_up_to_the_limit_of_extents() -> None:
    tree = Tree()
    pieces = [Extent(2 * number, 1, BLOCK) for number in range(300)]

    def fill(txn: Txn) -> None:
        for number in range(40):
            ino = create(txn, ROOT, b"%d" % number, FILE, 1).ino
            content.replace_content(txn, ino, 600, pieces, 2)
            set_xattr(txn, ino, b"user.x", b"1", 3)
            if number in (0, 1, 20, 22, 39):
                unlink(txn, ROOT, b"%d" % number, 4)

    tree.run(fill)
    assert [tree.free() for _ in range(3)] == [4, 2, 0]
    assert tree.engine.read(records.get_totals) == records.Totals(36, 1, 100 + 35 * 300)
    assert tree.engine.read(lambda txn: len(list(txn.scan(keys.XATTRS, b"y")))) == 36


def with_large_orphan(apart_bytes: int) -> Tree:
    """Its file had 2,500 blocks of a byte, so far apart."""
    tree = Tree()
    pieces = [Extent(number * apart_bytes, 1, BlockId(BLOCK + number)) for number in range(2500)]

    def fill(txn: Txn) -> None:
        for piece in pieces:
            extents.add_block(txn, BlockRef(piece.block, 1, 0, (NodeId("n"),)))
        content.replace_content(txn, tree.ino, pieces[-1].end, pieces, 4)
        remove_all(txn)

    tree.run(fill)
    return tree


@pytest.mark.parametrize("apart_bytes", [1, BLOCK_SIZE // 300, BLOCK_SIZE])
def test_a_large_file_is_freed_in_batches(apart_bytes: int) -> None:
    tree, garbage = with_large_orphan(apart_bytes), []
    while tree.free():
        garbage.append(tree.engine.read(lambda txn: len(list(records.scan_state(txn, keys.GARBAGE)))))
    assert garbage == [1000, 2000, 2500]
    assert tree.engine.read(lambda txn: records.find_attr(txn, tree.ino)) is None


def test_nobody_reads_zeros_from_a_file_that_is_freed_in_part() -> None:
    tree = with_large_orphan(1)
    seen = ResolvedFile(TreePath([b"f"]), tree.engine.read(lambda txn: records.get_attr(txn, tree.ino)).version)
    other = tree.run(lambda txn: create(txn, ROOT, b"other", FILE, 1)).ino
    tree.free()
    for query in (OpenFile(tree.ino, kept=True, size_max=0, limit=1), ReadLayout(tree.ino, 0, 1, 1)):
        with pytest.raises(NotFound):
            tree.engine.read(query.read)
    with pytest.raises(NotFound):
        tree.run(lambda txn: content.copy_range(txn, content.Range(tree.ino, 0, 1), other, 0, 10))
    for sighting, error in ((None, NotFound), (seen, Stale)):
        with pytest.raises(error):
            asyncio.run(Steps(tree.engine).read_layout(tree.ino, range(1), lambda txn, found: found, 1, sighting))


def test_a_file_is_not_freed_before_its_removal_can_be_seen() -> None:
    tree = Tree()
    seen = tree.engine.read(lambda txn: closed_orphans(txn, 100, ()))
    tree.run(remove_all)
    assert tree.run(lambda txn: free_orphans(txn, 100, (), seen)) == 0


def test_nothing_is_moved_into_a_tree_that_is_removed() -> None:
    tree = Tree()

    def furnish(txn: Txn) -> Name:
        top = create(txn, ROOT, b"top", NewInode(type=FileType.DIRECTORY, mode=0o755), 1).ino
        below = create(txn, top, b"below", NewInode(type=FileType.DIRECTORY, mode=0o755), 1).ino
        create(txn, below, b"g", FILE, 1)
        detach(txn, ROOT, b"top", 2)
        return Name(below, b"g")

    kept, removed = Name(ROOT, b"f"), tree.run(furnish)
    with pytest.raises(NotFound):
        tree.run(lambda txn: rename(txn, kept, removed, 3))
    with pytest.raises(NotFound):
        tree.run(lambda txn: exchange(txn, removed, kept, 3))
    tree.run(lambda txn: rename(txn, removed, Name(ROOT, b"saved"), 3))
