"""Which file a share link gives after its name has changed hands."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.model import ROOT
from dfslib.tree import keys, records, shared_names
from dfslib.tree.create import DEFAULT_FILE, create, make_root
from dfslib.tree.link import link
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.shared_names import SAVE_NS
from dfslib.tree.shares import ShareRecord, delete_share, is_in_place, put_share
from dfslib.tree.unlink import unlink
from dfslib.wire.shares import ShareKind
from tests.interleaving import memory_engine

FILE, OTHER, BACKUP = Name(ROOT, b"file"), Name(ROOT, b"other"), Name(ROOT, b"backup")


@pytest.fixture
def change():
    """Run a function in a transaction on a tree with two files."""
    engine = memory_engine()

    def run(function, *arguments):
        return asyncio.run(engine.transact(lambda txn: function(txn, *arguments)))

    run(make_root, 1)
    for name in (FILE, OTHER):
        run(create, *name, DEFAULT_FILE, 1)
    return run


def share(txn, share_id):
    series = shared_names.add_link(txn, *FILE, records.get_dentry(txn, *FILE).ino, share_id)
    made = ShareRecord(share_id, b"", ShareKind.FILE, (FILE.name,), ROOT, "", b"", 0, 0, series=series)
    put_share(txn, made)
    return made


@pytest.mark.parametrize(
    ("after_ns", "follows"), [(SAVE_NS, True), (SAVE_NS + 1, False), (-SAVE_NS, True), (-SAVE_NS - 1, False)]
)
def test_only_a_prompt_successor_of_a_renamed_file_takes_over(change, after_ns, follows):
    made = change(share, "a")
    change(rename, FILE, BACKUP, 10)
    change(create, *FILE, DEFAULT_FILE, 10 + after_ns)
    assert change(is_in_place, made) == follows
    change(rename, OTHER, FILE, 2 * SAVE_NS)
    assert change(is_in_place, made) == follows
    change(rename, BACKUP, FILE, 3 * SAVE_NS)
    assert change(is_in_place, made)


def test_an_exchange_is_a_save(change):
    made = change(share, "a")
    for pair in ((FILE, OTHER), (OTHER, FILE)):
        change(exchange, *pair, 10)
        assert change(is_in_place, made)


def test_a_deleted_name_stays_dead_and_its_record_goes_with_the_last_link(change):
    old, ino = change(share, "a"), change(records.get_dentry, *FILE).ino
    change(link, ino, *BACKUP, 9)
    change(unlink, *FILE, 10)
    change(link, ino, *FILE, 11)
    new = change(share, "b")
    assert (change(is_in_place, old), change(is_in_place, new)) == (False, True)
    change(delete_share, old.id)
    assert change(is_in_place, new)
    change(delete_share, new.id)
    assert change(lambda txn: txn.get(keys.shared_name(*FILE))) is None
