"""The leader's part of the Raft core: replication, commit index, lease and membership changes. It does no I/O."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from dfslib.namenode.replication.raft.entries import Entries, Entry
from dfslib.namenode.replication.raft.members import Member, Members, member_named, present, voters
from dfslib.namenode.replication.raft.messages import (
    AnyMessage,
    Append,
    Appended,
    AskLast,
    Beat,
    BeatReply,
    HandOver,
    Last,
    Refused,
    Removed,
    TakeSnapshot,
)
from dfslib.namenode.replication.raft.progress import Mode, Progress
from dfslib.namenode.replication.raft.timing import (
    ALONE_S,
    APPEND_BYTES,
    BEAT_S,
    HAND_OVER_S,
    LEASE_S,
    SILENCE_S,
    STALL_S,
)

_CAUGHT_UP: Final = 16
"""A learner becomes a voter when it lacks at most this many entries."""


class Leading:
    def __init__(self, own: str, term: int, log: Entries, send: Callable[[AnyMessage], None], now_s: float) -> None:
        """Become the leader of `term`. `send` may transmit messages at once, because the term is already durable."""
        self._own = own
        self._term = term
        self._log = log
        self._send = send
        self._now_s = self._beaten_s = now_s
        self._handing_to = ""
        self._hand_over_until_s = math.inf
        self.has_handed_over = False
        """The successor may be elected at any moment."""
        self.has_begun = False
        """An entry of this term is committed, so this leader knows all committed entries."""
        self.lease_until_s = -math.inf
        """The end of the lease. No other leader can be elected before it, because a majority is bound to this one."""
        self.is_over = False
        self.others = {
            member.name: Progress(log.last + 1, now_s) for member in present(log.members) if member.name != own
        }
        self._own_match = 0
        self._changed_at = log.members_since
        """The index of an uncommitted membership change, or 0."""
        self.add(Entry(log.last + 1, term))  # committing it commits the entries of earlier terms
        self._renew_lease()
        self._beat()

    # ------------------------------------------------------------------------------------------- entries

    @property
    def takes_entries(self) -> bool:
        return not self._handing_to and not self.is_over

    @property
    def may_change_members(self) -> bool:
        """Whether a membership change may start: one at a time, and only after a commit in this term.

        Otherwise two majorities could be disjoint (Ongaro, 2015: bug in single-server membership changes).
        """
        return self.takes_entries and self.has_begun and not self._changed_at

    def add(self, entry: Entry) -> None:
        self._log.append([entry])
        for member in present(entry.members or ()):
            if member.name != self._own and member.name not in self.others:
                self.others[member.name] = Progress(self._log.last, self._now_s)
        if entry.members is not None:
            self._changed_at = entry.index
            self._renew_lease()
        for name in self.others:
            self._fill(name)

    def is_durable(self, index: int) -> None:
        """Report that the entries up to `index` are on the leader's own disk."""
        self._own_match = index
        self._advance_commit()

    def _advance_commit(self) -> None:
        """Advance the commit index.

        A majority does not commit an entry of an earlier term, because another leader could still replace it (Raft,
        figure 8).
        """
        log = self._log
        index = int(self._majority_value(lambda one: one.match, self._own_match))
        if index <= log.committed or log.term_at(index) != self._term:
            return
        log.committed = index
        self.has_begun = True
        if 0 < self._changed_at <= index:
            self._changed_at = 0
            self._drop_removed()

    def _majority_value(self, what: Callable[[Progress], float], own: float) -> float:
        """Return the greatest value that a majority of the voters has reached."""
        names = self._log.voters
        return sorted((own if name == self._own else what(self.others[name]) for name in names), reverse=True)[
            len(names) // 2
        ]

    @property
    def awaited(self) -> Sequence[str]:
        """The followers to send entries to without delay: the most up-to-date ones that complete a majority.

        Before the first commit of this term, these are all voting followers.
        """
        others = [name for name in self._log.voters if name != self._own]
        if not self.has_begun:
            return others
        others.sort(key=lambda name: -self.others[name].match)
        return others[: (len(others) + 1) // 2]

    def _drop_removed(self) -> None:
        """Notify and forget the members whose removal is committed. If the leader is one of them, hand over."""
        log = self._log
        members = log.members
        for name in [name for name in self.others if member_named(members, name) is None]:
            del self.others[name]
            self._send(Removed(self._own, name, self._term, log.committed))
        if member_named(members, self._own) is None and not self.is_over:
            following = max(log.voters, key=lambda name: self.others[name].match)
            self._send(HandOver(self._own, following, self._term))
            self.is_over = True

    def _fill(self, name: str, *, even_if_empty: bool = False) -> None:
        """Send the entries that a follower may lack, within its window. With `even_if_empty`, always send a message."""
        log, other = self._log, self.others[name]
        while other.may_send and (other.mode is Mode.PROBE or other.next <= log.last or even_if_empty):
            even_if_empty = False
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
        """Handle a follower's message of this term."""
        self._now_s = now_s
        other = self.others.get(message.sender)
        if other is None:
            return
        match message:
            case Appended(index=index):
                other.last_contact_s = now_s
                if other.appended(index) and index > self._log.committed:
                    self._advance_commit()
            case Refused(index=index, hint=hint, hint_term=hint_term):
                other.last_contact_s = now_s
                other.refused(index, self._log.last_before(hint, hint_term) + 1)
            case BeatReply(sent_s=sent_s):
                other.last_contact_s = now_s
                other.beat_s = max(other.beat_s, sent_s)
                self._renew_lease()
                self._resend_lost(message.sender, other, sent_s)
            case AskLast(index=index, life=life):
                other.match = 0
                other.probe(min(index, self._log.last) + 1)
                self._send(Last(self._own, message.sender, self._term, self._log.last, life))
        if other.next <= self._log.last and message.sender in self.others:
            self._fill(message.sender)
        if self._handing_to:
            self._hand_over()

    def _resend_lost(self, name: str, other: Progress, beat_s: float) -> None:
        """Resend entries after a heartbeat's reply, since anything unanswered from before the heartbeat may be lost."""
        if other.asked_s < beat_s:
            other.asked_s = -math.inf
        if other.mode is Mode.SNAPSHOT:
            self._send(TakeSnapshot(self._own, name, self._term, self._log.base.index))
        elif other.match < self._log.last:
            if other.mode is Mode.STREAM and not other.may_send:
                other.ahead.popleft()
            self._fill(name, even_if_empty=True)

    # ---------------------------------------------------------------------------------------------- time

    def tick(self, now_s: float) -> None:
        if (stalled_s := now_s - self._now_s) > STALL_S:
            for other in self.others.values():
                other.last_contact_s += stalled_s
        self._now_s = now_s
        if now_s - self._beaten_s >= BEAT_S:
            self._beat()
        if self._majority_value(lambda one: one.last_contact_s, math.inf) < now_s - ALONE_S:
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

    def _renew_lease(self) -> None:
        if not self.has_handed_over:
            self.lease_until_s = self._majority_value(lambda one: one.beat_s, math.inf) + LEASE_S

    # ------------------------------------------------------------------------------------------- members

    def _promote(self) -> None:
        """Make one learner that has caught up a voter."""
        log = self._log
        for member in log.members:
            if not member.votes and self.has_caught_up(member.name):
                self.change_members(tuple(Member(one.peer, votes=one.votes or one is member) for one in log.members))
                return

    def is_ready_for(self, members: Members) -> bool:
        """Return whether a majority of the voters in `members` is reachable and has caught up.

        Otherwise the group could neither commit nor undo the change after losing this leader.
        """
        ready = [name for name in voters(members) if name == self._own or self.has_caught_up(name)]
        return len(ready) > len(voters(members)) // 2

    def has_caught_up(self, name: str) -> bool:
        """Return whether a member is reachable and has nearly all entries."""
        other = self.others.get(name)
        if other is None or other.mode is not Mode.STREAM:
            return False
        return other.match + _CAUGHT_UP >= self._log.last and other.last_contact_s > self._now_s - SILENCE_S

    def change_members(self, members: Members) -> int:
        """Append a change of one member and return its index. Requires `may_change_members` and `is_ready_for`."""
        self.add(Entry(self._log.last + 1, self._term, members=members))
        return self._log.last

    def hand_over_to(self, name: str, now_s: float) -> None:
        """Transfer leadership to a voter once it has all entries, and accept none meanwhile.

        If it does not catch up in time, this member remains the leader.
        """
        self._now_s = now_s
        self._handing_to = name
        self._hand_over_until_s = now_s + HAND_OVER_S
        self._hand_over()

    def _hand_over(self) -> None:
        if not self.has_handed_over and not self.is_over:
            other = self.others.get(self._handing_to)
            if other is not None and other.match == self._log.last:
                self.has_handed_over = True  # first, because from now on the others vote regardless of the lease
                self.lease_until_s = -math.inf
                self._send(HandOver(self._own, self._handing_to, self._term))
