"""A commit that was in flight at a crash shares its number with the first commit of the next timeline."""

from dfslib.namenode.recovery.startup.comparison import _is_archived
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.tree.transactions.history import Lineage, Timeline, was_dropped
from dfslib.wire.positions import Position

OLD, NEW = b"o" * 8, b"n" * 8
HEAD = Lineage(NEW, 8, b"new chain", b"", 0)
ARCHIVED = Header("journal", "id", 0, 5, 8, 0, head=HEAD, runs=(Timeline(OLD, 1, b""), Timeline(NEW, 8, b"seventh")))


def test_only_the_commit_after_the_end_of_a_timeline_was_dropped():
    assert [number for number in range(1, 12) if was_dropped(OLD, number, ARCHIVED.history)] == [8]
    assert not was_dropped(NEW, 9, ARCHIVED.history)


def test_an_archive_that_reaches_the_same_number_does_not_have_the_dropped_commit():
    assert not _is_archived(Position(0, 8, OLD, b"dropped chain"), ARCHIVED)
    assert _is_archived(Position(0, 8, NEW, HEAD.chain), ARCHIVED)
