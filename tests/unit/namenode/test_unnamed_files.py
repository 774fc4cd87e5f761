"""Files that are created without a name (O_TMPFILE): when they can be linked, and when they are freed."""

from __future__ import annotations

import asyncio
import os
import random

import pytest

from dfslib.errors import NotFound
from dfslib.model import ROOT, FileType
from dfslib.tree import keys, records
from dfslib.tree.create import NewInode, create_unnamed, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.link import link
from dfslib.tree.unlink import free_orphans, unlink
from dfslib.tree.uploads import begin_upload
from dfslib.vfs.filesystem import Caller
from tests.interleaving import memory_engine
from tests.unit.vfs.in_process import InProcess

FILE = NewInode(type=FileType.FILE, mode=0o600)


@pytest.fixture
def change():
    """Run a function in a transaction on a new tree, and check the tree's invariants afterwards."""
    engine = memory_engine()

    def run(function):
        result = asyncio.run(engine.transact(function))
        assert engine.read(lambda txn: list(check(txn))) == []
        return result

    run(lambda txn: make_root(txn, 1))
    return run


def test_only_a_closed_file_that_was_not_linked_is_freed(change):
    linked, still_open, closed = (change(lambda txn: create_unnamed(txn, ROOT, FILE, 2)).ino for _ in range(3))
    attr = change(lambda txn: link(txn, linked, ROOT, b"f", 3))
    assert (attr.nlink, attr.btime_ns, attr.ctime_ns) == (1, 2, 3)
    assert change(lambda txn: free_orphans(txn, 10, {still_open})) == 1
    assert change(lambda txn: [attr.ino for attr in records.scan_attrs(txn)]) == [ROOT, linked, still_open]
    with pytest.raises(NotFound):
        change(lambda txn: link(txn, closed, ROOT, b"g", 4))


def test_no_other_orphan_can_be_linked(change):
    removed = change(lambda txn: link(txn, create_unnamed(txn, ROOT, FILE, 2).ino, ROOT, b"f", 3)).ino
    change(lambda txn: unlink(txn, ROOT, b"f", 4))
    upload = change(lambda txn: begin_upload(txn, b"digest", 0, 5)).ino
    for ino in (removed, upload):
        with pytest.raises(NotFound):
            change(lambda txn, ino=ino: link(txn, ino, ROOT, b"g", 6))


def test_a_new_file_counts_as_open_from_its_commit_on():
    async def run():
        namenode, counted = InProcess(random.Random(0)), {}

        def committed(transactions):
            for key in (key for _, writes in transactions for key in writes if key.startswith(keys.ORPHANS)):
                counted[keys.state_id(key)] = keys.state_id(key) in namenode.sessions

        try:
            await namenode.start(1)
            namenode.engine.watch(committed)
            attr, _ = await namenode.mounts[0].create_unnamed(Caller(0, 0, 7), ROOT, 0o600, os.O_RDWR)
            assert counted == {attr.ino: True}
            assert attr.ino in namenode.sessions
            assert attr.ino + 1 not in namenode.sessions
        finally:
            await namenode.close()

    asyncio.run(run())
