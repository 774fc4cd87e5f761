"""Plans of repair, against what they promise, for random clusters."""

from __future__ import annotations

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.repair.domains import group, only_shrinks
from dfslib.namenode.blocks.repair.findings import Finding, settle
from dfslib.namenode.blocks.repair.planner import BlockState, Member, make_plan
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import holders
from dfslib.tree.records import BlockRecord
from tests.fixtures.memory_engine import MemoryEngine

SIZE = 1000


def member(name: str, *, host: str = "", free: int = 10**9, state: str = "alive") -> Member:
    """`state`: alive, full, suspect or drained."""
    return Member(
        NodeId(name),
        host or name,
        free,
        readable=state != "suspect",
        writable=state == "alive",
        counts=state != "drained",
    )


def members(*made: Member) -> dict[NodeId, Member]:
    return {one.node: one for one in made}


def block(number: int, holders: str, wanted: int) -> BlockState:
    return BlockState(BlockId(number), SIZE, [NodeId(name) for name in holders], wanted)


def test_a_block_with_enough_copies_needs_nothing() -> None:
    plan = make_plan([block(1, "ab", 2)], members(member("a"), member("b"), member("c")))
    assert (plan.copies, plan.drops, plan.short, plan.lost) == ([], [], 0, [])


def test_a_missing_copy_goes_to_a_host_without_one() -> None:
    there = members(member("a", host="x"), member("b", host="x"), member("c", host="y"))
    plan = make_plan([block(1, "a", 2)], there)
    assert [(copy.target, copy.sources) for copy in plan.copies] == [("c", ("a",))]


def test_the_fewest_copies_come_first() -> None:
    there = members(*(member(name) for name in "abcd"))
    plan = make_plan([block(1, "abc", 4), block(2, "a", 2), block(3, "ab", 3)], there)
    assert [copy.block for copy in plan.copies] == [2, 3, 1]


def test_suspect_copies_count_and_dead_ones_do_not() -> None:
    there = members(member("a"), member("b", state="suspect"), member("c"))
    assert make_plan([block(1, "ab", 2)], there).copies == []
    assert [copy.target for copy in make_plan([block(1, "aX", 2)], there).copies] == ["c"]


def test_a_drained_datanode_is_copied_from() -> None:
    there = members(member("a", state="drained"), member("b"))
    plan = make_plan([block(1, "a", 1)], there)
    assert [(copy.target, copy.sources) for copy in plan.copies] == [("b", ("a",))]
    assert plan.held_back == {"a": 1}
    assert make_plan([block(1, "ab", 1)], there).held_back == {}


def test_lost_is_what_nobody_has() -> None:
    there = members(member("a"), member("b", state="suspect"))
    plan = make_plan([block(1, "", 1), block(2, "X", 1), block(3, "b", 2)], there)
    assert plan.lost == [1, 2]


def test_nothing_goes_where_there_is_no_room() -> None:
    plan = make_plan([block(1, "a", 2)], members(member("a"), member("b", free=SIZE), member("c", state="full")))
    assert plan.copies == []
    assert plan.short == 1


def test_all_means_every_datanode_that_can_take_it() -> None:
    there = members(member("a"), member("b"), member("c", state="suspect"), member("d", state="drained"))
    plan = make_plan([block(1, "a", REPLICATION_ALL)], there)
    assert [copy.target for copy in plan.copies] == ["b"]


@given(
    st.lists(st.tuples(st.sets(st.sampled_from("abcdef"), max_size=6), st.integers(1, 4)), max_size=20),
    st.lists(st.sampled_from(["alive", "full", "suspect", "drained", "dead"]), min_size=6, max_size=6),
    st.lists(st.sampled_from(["x", "y", "z"]), min_size=6, max_size=6),
    st.sampled_from([None, *"abcdef"]),
)
def test_every_plan(blocks: list[tuple[set[str], int]], states: list[str], hosts: list[str], source) -> None:
    there = members(
        *(
            member(name, state=state, host=host)
            for name, state, host in zip("abcdef", states, hosts, strict=True)
            if state != "dead"
        )
    )
    known = [block(number, "".join(sorted(holders)), wanted) for number, (holders, wanted) in enumerate(blocks)]
    plan = make_plan([state._replace(source=source) for state in known], there)
    for state in known:
        counted = {node for node in state.holders if node in there and there[node].counts}
        readable = {node for node in state.holders if node in there and there[node].readable}
        targets = [copy.target for copy in plan.copies if copy.block == state.block]
        dropped = [drop.node for drop in plan.drops if drop.block == state.block]
        assert len(set(targets)) == len(targets)
        assert all(there[target].writable and target not in state.holders for target in targets)
        domains = {there[node].domain for node in counted}
        if len(counted) < state.wanted:
            assert len(targets) <= state.wanted - len(counted)
        else:  # each new replica adds a domain, and none is left out that could be added
            usable = {one.domain for one in there.values() if one.writable and one.node not in state.holders} - domains
            gained = max(0, min(state.wanted - len(domains), len(usable))) if readable else 0
            assert len(targets) == len({there[target].domain for target in targets} - domains) == gained
            assert state.block in plan.misplaced or not targets
        assert not (targets and dropped)
        assert set(dropped) <= counted
        if dropped:  # as many as wanted stay where they can be read
            assert len((counted & readable) - set(dropped)) >= state.wanted
            before, after = ({there[node].domain for node in (counted & readable) - out} for out in (set(), {*dropped}))
            assert len(after) >= min(state.wanted, len(before))
        if targets:
            assert readable
    assert plan.copies == sorted(plan.copies)


def test_a_replica_stays_if_the_only_one_in_another_domain_is_not_verified() -> None:
    there = members(*(member(name, host=host) for name, host in zip("abcd", "xxyz", strict=True)))
    record = BlockRecord(SIZE, 0, SIZE, tuple("abcd"))

    def drops(txn, shown):
        holders.put_block(txn, 1, record)
        mark = holders.find_queue_entry(txn, 1, record)
        finding = Finding(1, record, mark, 2, tuple("abc"), ("d",), False, frozenset(shown), there)
        return settle([finding], frozenset(there), txn)

    engine = MemoryEngine(EXECUTOR)
    assert asyncio.run(engine.transact(lambda txn: (drops(txn, "abd"), drops(txn, "abcd")))) == ([], [(1, "d")])
    engine.close()


def test_only_a_change_that_can_misplace_blocks_needs_a_survey() -> None:
    def needs_survey(before: str, after: str) -> bool:
        """One letter for the domain of each datanode."""
        return not only_shrinks(*(group(dict(zip("abcd", domains, strict=False))) for domains in (before, after)))

    assert needs_survey("xx", "xxy")
    assert needs_survey("xyz", "xxz")
    assert needs_survey("xxyy", "xyyy")
    assert not needs_survey("xxyy", "zzyy")
    assert not needs_survey("xxyy", "xxy")
    assert not needs_survey("xyz", "xyzw")
