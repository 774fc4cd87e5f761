"""How one key of reading takes the place of another: nobody is shown a pass that he cannot check."""

from __future__ import annotations

from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.reading_keys import ReadingKeys
from dfslib.security.access_tokens import LONGEST_S
from dfslib.security.keys import root_of
from dfslib.tree.approvals import GenerationRecord

A, B = NodeId("a"), NodeId("b")


class Clock:
    now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def names(keys: ReadingKeys) -> list[str]:
    return [key.name for key in keys.all]


def test_a_new_one_is_used_once_all_that_are_read_from_know_it() -> None:
    clock = Clock()
    root = root_of(b"old")
    keys = ReadingKeys(root, clock)
    old = keys.used
    for node in (A, B):
        keys.record_known(node, names(keys))
    root.keys = root_of(b"new", b"old").keys
    keys.settle(lambda: [A, B])
    assert (keys.used, len(names(keys))) == (old, 2)
    keys.record_known(A, names(keys))
    keys.settle(lambda: [A, B])
    assert keys.used == old
    keys.settle(lambda: [A])  # the other one is away
    new = keys.used
    assert new.name != old.name
    assert keys.lacks_used(B)
    assert not keys.lacks_used(A)

    root.keys = root_of(b"new").keys
    assert [(key.name, key.until_s) for key in keys.all] == [(new.name, 0.0), (old.name, 1000.0 + LONGEST_S)]
    clock.now_s += LONGEST_S
    assert names(keys) == [new.name]


def test_a_revoked_datanode_s_is_accepted_for_as_long_as_passes_last_and_a_restart_knows_that() -> None:
    clock = Clock()
    root = root_of(b"root")
    keys = ReadingKeys(root, clock)
    keys.record_known(A, names(keys))
    old = keys.used
    generation = GenerationRecord(1, [int(clock.now_s * 1e9)])
    keys.opened(generation)
    assert keys.used == old, "nobody knows another one yet"
    keys.record_known(A, names(keys))
    keys.settle(lambda: [A])
    again = ReadingKeys(root, clock)
    again.opened(generation)
    for one in (keys, again):
        assert one.used.name != old.name
        assert [(key.name, key.until_s) for key in one.all[1:]] == [(old.name, clock.now_s + LONGEST_S)]
