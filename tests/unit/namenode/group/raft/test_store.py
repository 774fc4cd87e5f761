"""What a member finds out of its store as it starts."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest

from dfslib.namenode.replication.log.shared import Replica
from dfslib.namenode.replication.raft.core import Core, HardState
from dfslib.namenode.replication.raft.entries import Base, Entries, Entry
from dfslib.namenode.replication.raft.members import Member, Peer
from dfslib.namenode.replication.raft.store import Store


@pytest.mark.parametrize(("number", "lacks"), [(0, True), (6, True), (7, False), (8, False)])
def test_a_store_that_lacks_what_was_there_before_the_group_needs_a_snapshot(number: int, lacks: bool) -> None:
    """One that was damaged, and set aside, of the member whose metadata the group began with."""
    members = tuple(Member(Peer(id, f"http://{id}/", f"{id}")) for id in (1, 2, 3))
    entries = Entries(Base(1, 1, 0, members), [Entry(2, 1), Entry(3, 1, 8, b"")])
    core = Core("1", HardState(1), entries, lambda: 1.0, 1, 0.0)
    Store(core, cast(Replica, SimpleNamespace(number=number))).look()
    assert core.lacks_store == lacks
