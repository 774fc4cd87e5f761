"""Scripted scenarios of the namenode's lease table."""

from contextlib import nullcontext
from itertools import count

import pytest

from dfslib.model import InodeId
from dfslib.namenode.operations.recalls import Change, Held
from dfslib.namenode.sessions.lease_table import LEASE_WAIT_S, Holder, LeaseTable, Written
from dfslib.wire.leases import Level, Recall

DIRECTORY, FILE = InodeId(5), InodeId(6)
NAME = (DIRECTORY, b"file")
LATER_S = 60.0


@pytest.fixture
def table():
    table = LeaseTable(nullcontext(), count(1).__next__)
    for name in "ab":
        table.holders[name] = holder = Holder(name, name, 0.0)
        holder.may_read = True
        holder.connect()
    return table


@pytest.fixture
def a(table):
    return table.holders["a"]


@pytest.fixture
def b(table):
    return table.holders["b"]


def conflicts(table, change, by, items, now_s=0.0):
    """Claim the items, and return the read leases and the directories that are in the way."""
    names = [one for one in items if isinstance(one, tuple)]
    written = Written([one for one in items if one not in names], [], names)
    try:
        table.claim(change, by, written, items.get, now_s)
    except Held as held:
        return held.holders or held.directories
    return None


def test_a_notify_lease_blocks_nobody_and_is_recalled_once(table, a, b):
    a.grant([FILE])
    assert conflicts(table, Change(b), b, {FILE: False}) is None
    assert a.changed(Written([FILE], [], []), ()) == Recall(Level.NONE, [FILE])
    assert a.changed(Written([FILE], [FILE], []), ()) == Recall(Level.NONE)


@pytest.mark.parametrize(("level", "open_files"), [(Level.READ, ()), (Level.NOTIFY, [FILE])])
def test_a_file_that_may_be_open_is_still_notified_of_new_content_after_a_chmod(a, level, open_files):
    a.grant([FILE], level)
    assert a.changed(Written([FILE], [], []), open_files).inodes == [FILE]
    assert a.changed(Written([FILE], [FILE], []), open_files) == Recall(Level.NONE, contents=[FILE])


def test_a_read_lease_blocks_others_until_it_is_recalled_or_has_expired(table, a, b):
    assert table.grant_read(a, 0.0, [FILE], NAME, None) is None
    change, items = Change(b), {FILE: False, NAME: False}
    assert conflicts(table, Change(a), a, items) is None
    assert conflicts(table, Change(b), b, items, LEASE_WAIT_S) is None
    held = conflicts(table, change, b, items)
    assert held == {"a": [FILE, NAME]}
    assert table.recall_read(held["a"]) == Recall(Level.NOTIFY, [FILE], [NAME], number=1)
    table.recalled_read(change, held)
    assert conflicts(table, change, b, items) is None


def test_only_a_listing_blocks_a_new_name(table, a, b):
    table.grant_read(a, 0.0, [], (DIRECTORY, b"other"), None)
    assert conflicts(table, Change(b), b, {NAME: True}) is None
    table.grant_read(a, 0.0, [], None, DIRECTORY)
    assert conflicts(table, Change(b), b, {NAME: True}) == {"a": [NAME]}


@pytest.mark.parametrize("was_held", [False, True])
def test_what_is_being_changed_or_was_contended_is_recalled_ahead_of_the_answer(table, a, b, was_held):
    change = Change(b)
    conflicts(table, change, b, {FILE: False, NAME: False})
    change.was_held = was_held
    assert table.grant_read(a, 0.0, [FILE], None, DIRECTORY) == Recall(Level.NOTIFY, [FILE], [NAME])
    table.finish(change, 0.0)
    assert (table.grant_read(a, 1.0, [FILE], None, None) is not None) == was_held
    assert table.grant_read(a, LATER_S, [FILE], NAME, DIRECTORY) is None


def test_expired_leases_are_not_renewed_on_what_is_being_changed(table, a, b):
    table.grant_read(a, 0.0, [FILE], None, None)
    assert conflicts(table, Change(b), b, {FILE: False}, LATER_S) is None
    assert table.renew(a, LATER_S) == Recall(Level.NOTIFY, [FILE])


def test_a_session_from_before_a_restart_may_hold_anything_until_it_connects(table, b):
    table.holders["old"] = old = Holder("old", "old", 0.0, is_unknown=True)
    assert conflicts(table, Change(b), b, {FILE: False}) == {"old": [FILE]}
    assert not table.acquire(b, DIRECTORY, LATER_S)
    old.connect()
    assert table.acquire(b, DIRECTORY, LATER_S)


@pytest.mark.parametrize("outcome", ["released", "refused", "granted again", "recalled again"])
def test_an_exclusive_lease_needs_every_other_cache_to_be_dropped(table, a, b, outcome):
    table.grant_read(a, 0.0, [], NAME, None)
    ((holder, recall),) = table.recall_caches(DIRECTORY, b, 0.0)
    assert (holder, recall) == (a, Recall(Level.NONE, directories=[DIRECTORY], number=1))
    assert a.changed(Written([], [], [NAME]), ()).names == [NAME]
    if outcome.endswith("again"):
        a.grant([DIRECTORY])
    if outcome == "recalled again":
        table.recall_caches(DIRECTORY, b, 0.0)
    a.settle(recall, is_released=outcome != "refused")
    assert table.acquire(b, DIRECTORY, 0.0) == (outcome == "released")


def test_a_mount_that_may_not_have_noticed_its_disconnect_delays_an_exclusive_lease(table, a, b):
    table.grant_read(a, 0.0, [], NAME, None)
    a.is_connected = False
    assert not table.acquire(b, DIRECTORY, 0.0)
    assert table.acquire(b, DIRECTORY, LEASE_WAIT_S)


def test_an_exclusive_lease_never_expires_and_is_not_granted_right_after_a_recall(table, a, b):
    assert table.acquire(a, DIRECTORY, 0.0)
    assert conflicts(table, Change(b), b, {NAME: True}, LATER_S) == [DIRECTORY]
    assert table.recall_exclusive([DIRECTORY], 1.0) == {a: Recall(Level.READ, directories=[DIRECTORY])}
    assert table.recall_exclusive([DIRECTORY], 2.0) == {}
    assert (a.stalled_s(LATER_S), table.recalled_idle(a, [DIRECTORY])) == (LATER_S - 1, [])
    assert table.release(b, [DIRECTORY], Level.READ, LATER_S) == []
    assert table.release(a, [DIRECTORY], Level.READ, LATER_S) == [DIRECTORY]
    assert not table.acquire(b, DIRECTORY, LATER_S)
    assert table.acquire(b, DIRECTORY, 2 * LATER_S)


def test_an_idle_lease_blocks_others_and_is_resumed_only_until_it_is_recalled(table, a, b):
    table.acquire(a, DIRECTORY, 0.0)
    table.release(a, [DIRECTORY], Level.IDLE, 0.0)
    assert (table.level(DIRECTORY), table.owned_by_others(b, [DIRECTORY])) == (Level.IDLE, [DIRECTORY])
    assert (table.resume(b, DIRECTORY), table.resume(a, DIRECTORY)) == (False, True)
    assert table.level(DIRECTORY) is Level.EXCLUSIVE
    table.release(a, [DIRECTORY], Level.IDLE, 0.0)
    table.recall_exclusive([DIRECTORY], 0.0)
    assert not table.resume(a, DIRECTORY)
    assert table.recalled_idle(a, [DIRECTORY]) == [DIRECTORY]
