"""The entries of a member's log, in memory. What is before them is in every store that they are for."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import msgspec

from dfslib.namenode.log.raft.members import Members, voters

_ENTRY_BYTES: Final = 256
"""What an entry takes beside its data, about."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`number`, `data`: a commit (port.py); 0 where it has none. `members`: of the group from here on, if they
    change."""

    index: int
    term: int
    number: int = 0
    data: bytes = b""
    members: Members | None = None

    @property
    def size(self) -> int:
        return len(self.data) + _ENTRY_BYTES


class Base(msgspec.Struct, frozen=True, array_like=True):
    """An entry, and what came of all up to it: the last commit's number, and the members."""

    index: int = 0
    term: int = 0
    number: int = 0
    members: Members = ()


class Entries:
    def __init__(self, base: Base, entries: Sequence[Entry] = ()) -> None:
        """`entries`: those behind `base`, without a gap."""
        self.base = base
        self.last = base.index
        self._entries: list[Entry] = []
        self._changes: list[tuple[int, Members]] = []
        """Of the members, behind `base`."""
        self.voters = voters(base.members)
        self.size = 0
        self.committed = base.index
        """Up to here entries are there for ever."""
        self.append(entries)

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self.base.term

    @property
    def members(self) -> Members:
        """Those of the last change hold, whether it is there for ever or not."""
        return self._changes[-1][1] if self._changes else self.base.members

    @property
    def members_since(self) -> int:
        return self._changes[-1][0] if self._changes else self.base.index

    def term_at(self, index: int) -> int | None:
        """None where the entry is not here."""
        place = index - self.base.index
        if place == 0:
            return self.base.term
        return self._entries[place - 1].term if 0 < place <= len(self._entries) else None

    def after(self, index: int, size_max: int, last: int | None = None) -> list[Entry]:
        """As many as have `size_max` bytes, and one at least where there is one; up to `last`. `index`: of the base, or
        behind it."""
        start = index - self.base.index
        end = start
        stop = len(self._entries) if last is None else min(last - self.base.index, len(self._entries))
        while end < stop and (end == start or size_max >= self._entries[end].size):
            size_max -= self._entries[end].size
            end += 1
        return self._entries[start:end]

    def commits_behind(self, number: int) -> list[Entry]:
        """Those with a later commit of the store than this one, in order; also those that are not there for ever."""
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
        """Take away this entry and all behind it, none of which is there for ever."""
        assert index > self.committed, "an entry that was there for ever"
        place = index - self.base.index - 1
        self.size -= sum(entry.size for entry in self._entries[place:])
        del self._entries[place:]
        self.last = index - 1
        while self._changes and self._changes[-1][0] >= index:
            self._changes.pop()
        self.voters = voters(self.members)

    def forget(self, index: int) -> None:
        """Take away this entry and all before it, all of which are there for ever."""
        base = self.base_at(index)
        place = index - self.base.index
        self.size -= sum(entry.size for entry in self._entries[:place])
        del self._entries[:place]
        self._changes = [change for change in self._changes if change[0] > index]
        self.base = base

    def excess(self, size: int) -> int:
        """The last entry of those that are more than `size` bytes."""
        index, left = self.base.index, self.size
        for entry in self._entries:
            if left <= size:
                break
            index, left = entry.index, left - entry.size
        return index

    def base_at(self, index: int) -> Base:
        term = self.term_at(index)
        assert term is not None, "an entry that is not here"
        members = next((changed for since, changed in reversed(self._changes) if since <= index), self.base.members)
        return Base(index, term, self.number_at(index), members)

    def number_at(self, index: int) -> int:
        """Of the last commit up to this entry."""
        for place in range(index - self.base.index - 1, -1, -1):
            if number := self._entries[place].number:
                return number
        return self.base.number

    def has_commit_of(self, term: int) -> bool:
        """Whether the last commit behind the base is of this term."""
        return next((entry.term == term for entry in reversed(self._entries) if entry.number), False)

    def index_of(self, number: int, last: int) -> int | None:
        """The last entry, up to `last`, that a store with this commit has; None where that is not here any more."""
        if number < self.base.number:
            return None
        low, high = self.base.index, last
        while low < high:
            middle = (low + high + 1) // 2
            low, high = (middle, high) if self.number_at(middle) <= number else (low, middle - 1)
        return low

    def last_before(self, index: int, term: int) -> int:
        """The last entry up to `index` that is of this term or an earlier one: only up to there can two logs be the
        same, one of which has such an entry at `index`."""
        place = min(index, self.last) - self.base.index
        if place <= 0:
            return min(index, self.base.index)
        return self.base.index + bisect_right(self._entries, term, hi=place, key=lambda entry: entry.term)
