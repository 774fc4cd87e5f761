"""A member of the group as a state machine: what it is told goes in, what is to be done comes out.

It does no I/O and knows neither time nor chance: both are handed in. Whoever runs it (driver.py) does this in turns:

    tick, step, propose ...        something has happened
    ready() ─► messages            sent at once
            ─► write               made durable; then advance(), which gives messages that say so
    log.committed, settled         what the store may have

One write is under way at a time; what comes meanwhile is in the next one. So who leads sends its entries while its own
disk writes them, and who follows answers for many messages with one write.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from enum import Enum
from typing import NamedTuple

import msgspec

from dfslib.namenode.log.raft.entries import Base, Entries, Entry
from dfslib.namenode.log.raft.leading import Leading
from dfslib.namenode.log.raft.members import member_named, voters
from dfslib.namenode.log.raft.messages import (
    AnyMessage,
    Append,
    Appended,
    AskLast,
    AskVote,
    Beat,
    HandOver,
    Heard,
    Last,
    Outdated,
    Refused,
    Removed,
    TakeSnapshot,
    Vote,
)
from dfslib.namenode.log.raft.timing import BEAT_S, GRACE_S, SILENCE_S, STALL_S


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """What a member may never forget. `vote`: for whom it voted in that term. `is_damaged`: its log has lost entries
    that others may count on it for; until it has them again it does not vote."""

    term: int = 0
    vote: str = ""
    is_damaged: bool = False


class Write(NamedTuple):
    """To be made durable as a whole. `entries`: they take the place of all behind `before`. `is_new`: whatever was
    before them is no part of the log any more. `answers`: not to be sent before."""

    state: HardState
    before: Base
    is_new: bool
    entries: Sequence[Entry]
    answers: Sequence[AnyMessage]


class Ready(NamedTuple):
    messages: Sequence[AnyMessage]
    write: Write | None


class Stage(Enum):
    FOLLOWING = "following"
    TRYING = "trying"
    """Asks whether it would be elected."""
    ASKING = "asking"
    """For votes."""
    LEADING = "leading"


class Core:
    def __init__(
        self, own: str, state: HardState, log: Entries, patience: Callable[[], float], life: int, now_s: float
    ) -> None:
        """`own`: its name. `state`, `log`: as they are on disk. `patience`: gives a random time between SILENCE_S and
        SILENCE_MAX_S. `life`: another one for each process."""
        self.own = own
        self.state = state
        self.log = log
        self.stage = Stage.FOLLOWING
        self.leader = ""
        """Who leads, where it is known."""
        self.leading: Leading | None = None
        self.is_removed = False
        self.lacks_store = False
        """What is before the log is not in the store. Whoever runs it finds that out."""
        self._is_behind = False
        """Who leads has a snapshot, and not the next entries."""
        self._patience = patience
        self._life = life
        self._now_s = now_s
        self._heard_s = now_s
        """Of a leader, maybe: who has just started does not remember."""
        self._deadline_s = now_s + patience()
        self._has_waited = False
        self._elections = 0
        """That it has not won since it heard of a leader."""
        self._votes: set[str] = set()
        self._regained = math.inf
        """A damaged log has all that was lost once it is as that of who leads up to here."""
        self._messages: list[AnyMessage] = []
        self._answers: list[AnyMessage] = []
        self._writing: Write | None = None
        self._written = state
        """The last state that was given away to be written."""
        self._durable = state
        self._unwritten = log.last + 1
        """The first entry that was not given away to be written."""
        self._is_new_log = False
        self._durable_last = log.last

    # ----------------------------------------------------------------------------------------- for the driver

    @property
    def term(self) -> int:
        return self.state.term

    @property
    def is_writing(self) -> bool:
        return self._writing is not None

    @property
    def snapshot_wanted(self) -> bool:
        """Of who leads."""
        return (self.lacks_store or self._is_behind) and self.leader not in ("", self.own)

    @property
    def settled(self) -> int:
        """Up to here entries are there for ever, and on this disk."""
        return min(self.log.committed, self._durable_last)

    def may_answer(self, now_s: float) -> bool:
        """Whether it leads, and nobody else can at this moment."""
        return self.leading is not None and self.leading.has_begun and now_s < self.leading.sure_until_s

    def propose(self, number: int, data: bytes) -> int:
        """The index of a new entry. Only for who leads, and `takes_entries`."""
        assert self.leading is not None
        self.leading.add(Entry(self.log.last + 1, self.term, number, data))
        return self.log.last

    def ready(self) -> Ready:
        write = None
        if self._writing is None:
            answers, self._answers = self._answers, []
            if self._unwritten <= self.log.last or self.state != self._written or self._is_new_log:
                before = self.log.base_at(self._unwritten - 1)
                entries = self.log.after(before.index, 1 << 62)
                write = self._writing = Write(self.state, before, self._is_new_log, entries, answers)
                self._written, self._is_new_log = self.state, False
                self._unwritten = self.log.last + 1
            else:
                self._messages += answers
        messages, self._messages = self._messages, []
        return Ready(messages, write)

    def advance(self, now_s: float) -> None:
        """The last write is durable."""
        self._now_s = now_s
        write, self._writing = self._writing, None
        assert write is not None
        self._durable = write.state
        self._durable_last = self._unwritten - 1
        for message in write.answers:
            if message.receiver == self.own:
                self.step(message, now_s)
            else:
                self._messages.append(message)
        if self.leading is not None and write.state.term == self.term:
            self.leading.is_durable(self._durable_last)
            self._end_leading()

    def restored(self, base: Base, now_s: float) -> None:
        """The store has all up to there by a snapshot."""
        self._now_s = now_s
        self._is_behind = False
        if self.log.term_at(base.index) == base.term:
            self.lacks_store = False
            self.log.committed = max(self.log.committed, base.index)
        elif base.index > self.log.committed:
            assert self.leading is None, "who leads has every entry that is there for ever"
            self.lacks_store = False
            self.log = Entries(base)
            self._is_new_log = True
            self._unwritten = base.index + 1
            self._durable_last = min(self._durable_last, base.index)
        if self.leader and self.leader != self.own:
            self._answers.append(Appended(self.own, self.leader, self.term, self.log.committed))

    def tick(self, now_s: float, *, is_connected: bool = False) -> None:
        """To be called every BEAT_S / 2, about. `is_connected`: to `leader`, as far as it is known."""
        has_stalled, self._now_s = now_s - self._now_s > STALL_S, now_s
        if self.leading is not None:
            self.leading.tick(now_s)
            self._end_leading()
        elif now_s >= self._deadline_s + (GRACE_S if is_connected else 0) and self._may_lead:
            if has_stalled and not self._has_waited:
                self._has_waited = True  # once: what others have said meanwhile is heard before the next tick
            else:
                self._try()

    # ----------------------------------------------------------------------------------------------- elections

    @property
    def _may_lead(self) -> bool:
        """A voter, or one that was until a change that may be taken back: others may need it to go on."""
        log = self.log
        votes = self.own in log.voters or (
            log.members_since > log.committed and self.own in voters(log.base_at(log.committed).members)
        )
        return votes and not self.state.is_damaged and not self.lacks_store and not self.is_removed

    @property
    def _is_true_to_a_leader(self) -> bool:
        if self.leading is not None:
            return not self.leading.has_handed_over
        return self._now_s < self._heard_s + SILENCE_S

    def _try(self) -> None:
        """Ask first whether an election would lead anywhere: one that does not would end the term of who leads."""
        self.stage, self.leader = Stage.TRYING, ""
        self._deadline_s = self._now_s + 2 * BEAT_S
        self._votes = set()
        self._ask(self._messages, is_trial=True, is_handed=False)
        self._voted_by(self.own)

    def _elect(self, *, is_handed: bool) -> None:
        self._elections += 1
        self.stage, self.leader = Stage.ASKING, ""
        self.state = HardState(self.term + 1, self.own)
        # Soon, since who asks at the same time as another one gets no votes; then later, since disks may be slow.
        self._deadline_s = self._now_s + self._patience() * min(2.0**self._elections / 8, 4.0)
        self._votes = set()
        self._ask(self._answers, is_trial=False, is_handed=is_handed)
        self._answers.append(Vote(self.own, self.own, self.term, is_trial=False))

    def _ask(self, outgoing: list[AnyMessage], *, is_trial: bool, is_handed: bool) -> None:
        last, last_term = self.log.last, self.log.last_term
        for name in self.log.voters:
            if name != self.own:
                outgoing.append(AskVote(self.own, name, self.term, last, last_term, is_trial, is_handed))

    def _voted_by(self, name: str) -> None:
        self._votes.add(name)
        electors = self.log.voters
        if len(self._votes.intersection(electors)) <= len(electors) // 2:
            return
        if self.stage is Stage.TRYING:
            self._elect(is_handed=False)
        else:
            self.stage, self.leader = Stage.LEADING, self.own
            self.leading = Leading(self.own, self.term, self.log, self._send, self._now_s)

    def _send(self, message: AnyMessage) -> None:
        self._messages.append(message)

    def _asked(self, message: AskVote) -> None:
        if not message.is_handed and self._is_true_to_a_leader:
            if self.leading is not None and message.sender not in self.leading.others and self.leading.has_begun:
                self._messages.append(Removed(self.own, message.sender, self.term, self.log.committed))
            return
        if message.term < self.term:
            self._answers.append(Outdated(self.own, message.sender, self.term))
            return
        fits = (message.log_term, message.index) >= (self.log.last_term, self.log.last) and not self.state.is_damaged
        if message.is_trial:
            if fits:
                self._deadline_s = max(self._deadline_s, self._now_s + 2 * BEAT_S)  # one after the other
                self._messages.append(Vote(self.own, message.sender, message.term, is_trial=True))
            elif self.stage is Stage.FOLLOWING:
                # this one has more, and nobody leads: it is to try
                self._deadline_s = min(self._deadline_s, self._now_s)
            return
        if message.term > self.term:
            self._follow(message.term)
        if fits and self.state.vote in ("", message.sender):
            self.state = HardState(self.term, message.sender)
            self._follow(self.term)
            self._answers.append(Vote(self.own, message.sender, self.term, is_trial=False))

    def _follow(self, term: int, leader: str = "") -> None:
        if term > self.term:
            self.state = HardState(term, "", self.state.is_damaged)
        self.stage, self.leader, self.leading = Stage.FOLLOWING, leader, None
        self._deadline_s = self._now_s + self._patience()

    def _end_leading(self) -> None:
        if self.leading is not None and self.leading.is_over:
            log = self.log
            self.is_removed = log.members_since <= log.committed and member_named(log.members, self.own) is None
            self._follow(self.term)

    # ------------------------------------------------------------------------------------------------ messages

    def step(self, message: AnyMessage, now_s: float) -> None:
        self._now_s = now_s
        if isinstance(message, AskVote):
            self._asked(message)
            return
        if message.term > self.term:
            again_s = self._deadline_s if self.stage is Stage.TRYING else math.inf
            self._follow(message.term)
            self._deadline_s = min(self._deadline_s, again_s)  # it is not worse a leader for that
        if message.term < self.term:
            if isinstance(message, Append | Beat | TakeSnapshot):
                self._answers.append(Outdated(self.own, message.sender, self.term))
            return
        match message:
            case Append() | Beat() | TakeSnapshot() | Last():
                self._hear(message)
            case Vote(is_trial=is_trial):
                if self.stage is (Stage.TRYING if is_trial else Stage.ASKING):
                    self._voted_by(message.sender)
            case HandOver():
                if self._may_lead and self.leading is None:
                    self._elect(is_handed=True)
            case Removed(index=index):
                self.is_removed |= index >= self.log.members_since
            case _:
                if self.leading is not None:
                    self.leading.step(message, now_s)
                    self._end_leading()

    def _hear(self, message: Append | Beat | TakeSnapshot | Last) -> None:
        """Of who leads in this term."""
        assert self.leading is None, "two lead in one term"
        if self.stage is not Stage.FOLLOWING:
            self._follow(self.term)
        self.leader = message.sender
        self._elections = 0
        self._has_waited = False
        self._heard_s = self._now_s
        self._deadline_s = self._now_s + self._patience()
        match message:
            case Append():
                self._append(message)
            case Beat(sent_s=sent_s, committed=committed):
                self._learn_committed(committed)
                # It says nothing of the log, and does not wait for a slow disk.
                is_known = self._durable.term == self.term
                (self._messages if is_known else self._answers).append(
                    Heard(self.own, message.sender, self.term, sent_s)
                )
                if self.state.is_damaged:
                    self._messages.append(AskLast(self.own, message.sender, self.term, self.log.last, self._life))
            case TakeSnapshot(index=index):
                if self.log.committed >= index:
                    self._answers.append(Appended(self.own, message.sender, self.term, self.log.committed))
                else:
                    self._is_behind = True
            case Last(index=index, life=life):
                if life == self._life:
                    self._regained = min(self._regained, index)

    def _learn_committed(self, committed: int) -> None:
        """A beat names only entries that this member has confirmed. A folder that was put back to an older copy lacks
        them, or has an earlier leader's in their place. A log that ends in this term has none of those."""
        if committed > self.log.last:
            self.state = HardState(self.term, self.state.vote, is_damaged=True)
        elif not self.state.is_damaged and self.log.last_term == self.term:
            self.log.committed = max(self.log.committed, committed)

    def _append(self, message: Append) -> None:
        log = self.log
        if message.index < log.base.index:
            self._answers.append(Appended(self.own, message.sender, self.term, log.committed))
            return
        if log.term_at(message.index) != message.log_term:
            hint = log.last_before(message.index, message.log_term)
            refusal = Refused(self.own, message.sender, self.term, message.index, hint, log.term_at(hint) or 0)
            self._answers.append(refusal)
            return
        new = [entry for entry in message.entries if log.term_at(entry.index) != entry.term]
        if new:
            if new[0].index <= log.last:
                log.cut(new[0].index)
                self._unwritten = min(self._unwritten, new[0].index)
                self._durable_last = min(self._durable_last, new[0].index - 1)
            log.append(new)
        last = message.index + len(message.entries)
        log.committed = max(log.committed, min(message.committed, last))
        self._is_behind = False
        self._answers.append(Appended(self.own, message.sender, self.term, last))
        if self.state.is_damaged and last >= self._regained:
            self.state = HardState(self.term, self.state.vote)
