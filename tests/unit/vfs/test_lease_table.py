"""Scripted scenarios of a mount's lease table."""

import pytest

from dfslib.model import Attr, FileType, InodeId
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.wire.session import Content, Level, Recall

DIRECTORY = InodeId(5)
FILE = Attr(InodeId(6), FileType.FILE, 0o644)
NAME = (DIRECTORY, b"file")


def learn_all(leases, epoch):
    leases.learn(FILE, epoch, Content([], {}, {}))
    leases.learn_name(NAME, FILE.ino, epoch)
    leases.learn_listing(DIRECTORY, [NAME[1]], epoch)


def cached(leases):
    cache = leases.cache
    found = {
        "attributes": cache.attr(FILE.ino),
        "layout": cache.file(FILE.ino),
        "name": cache.find(*NAME),
        "listing": cache.is_missing(DIRECTORY, b"absent") and cache.names(DIRECTORY),
    }
    return {what for what, value in found.items() if value}


EVENTS = {
    "nothing": lambda leases: None,
    "content": lambda leases: leases.recall(Recall(Level.NONE, contents=[FILE.ino])),
    "own change": lambda leases: leases.changed_here(FILE.ino),
    "name": lambda leases: leases.recall(Recall(Level.NONE, names=[NAME])),
    "read leases": lambda leases: leases.recall(Recall(Level.NOTIFY, [FILE.ino], [NAME])),
    "directory": lambda leases: leases.recall(Recall(Level.NONE, directories=[DIRECTORY])),
    "disconnect": LeaseTable.disconnected,
}
LEFT = {
    "nothing": {"attributes", "layout", "name", "listing"},
    "content": {"name", "listing"},
    "own change": {"name", "listing"},
    "name": {"attributes", "layout"},
    "read leases": {"attributes"},
    "directory": {"attributes", "layout"},
    "disconnect": set(),
}


@pytest.mark.parametrize("event", EVENTS)
def test_an_event_drops_what_its_leases_covered(event):
    leases = LeaseTable(InodeCache())
    learn_all(leases, leases.epoch)
    EVENTS[event](leases)
    assert cached(leases) == LEFT[event]


@pytest.mark.parametrize("event", EVENTS)
def test_an_overtaken_reply_brings_back_nothing_that_was_dropped_but_the_next_does(event):
    leases = LeaseTable(InodeCache())
    epoch = leases.epoch
    EVENTS[event](leases)
    learn_all(leases, epoch)
    assert cached(leases) <= LEFT[event]
    learn_all(leases, leases.epoch)
    assert cached(leases) == LEFT["nothing"]


def test_a_reply_that_crosses_a_release_is_not_cached():
    leases = LeaseTable(InodeCache())
    epoch = leases.epoch
    leases.release(FILE.ino)
    leases.release(DIRECTORY)
    learn_all(leases, epoch)
    assert cached(leases) == set()


def test_a_name_is_not_cached_if_its_lookup_overlaps_a_change_by_this_mount():
    leases = LeaseTable(InodeCache())
    before = leases.epoch
    with leases.changing_names:
        during = leases.epoch
        leases.learn_name(NAME, FILE.ino, before)
    for epoch in (before, during):
        leases.learn_name(NAME, FILE.ino, epoch)
    assert leases.cache.find(*NAME) is None
    leases.learn_own_name(NAME, FILE.ino, before)
    assert leases.cache.find(*NAME) == FILE.ino


def test_a_recall_counts_after_the_table_has_forgotten_it():
    leases = LeaseTable(InodeCache())
    epoch = leases.epoch
    leases.recall(Recall(Level.NONE, [FILE.ino, *map(InodeId, range(100, 20_000))]))
    learn_all(leases, epoch)
    assert cached(leases) == {"name", "listing"}


def test_all_open_files_are_reported_if_a_recalled_name_may_be_a_directory():
    leases = LeaseTable(InodeCache())
    learn_all(leases, leases.epoch)
    recall = Recall(Level.NOTIFY, [FILE.ino], [NAME], number=1)
    assert leases.recall(recall) == [FILE.ino]
    assert leases.recall(recall) == [None]
