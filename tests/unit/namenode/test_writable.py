"""Which datanodes take new bytes, and whether a writer who finds too little room is to give up or to wait."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from dfslib.errors import DfsError, NoSpace, NotEnoughDatanodes
from dfslib.model import BLOCK_SIZE, REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.writable import WritableNodes
from dfslib.namenode.cluster.membership.registry import Datanode, Registry
from dfslib.wire.messages import JoinRequest


def cluster(capacity: int = 0, **free: int) -> tuple[Registry, WritableNodes]:
    """Free bytes by datanode; the first letter of each is its host. Without a `capacity`, placement keeps no margin."""
    registry = Registry(5.0, 60.0)
    for port, (name, size) in enumerate(free.items(), 1):
        request = JoinRequest(NodeId(name), "", 1, port, "", "", capacity, 0, size, 1)
        registry.report(registry.join(request, f"http://{name[0]}:{port}", 0.0, 0), 0.0, first=True, last=True)
    return registry, WritableNodes(registry, lambda: 0.0, lambda copies: 1 if copies == 1 else 2)


def names(nodes: Iterable[Datanode]) -> str:
    return " ".join(sorted(node.id for node in nodes))


@pytest.mark.parametrize(
    ("free", "copies", "writable"),
    [
        ({"a": 100, "b": 99, "c": 500}, 1, "a c"),
        ({"a": 20, "b": 30, "c": 10}, 1, "b"),
        ({"a": 20, "b": 30, "c": 10, "d": 500}, 3, "a b d"),
        ({"a1": 500, "a2": 500, "b": 30, "c": 20}, 2, "a1 a2"),
        ({"a": 500, "b": 500, "c": 10}, REPLICATION_ALL, "a b c"),
    ],
)
def test_a_stream_passes_over_the_fullest_where_that_costs_no_copy_and_no_host(
    free: dict[str, int], copies: int, writable: str
) -> None:
    assert names(cluster(**free)[1].for_stream(copies, 100)) == writable


@pytest.mark.parametrize(("a", "b", "writable"), [(101, 900, "b"), (101, 120, "b"), (120, 101, "a"), (150, 900, "a b")])
def test_a_stream_avoids_a_datanode_on_which_it_barely_fits(a: int, b: int, writable: str) -> None:
    assert names(cluster(1000, a=a, b=b)[1].for_stream(1, 100)) == writable


def test_a_stream_of_unknown_size_keeps_a_host_that_may_have_enough_room() -> None:
    _, writable = cluster(a1=BLOCK_SIZE, a2=BLOCK_SIZE, b=30, c=20)
    assert names(writable.for_stream(2, None)) == "a1 a2 b"


@pytest.mark.parametrize("size", [100, None])
def test_room_that_is_only_reserved_is_better_than_none(size: int | None) -> None:
    _, writable = cluster(a=150, b=99)
    writable.stream_began(BlockId(1), [NodeId("a")], None)
    assert names(writable.for_stream(1, size)) == "a"


def test_room_that_is_only_reserved_is_better_than_that_of_a_slow_datanode() -> None:
    registry, writable = cluster(a=150, b=500)
    writable.stream_began(BlockId(1), [NodeId("a")], None)
    registry.slowed(NodeId("b"), 0.0)
    assert names(writable.for_stream(1, 100)) == "a"


def test_a_stream_takes_a_slow_datanode_where_no_other_has_room() -> None:
    registry, writable = cluster(a=50, b=500)
    registry.slowed(NodeId("b"), 0.0)
    assert [names(writable.for_stream(1, size)) for size in (50, 51, 501)] == ["a", "b", "a"]


def test_a_stream_counts_against_the_room_of_its_datanodes_until_it_ends() -> None:
    _, writable = cluster(a=150, b=150)
    writable.stream_began(BlockId(1), [NodeId("a")], 100)
    assert names(writable.for_stream(1, 100)) == "b"
    for _ in range(2):
        writable.stream_ended(BlockId(1))
        assert names(writable.for_stream(1, 100)) == "a b"


@pytest.mark.parametrize(
    ("full", "away", "error"),
    [(0, 100, NotEnoughDatanodes), (20, 100, NotEnoughDatanodes), (0, 0, NoSpace), (0, 20, NoSpace), (20, 20, NoSpace)],
)
def test_a_write_waits_only_for_a_datanode_with_which_it_would_fit(full: int, away: int, error: type[DfsError]) -> None:
    registry, writable = cluster(a=500, b=full, c=away)
    assert registry.lost(NodeId("c"), 1)
    with pytest.raises(error):
        writable.check_space(2, 100)


def test_it_waits_for_one_whose_room_an_earlier_namenode_was_told() -> None:
    registry, writable = cluster(a=500, b=0, c=0)
    registry.restore([registry.all()[-1].record()], 0.0)
    with pytest.raises(NotEnoughDatanodes):
        writable.check_space(2, 100)


def test_it_waits_for_one_that_has_not_answered_in_time() -> None:
    registry, writable = cluster(a=500, b=500, c=500)
    registry.refused_for_space(NodeId("b"))
    assert type(writable.space_error("", 2, is_one_late=True)) is NotEnoughDatanodes
    assert type(writable.space_error("", 2)) is NoSpace


@pytest.mark.parametrize(("b", "is_ample"), [(1 << 30, True), (200 << 20, False), (0, False)])
def test_space_is_ample_only_if_enough_datanodes_could_share_one_disk(b: int, is_ample: bool) -> None:
    registry, writable = cluster(a=1 << 30, b=b, c=1 << 20)
    assert writable.has_ample_space(100 << 20) == is_ample
    registry.refused_for_space(NodeId("a"))
    assert not writable.has_ample_space(100 << 20)
