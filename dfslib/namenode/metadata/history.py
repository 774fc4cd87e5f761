"""The past of a store, commit by commit, and whether a commit belongs to it. Pure.

A commit's number says how far a store had come, and nothing of where: a copy that was put back and went on has the same
numbers as what it lacks. So commits belong to runs. A run begins whenever a store is opened, under a random id; a store
that has commit 7 of a run has all that came before it, and only one store can have made it.
"""

from __future__ import annotations

import enum
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

UNKNOWN_RUN: Final = b""
"""Of commits that a release made that kept no lineage."""


class Lineage(msgspec.Struct, frozen=True, array_like=True):
    """A commit: its run and number, the hash of it and all before it (`chain`), what the store's keys added up to after
    it (`digest`), and when it was made. `number` is 0 before the first one."""

    run: bytes
    number: int
    chain: bytes
    digest: bytes
    time_ns: int


class Run(msgspec.Struct, frozen=True, array_like=True):
    """A run's commits begin with `first`. `before` is the chain of the commit before that one, empty where it is not
    known."""

    id: bytes
    first: int
    before: bytes


class History(NamedTuple):
    """`head` is the last commit; `runs` are in the order of their numbers. The earliest ones may have been dropped."""

    head: Lineage
    runs: tuple[Run, ...]


class Kinship(enum.Enum):
    """Where a commit stands towards a history."""

    PAST = enum.auto()
    """It is one of the history's commits."""
    LATER = enum.auto()
    """The history's last commit is in its own past."""
    APART = enum.auto()
    """Neither: both went on from where they parted, or too little is known of the commit."""


def place_of(run: bytes, number: int, chain: bytes, history: History) -> Kinship:
    """Of a commit of which no more than this is known. One from before the earliest run that the history has kept
    counts as its past."""
    head, runs = history
    if number == 0:
        return Kinship.PAST
    if run == UNKNOWN_RUN:
        return Kinship.APART
    if number > head.number:
        return Kinship.LATER if run == head.run else Kinship.APART
    if number == head.number and chain != head.chain:
        return Kinship.APART
    after: Run | None = None
    for one in reversed(runs):
        if one.first <= number:
            parted = after is not None and after.first == number + 1 and after.before not in (b"", chain)
            return Kinship.APART if one.id != run or parted else Kinship.PAST
        after = one
    return Kinship.PAST


def place_of_history(other: History, history: History) -> Kinship:
    """Of another history's last commit."""
    head = other.head
    place = place_of(head.run, head.number, head.chain, history)
    if place is Kinship.APART:
        ours = history.head
        if place_of(ours.run, ours.number, ours.chain, other) is Kinship.PAST:
            return Kinship.LATER
    return place


def place_of_unknown(number: int, history: History) -> Kinship:
    """Of a commit of which only the number is known, and that a release made which kept no lineage: it is one of the
    history's where that has commits of such a release there, or later. For that release restores the records of the
    lineage like any key, and counts anew: the runs before its own may be those of an earlier epoch."""
    head, runs = history
    if number > head.number:
        return Kinship.LATER if head.run == UNKNOWN_RUN else Kinship.APART
    run = next((one for one in reversed(runs) if one.first <= number), None)
    is_past = run is None or any(one.id == UNKNOWN_RUN and one.first >= run.first for one in runs)
    return Kinship.PAST if is_past else Kinship.APART


def was_dropped(run: bytes, number: int, history: History) -> bool:
    """Return whether a commit directly follows the last one of its run, and the next run has reused its number.

    The standby datanode gets each commit while the namenode syncs it. After a power cut it may therefore have one that
    was never acknowledged, and the namenode may have continued without it.
    """
    return any(one.id == run and after.first == number for one, after in pairwise(history.runs))
