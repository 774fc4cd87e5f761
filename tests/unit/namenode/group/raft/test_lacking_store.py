"""What a member makes of a store that is older than its log."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.replication.raft.core import Core, HardState
from dfslib.namenode.replication.raft.entries import Base, Entries
from dfslib.namenode.replication.raft.members import Member, Peer
from dfslib.namenode.replication.raft.store import Store


def alone_without_a_store(*, is_damaged: bool) -> Core:
    entries = Entries(Base(9, 2, 5, (Member(Peer(1, "http://one/", "one")),)))
    core = Core("one", HardState(2, is_damaged=is_damaged), entries, lambda: 1.0, 1, 0.0)
    Store(core, Mock(number=0)).look()
    return core


def test_the_only_member_cannot_go_on() -> None:
    with pytest.raises(InputOutput):
        alone_without_a_store(is_damaged=False)


def test_one_whose_damaged_log_ends_before_the_others_came_waits_for_them() -> None:
    assert alone_without_a_store(is_damaged=True).lacks_store
