"""Whether a commit is in a store's past, asked of stores that were copied, put back, and went on: against the truth."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib.tree.transactions.engine import Writes
from dfslib.tree.transactions.hash_chain import HASH_BYTES, Recorder
from dfslib.tree.transactions.history import (
    UNKNOWN_TIMELINE,
    History,
    Lineage,
    Relation,
    Timeline,
    relate,
    relate_history,
    relate_unknown,
)

EMPTY: Final = History(Lineage(UNKNOWN_TIMELINE, 0, bytes(HASH_BYTES), bytes(HASH_BYTES), 0), ())


@dataclass
class Store:
    """A store and, beside it, the truth: every commit that led to it."""

    history: History = EMPTY
    commits: list[Lineage] = field(default_factory=list)

    def copy(self) -> Store:
        return Store(self.history, list(self.commits))

    def go_on(self, run: bytes, commits: int) -> None:
        """Opened, and written to."""
        recorder = Recorder(self.history, run, lambda: 0)
        for _ in range(commits):
            written: Writes = {b"k": run}  # what is written is the same in every store of that run
            step = recorder.step(self.history.head.number + 1, written, {b"k": None})
            recorder.adopted(step)
            self.history = step.history
            self.commits.append(step.history.head)


def place(commit: Lineage, store: Store) -> Relation:
    return relate(commit.run, commit.number, commit.chain, store.history)


def true_place(of: list[Lineage], towards: list[Lineage]) -> Relation:
    """By comparing all commits."""
    if of == towards[: len(of)]:
        return Relation.PAST
    return Relation.LATER if towards == of[: len(towards)] else Relation.DIVERGED


STEPS = st.lists(st.tuples(st.integers(0, 5), st.booleans(), st.integers(0, 4)), min_size=1, max_size=12)
"""Which store is opened, whether a copy of it is made before, and how many commits it makes."""


def stores_of(steps: list[tuple[int, bool, int]]) -> list[Store]:
    stores = [Store()]
    for number, (which, copied, commits) in enumerate(steps):
        store = stores[which % len(stores)]
        if copied:
            stores.append(store.copy())
        store.go_on(b"run%d" % number, commits)
    return stores


@pytest.mark.slow
@given(STEPS)
@settings(max_examples=500)
def test_a_commit_is_in_the_past_of_a_store_if_and_only_if_it_led_to_it(steps: list[tuple[int, bool, int]]) -> None:
    stores = stores_of(steps)
    for store in stores:
        for other in stores:
            for commit in other.commits:
                assert (place(commit, store) is Relation.PAST) == (commit in store.commits)


@pytest.mark.slow
@given(STEPS)
@settings(max_examples=500)
def test_of_two_stores_one_is_the_others_past_or_they_have_parted(steps: list[tuple[int, bool, int]]) -> None:
    stores = stores_of(steps)
    for store in stores:
        for other in stores:
            assert relate_history(other.history, store.history) is true_place(other.commits, store.commits)


@given(STEPS, st.integers(1, 3))
def test_what_was_dropped_of_a_history_counts_as_its_past(steps: list[tuple[int, bool, int]], kept: int) -> None:
    stores = stores_of(steps)
    for store in stores:
        history = store.history._replace(runs=store.history.runs[-kept:])
        for commit in store.commits:
            assert relate(commit.run, commit.number, commit.chain, history) is Relation.PAST
        if len(store.history.runs) <= kept:
            continue
        for other in stores:
            found = relate_history(other.history, history)
            if (truth := true_place(other.commits, store.commits)) is not Relation.DIVERGED:
                assert found is truth


def test_a_copy_made_while_the_store_went_on_is_behind_it_without_a_word_of_its_history() -> None:
    store = Store()
    store.go_on(b"run0", 5)
    copy = store.copy()
    store.go_on(b"run0", 3)
    assert place(store.commits[-1], copy) is Relation.LATER
    copy.go_on(b"run1", 5)
    assert place(store.commits[-1], copy) is Relation.DIVERGED


def test_the_end_of_a_run_is_told_from_another_commit_of_that_run_and_number() -> None:
    """As of a virtual machine that was set back with its memory, and went on under the same run."""
    store = Store()
    store.go_on(b"run0", 5)
    end = store.commits[-1]
    other = Lineage(end.run, end.number, b"x" * HASH_BYTES, end.digest, 0)
    assert (place(end, store), place(other, store)) == (Relation.PAST, Relation.DIVERGED)
    store.go_on(b"run1", 1)
    assert (place(end, store), place(other, store)) == (Relation.PAST, Relation.DIVERGED)


def test_commits_of_a_release_without_lineage_are_nobodys_past() -> None:
    head = Lineage(UNKNOWN_TIMELINE, 9, bytes(HASH_BYTES), bytes(HASH_BYTES), 0)
    history = History(head, (Timeline(b"run0", 1, b""), Timeline(UNKNOWN_TIMELINE, 5, b"")))
    assert relate(b"run0", 4, b"any", history) is Relation.PAST
    assert relate(b"run0", 5, b"any", history) is Relation.DIVERGED
    assert relate(UNKNOWN_TIMELINE, 5, b"any", history) is Relation.DIVERGED
    assert relate(UNKNOWN_TIMELINE, 9, head.chain, history) is Relation.DIVERGED


def test_of_a_release_without_lineage_a_number_tells_where_it_has_made_the_history() -> None:
    """What it made beside recorded commits is of another store, unless it came after them: it may have restored."""
    head = Lineage(UNKNOWN_TIMELINE, 12, bytes(HASH_BYTES), bytes(HASH_BYTES), 0)
    runs = (Timeline(UNKNOWN_TIMELINE, 1, b""), Timeline(b"run0", 5, b""), Timeline(UNKNOWN_TIMELINE, 9, b""))
    expected = {
        4: Relation.PAST,
        5: Relation.PAST,
        8: Relation.PAST,
        9: Relation.PAST,
        12: Relation.PAST,
        13: Relation.LATER,
    }
    assert {number: relate_unknown(number, History(head, runs)) for number in expected} == expected
    recorded = History(Lineage(b"run0", 8, bytes(HASH_BYTES), bytes(HASH_BYTES), 0), runs[:2])
    assert {relate_unknown(number, recorded) for number in (5, 8, 9)} == {Relation.DIVERGED}


def test_many_runs() -> None:
    seed = random.randrange(1 << 30)
    print(f"seed {seed}")
    chance = random.Random(seed)
    store = Store()
    for number in range(300):
        store.go_on(b"run%d" % number, chance.randrange(3))
    assert all(place(commit, store) is Relation.PAST for commit in store.commits)
