"""The entries of a Raft log, in memory."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import msgspec

from dfslib.namenode.replication.raft.members import Members, voters

_ENTRY_BYTES: Final = 256
"""The approximate overhead of an entry."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the Raft log: a metadata commit, a membership change, or a no-op.

    `number` and `data` are the commit (../port.py), or 0 and empty. `members` is set if the membership changes.
    """

    index: int
    term: int
    number: int = 0
    data: bytes = b""
    members: Members | None = None

    @property
    def size(self) -> int:
        return len(self.data) + _ENTRY_BYTES


class Base(msgspec.Struct, frozen=True, array_like=True):
    """A position in the log, with the last commit number and the membership at that position."""

    index: int = 0
    term: int = 0
    number: int = 0
    members: Members = ()


class Entries:
    def __init__(self, base: Base, entries: Sequence[Entry] = ()) -> None:
        """Create an in-memory log of `entries`, which follow the position `base` without a gap."""
        self.base = base
        self.last = base.index
        self._entries: list[Entry] = []
        self._changes: list[tuple[int, Members]] = []
        """The membership changes after `base`, with their indexes."""
        self.voters = voters(base.members)
        self.size = 0
        self.committed = base.index
        """The commit index."""
        self.append(entries)

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self.base.term

    @property
    def members(self) -> Members:
        """The latest membership, which applies whether or not it is committed."""
        return self._changes[-1][1] if self._changes else self.base.members

    @property
    def members_since(self) -> int:
        return self._changes[-1][0] if self._changes else self.base.index

    def term_at(self, index: int) -> int | None:
        """Return an entry's term, or None if the log does not have it."""
        place = index - self.base.index
        if place == 0:
            return self.base.term
        return self._entries[place - 1].term if 0 < place <= len(self._entries) else None

    def after(self, index: int, size_max: int, last: int | None = None) -> list[Entry]:
        """Return the entries after `index`, up to `last` and `size_max` bytes, but at least one if there is any.

        `index` must not be before the base.
        """
        start = index - self.base.index
        end = start
        stop = len(self._entries) if last is None else min(last - self.base.index, len(self._entries))
        while end < stop and (end == start or size_max >= self._entries[end].size):
            size_max -= self._entries[end].size
            end += 1
        return self._entries[start:end]

    def commits_after(self, number: int) -> list[Entry]:
        """Return the entries whose commit number is above `number`, including uncommitted ones."""
        return [entry for entry in self._entries if entry.number > number]

    def append(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            assert entry.index == self.last + 1, "a gap in the log"
            self._entries.append(entry)
            self.last = entry.index
            self.size += entry.size
            if entry.members is not None:
                self._changes.append((entry.index, entry.members))
                self.voters = voters(entry.members)

    def cut(self, index: int) -> None:
        """Remove the entry at `index` and all later ones. None of them may be committed."""
        assert index > self.committed, "the entry is committed"
        place = index - self.base.index - 1
        self.size -= sum(entry.size for entry in self._entries[place:])
        del self._entries[place:]
        self.last = index - 1
        while self._changes and self._changes[-1][0] >= index:
            self._changes.pop()
        self.voters = voters(self.members)

    def forget(self, index: int) -> None:
        """Remove the entry at `index` and all earlier ones. All of them must be committed."""
        base = self.base_at(index)
        place = index - self.base.index
        self.size -= sum(entry.size for entry in self._entries[:place])
        del self._entries[:place]
        self._changes = [change for change in self._changes if change[0] > index]
        self.base = base

    def excess(self, size: int) -> int:
        """Return the index up to which entries must be removed to leave at most `size` bytes."""
        index, left = self.base.index, self.size
        for entry in self._entries:
            if left <= size:
                break
            index, left = entry.index, left - entry.size
        return index

    def base_at(self, index: int) -> Base:
        term = self.term_at(index)
        assert term is not None, "the log does not have this entry"
        members = next((changed for since, changed in reversed(self._changes) if since <= index), self.base.members)
        return Base(index, term, self.number_at(index), members)

    def number_at(self, index: int) -> int:
        """Return the number of the last commit at or before `index`."""
        for place in range(index - self.base.index - 1, -1, -1):
            if number := self._entries[place].number:
                return number
        return self.base.number

    def has_commit_of(self, term: int) -> bool:
        """Return whether the last commit after the base was made in `term`."""
        return next((entry.term == term for entry in reversed(self._entries) if entry.number), False)

    def index_of(self, number: int, last: int) -> int | None:
        """Return the highest log index, at most `last`, that a store at commit `number` has applied.

        Returns None if that entry was trimmed.
        """
        if number < self.base.number:
            return None
        low, high = self.base.index, last
        while low < high:
            middle = (low + high + 1) // 2
            low, high = (middle, high) if self.number_at(middle) <= number else (low, middle - 1)
        return low

    def last_before(self, index: int, term: int) -> int:
        """Return the last index up to `index` whose term is at most `term`.

        A log with an entry of `term` at `index` can match this one only up to there.
        """
        place = min(index, self.last) - self.base.index
        if place <= 0:
            return min(index, self.base.index)
        return self.base.index + bisect_right(self._entries, term, hi=place, key=lambda entry: entry.term)
