"""The history of a store, and whether a given commit belongs to it. No I/O.

A commit number alone does not identify a commit: an old copy of a store that is used again reuses numbers. So each
commit also belongs to a timeline, which begins under a random ID whenever a store is opened. Only one store can have
made commit 7 of a timeline, and any store that has that commit has all commits before it.
"""

from __future__ import annotations

import enum
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

UNKNOWN_TIMELINE: Final = b""
"""The timeline ID of commits made by a release that kept no hash chain."""


class Lineage(msgspec.Struct, frozen=True, array_like=True):
    """The identity of a commit.

    `run` is its timeline's ID, `chain` the hash of this commit and all earlier ones, and `digest` the digest of all
    keys after it. `number` is 0 before the first commit.
    """

    run: bytes
    number: int
    chain: bytes
    digest: bytes
    time_ns: int


class Timeline(msgspec.Struct, frozen=True, array_like=True):
    """The commits that a store makes between being opened and being closed, identified by a random ID.

    `first` is its first commit, and `before` the previous commit's hash chain, or empty if unknown.
    """

    id: bytes
    first: int
    before: bytes


class History(NamedTuple):
    """The last commit and the timelines that led to it, oldest first. The oldest may have been dropped."""

    head: Lineage
    runs: tuple[Timeline, ...]


class Relation(enum.Enum):
    """How a commit relates to a history."""

    PAST = enum.auto()
    """The history includes the commit."""
    LATER = enum.auto()
    """The commit continues the history."""
    DIVERGED = enum.auto()
    """The two have diverged, or too little is known about the commit."""


def relate(run: bytes, number: int, chain: bytes, history: History) -> Relation:
    """Return whether a commit is included in `history`, continues it, or has diverged from it.

    A commit from before the oldest remembered timeline counts as included.
    """
    head, runs = history
    if number == 0:
        return Relation.PAST
    if run == UNKNOWN_TIMELINE:
        return Relation.DIVERGED
    if number > head.number:
        return Relation.LATER if run == head.run else Relation.DIVERGED
    if number == head.number and chain != head.chain:
        return Relation.DIVERGED
    after: Timeline | None = None
    for one in reversed(runs):
        if one.first <= number:
            has_diverged = after is not None and after.first == number + 1 and after.before not in (b"", chain)
            return Relation.DIVERGED if one.id != run or has_diverged else Relation.PAST
        after = one
    return Relation.PAST


def relate_history(other: History, history: History) -> Relation:
    """Return whether the last commit of `other` is included in `history`, continues it, or has diverged."""
    head = other.head
    place = relate(head.run, head.number, head.chain, history)
    if place is Relation.DIVERGED:
        ours = history.head
        if relate(ours.run, ours.number, ours.chain, other) is Relation.PAST:
            return Relation.LATER
    return place


def relate_unknown(number: int, history: History) -> Relation:
    """Return how a commit relates to `history` if only its number is known, as for releases without hash chains.

    It is included if the history has an unknown timeline at that number or later. Such a release restores the history's
    records like any other keys and restarts the numbering, so earlier timelines may belong to an earlier epoch.
    """
    head, runs = history
    if number > head.number:
        return Relation.LATER if head.run == UNKNOWN_TIMELINE else Relation.DIVERGED
    run = next((one for one in reversed(runs) if one.first <= number), None)
    is_past = run is None or any(one.id == UNKNOWN_TIMELINE and one.first >= run.first for one in runs)
    return Relation.PAST if is_past else Relation.DIVERGED


def was_dropped(run: bytes, number: int, history: History) -> bool:
    """Return whether a commit was lost in a crash before being acknowledged, and its number was then reused.

    The standby datanode gets each commit while the namenode syncs it. After a power cut it may therefore have one more
    commit of that timeline than the namenode, whose next timeline starts with the same number.
    """
    return any(one.id == run and after.first == number for one, after in pairwise(history.runs))
