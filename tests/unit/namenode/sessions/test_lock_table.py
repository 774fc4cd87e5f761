"""The table of locks against the plainest model there is: who has each byte, and how."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib.model import InodeId
from dfslib.namenode.sessions.locking import ranges as lock_ranges
from dfslib.namenode.sessions.locking.ranges import Held, Owner
from dfslib.namenode.sessions.locking.table import LockDomain, LockTable, would_deadlock

BYTES = 12
PLACE = LockDomain(InodeId(5), flock=False)
OWNERS = [Owner("s1", 1), Owner("s1", 2), Owner("s2", 1)]

steps = st.tuples(
    st.sampled_from(["read", "write", "release", "end session"]),
    st.sampled_from(OWNERS),
    st.integers(0, BYTES - 1),
    st.integers(0, BYTES - 1),
)


@pytest.fixture(scope="module", autouse=True)
def short_runs() -> Iterator[None]:
    """So that few locks are several runs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lock_ranges, "_RUN_MAX", 3)
        yield


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(st.lists(steps, max_size=25))
def test_every_byte_is_held_by_whom_it_should_be(history: list[tuple[str, Owner, int, int]]) -> None:
    table = LockTable()
    model: list[dict[Owner, bool]] = [{} for _ in range(BYTES)]
    for what, owner, one, other in history:
        start, end = min(one, other), max(one, other)
        span = range(start, end + 1)
        if what == "end session":
            table.release_session(owner.session)
            for held in model:
                for gone in [holder for holder in held if holder.session == owner.session]:
                    del held[gone]
        elif what == "release":
            table.release(PLACE, Held(owner, False, start, end, 0))
            for byte in span:
                model[byte].pop(owner, None)
        else:
            lock = Held(owner, what == "write", start, end, 7)
            free = all(
                holder == owner or not (write or lock.write) for byte in span for holder, write in model[byte].items()
            )
            assert (not any(table.conflicts(PLACE, lock))) == free
            if free:
                table.grant(PLACE, lock)
                for byte in span:
                    model[byte][owner] = lock.write
        check(table, model)


def check(table: LockTable, model: list[dict[Owner, bool]]) -> None:
    stranger = Owner("stranger", 0)
    found: list[dict[Owner, bool]] = [{} for _ in range(BYTES)]
    locks = list(table.conflicts(PLACE, Held(stranger, True, 0, BYTES - 1, 0)))
    for lock in locks:
        for byte in range(lock.start, lock.end + 1):
            assert lock.owner not in found[byte]
            found[byte][lock.owner] = lock.write
    assert found == model
    for lock in locks:  # neighbours of one kind are one lock
        assert not any(
            other.owner == lock.owner and other.write == lock.write and other.start == lock.end + 1 for other in locks
        )
    assert table.count("s1") == sum(lock.owner.session == "s1" for lock in locks)


def test_deadlocks_are_seen_through_any_number_of_others() -> None:
    a, b, c, d = (Owner("s", number) for number in range(4))

    def deadlock(waits: dict[Owner, set[Owner]], owner: Owner) -> bool:
        return would_deadlock(lambda one: waits.get(one, ()), owner)

    assert deadlock({a: {b}, b: {c}, c: {a}}, c)
    assert not deadlock({a: {b}, b: {c}, d: {a}}, d)
    assert not deadlock({a: {b}}, a)
    assert deadlock({a: {b}, b: {b, a}}, a)
    circle = {Owner("s", number): {Owner("s", number + 1)} for number in range(5000)}
    assert deadlock({**circle, Owner("s", 5000): {a}}, a)


def test_a_lock_costs_the_same_however_many_there_are(monkeypatch: pytest.MonkeyPatch) -> None:
    """Counted in comparisons of a lock with a range: 4,000 on one inode took 9 s, in which nobody else was served."""
    monkeypatch.setattr(lock_ranges, "_RUN_MAX", 256)
    table, count = LockTable(), 4000
    looked_at = 0

    class Counted(Held):
        @property
        def end(self) -> int:
            nonlocal looked_at
            looked_at += 1
            return self[3]

    for number in range(count):
        lock = Counted(Owner("s", number), True, 2 * number, 2 * number, 0)
        assert not any(table.conflicts(PLACE, lock))
        table.grant(PLACE, lock)
    assert looked_at < count * 100
    assert table.count("s") == count
