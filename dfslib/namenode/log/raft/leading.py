"""What a member does while it leads: it has the others' logs become like its own, and counts who has what.

Part of the core (core.py), and as pure.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from dfslib.namenode.log.raft.entries import Entries, Entry
from dfslib.namenode.log.raft.members import Member, Members, member_named, present, voters
from dfslib.namenode.log.raft.messages import (
    AnyMessage,
    Append,
    Appended,
    AskLast,
    Beat,
    HandOver,
    Heard,
    Last,
    Refused,
    Removed,
    TakeSnapshot,
)
from dfslib.namenode.log.raft.progress import Mode, Progress
from dfslib.namenode.log.raft.timing import (
    ALONE_S,
    APPEND_BYTES,
    BEAT_S,
    HAND_OVER_S,
    LEASE_S,
    SILENCE_S,
    STALL_S,
)

_CAUGHT_UP: Final = 16
"""A learner becomes a voter when it lacks no more entries than these, which are on their way."""


class Leading:
    def __init__(self, own: str, term: int, log: Entries, send: Callable[[AnyMessage], None], now_s: float) -> None:
        """`send`: at once; the term is durable."""
        self._own = own
        self._term = term
        self._log = log
        self._send = send
        self._now_s = self._beaten_s = now_s
        self._handing_to = ""
        self._hand_over_until_s = math.inf
        self.has_handed_over = False
        """There may be another one at any moment."""
        self.has_begun = False
        """An entry of its own term is there for ever: so it knows of all others which are."""
        self.sure_until_s = -math.inf
        """Until then nobody else is elected: most have heard this one, and are true to it for a while."""
        self.is_over = False
        self.others = {
            member.name: Progress(log.last + 1, now_s) for member in present(log.members) if member.name != own
        }
        self._own_match = 0
        self._changed_at = log.members_since
        """The entry of the last change of members, while it is not there for ever."""
        self.add(Entry(log.last + 1, term))  # with it those of earlier terms are counted
        self._renew()
        self._beat()

    # ------------------------------------------------------------------------------------------- entries

    @property
    def takes_entries(self) -> bool:
        return not self._handing_to and not self.is_over

    @property
    def may_change_members(self) -> bool:
        """One change at a time, and none before the own term has begun: else two majorities may have no member in
        common (Ongaro, 2015: bug in single-server membership changes)."""
        return self.takes_entries and self.has_begun and not self._changed_at

    def add(self, entry: Entry) -> None:
        self._log.append([entry])
        for member in present(entry.members or ()):
            if member.name != self._own and member.name not in self.others:
                self.others[member.name] = Progress(self._log.last, self._now_s)
        if entry.members is not None:
            self._changed_at = entry.index
            self._renew()
        for name in self.others:
            self._fill(name)

    def is_durable(self, index: int) -> None:
        """Entries up to this one are on the own disk."""
        self._own_match = index
        self._count()

    def _count(self) -> None:
        """Entries of an earlier term are never counted by themselves: another leader could still replace them (Raft,
        figure 8)."""
        log = self._log
        index = int(self._of_most(lambda one: one.match, self._own_match))
        if index <= log.committed or log.term_at(index) != self._term:
            return
        log.committed = index
        self.has_begun = True
        if 0 < self._changed_at <= index:
            self._changed_at = 0
            self._part()

    def _of_most(self, what: Callable[[Progress], float], own: float) -> float:
        """The greatest value that most voters have reached."""
        names = self._log.voters
        return sorted((own if name == self._own else what(self.others[name]) for name in names), reverse=True)[
            len(names) // 2
        ]

    @property
    def awaited(self) -> Sequence[str]:
        """Who makes up most voters with this one: those that have the most entries, and so answer soonest. All, until
        that is known."""
        others = [name for name in self._log.voters if name != self._own]
        if not self.has_begun:
            return others
        others.sort(key=lambda name: -self.others[name].match)
        return others[: (len(others) + 1) // 2]

    def _part(self) -> None:
        """With members that were removed for good."""
        log = self._log
        members = log.members
        for name in [name for name in self.others if member_named(members, name) is None]:
            del self.others[name]
            self._send(Removed(self._own, name, self._term, log.committed))
        if member_named(members, self._own) is None and not self.is_over:
            following = max(log.voters, key=lambda name: self.others[name].match)
            self._send(HandOver(self._own, following, self._term))
            self.is_over = True

    def _fill(self, name: str, *, is_sign: bool = False) -> None:
        """Send what the member may lack, as far as it can take it. `is_sign`: something in any case."""
        log, other = self._log, self.others[name]
        while other.may_send and (other.mode is Mode.PROBE or other.next <= log.last or is_sign):
            is_sign = False
            previous = other.next - 1
            term = log.term_at(previous)
            if term is None:
                other.mode = Mode.SNAPSHOT
                self._send(TakeSnapshot(self._own, name, self._term, log.base.index))
                return
            entries = log.after(previous, APPEND_BYTES)
            self._send(Append(self._own, name, self._term, previous, term, log.committed, entries))
            other.sent(previous + len(entries), self._now_s)

    # ------------------------------------------------------------------------------------------- answers

    def step(self, message: AnyMessage, now_s: float) -> None:
        """What another member says in this term."""
        self._now_s = now_s
        other = self.others.get(message.sender)
        if other is None:
            return
        match message:
            case Appended(index=index):
                other.heard_s = now_s
                if other.appended(index) and index > self._log.committed:
                    self._count()
            case Refused(index=index, hint=hint, hint_term=hint_term):
                other.heard_s = now_s
                other.refused(index, self._log.last_before(hint, hint_term) + 1)
            case Heard(sent_s=sent_s):
                other.heard_s = now_s
                other.beat_s = max(other.beat_s, sent_s)
                self._renew()
                self._look_after(message.sender, other, sent_s)
            case AskLast(index=index, life=life):
                other.match = 0
                other.probe(min(index, self._log.last) + 1)
                self._send(Last(self._own, message.sender, self._term, self._log.last, life))
        if other.next <= self._log.last and message.sender in self.others:
            self._fill(message.sender)
        if self._handing_to:
            self._hand_over()

    def _look_after(self, name: str, other: Progress, beat_s: float) -> None:
        """Whatever was sent before that beat may be lost: so something is sent that tells."""
        if other.asked_s < beat_s:
            other.asked_s = -math.inf
        if other.mode is Mode.SNAPSHOT:
            self._send(TakeSnapshot(self._own, name, self._term, self._log.base.index))
        elif other.match < self._log.last:
            if other.mode is Mode.STREAM and not other.may_send:
                other.ahead.popleft()
            self._fill(name, is_sign=True)

    # ---------------------------------------------------------------------------------------------- time

    def tick(self, now_s: float) -> None:
        if (stalled_s := now_s - self._now_s) > STALL_S:
            for other in self.others.values():
                other.heard_s += stalled_s
        self._now_s = now_s
        if now_s - self._beaten_s >= BEAT_S:
            self._beat()
        if self._of_most(lambda one: one.heard_s, math.inf) < now_s - ALONE_S:
            self.is_over = True
        if now_s >= self._hand_over_until_s:
            self.is_over |= self.has_handed_over
            self._handing_to, self._hand_over_until_s = "", math.inf
        if self.may_change_members:
            self._promote()

    def _beat(self) -> None:
        self._beaten_s = self._now_s
        for name, other in self.others.items():
            committed = min(other.match, self._log.committed)
            self._send(Beat(self._own, name, self._term, self._now_s, committed))

    def _renew(self) -> None:
        if not self.has_handed_over:
            self.sure_until_s = self._of_most(lambda one: one.beat_s, math.inf) + LEASE_S

    # ------------------------------------------------------------------------------------------- members

    def _promote(self) -> None:
        """Have a learner vote that has caught up."""
        log = self._log
        for member in log.members:
            if not member.votes and self.has_caught_up(member.name):
                self.change_members(tuple(Member(one.peer, votes=one.votes or one is member) for one in log.members))
                return

    def is_ready_for(self, members: Members) -> bool:
        """Whether most voters among these are there, and have about all entries. Else the group could neither have them
        nor go back, once this member is gone."""
        ready = [name for name in voters(members) if name == self._own or self.has_caught_up(name)]
        return len(ready) > len(voters(members)) // 2

    def has_caught_up(self, name: str) -> bool:
        """Whether it is there, and has about all entries."""
        other = self.others.get(name)
        if other is None or other.mode is not Mode.STREAM:
            return False
        return other.match + _CAUGHT_UP >= self._log.last and other.heard_s > self._now_s - SILENCE_S

    def change_members(self, members: Members) -> int:
        """They differ from the present ones in one. Where it `may_change_members`, and `is_ready_for` them; its
        entry."""
        self.add(Entry(self._log.last + 1, self._term, members=members))
        return self._log.last

    def hand_over_to(self, name: str, now_s: float) -> None:
        """Have this voter lead, once it has all entries; there are no new ones meanwhile. Where it has not caught up
        in time, nothing has changed."""
        self._now_s = now_s
        self._handing_to = name
        self._hand_over_until_s = now_s + HAND_OVER_S
        self._hand_over()

    def _hand_over(self) -> None:
        if not self.has_handed_over and not self.is_over:
            other = self.others.get(self._handing_to)
            if other is not None and other.match == self._log.last:
                self.has_handed_over = True  # first: from now on the others elect whatever they have heard
                self.sure_until_s = -math.inf
                self._send(HandOver(self._own, self._handing_to, self._term))
