"""One Raft member as a state machine without I/O. The caller (driver.py) supplies time and randomness, and repeats:

    tick, step, propose ...        report an event
    ready() ─► messages            send them at once
            ─► write               make it durable, then call advance(), which releases the replies that depend on it
    log.committed, settled         apply entries up to here to the store

Only one write is in progress at a time, and the next one collects everything that arrives meanwhile. So the leader
sends entries while its own disk writes them, and a follower answers many messages with one write.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from enum import Enum
from typing import NamedTuple

import msgspec

from dfslib.namenode.replication.raft.entries import Base, Entries, Entry
from dfslib.namenode.replication.raft.leading import Leading
from dfslib.namenode.replication.raft.members import member_named, voters
from dfslib.namenode.replication.raft.messages import (
    AnyMessage,
    Append,
    Appended,
    AskLast,
    AskVote,
    Beat,
    BeatReply,
    HandOver,
    Last,
    Outdated,
    Refused,
    Removed,
    TakeSnapshot,
    Vote,
)
from dfslib.namenode.replication.raft.timing import BEAT_S, GRACE_S, SILENCE_S, STALL_S


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """The state that must survive a crash.

    `vote` is the member voted for in `term`. `is_damaged` means that the log has lost entries that it may have
    acknowledged; the member does not vote until it has them again.
    """

    term: int = 0
    vote: str = ""
    is_damaged: bool = False


class Write(NamedTuple):
    """An update of the Raft log and hard state that must be written to disk atomically.

    `entries` replace everything after `before`. With `is_new`, all earlier entries are discarded too. `answers` may be
    sent only after the write.
    """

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
    """Pre-vote: it asks whether it would win an election."""
    ASKING = "asking"
    """It is a candidate and requests votes."""
    LEADING = "leading"


class Core:
    def __init__(
        self, own: str, state: HardState, log: Entries, election_timeout: Callable[[], float], life: int, now_s: float
    ) -> None:
        """Start as a follower named `own`, with the `state` and `log` read from disk.

        `election_timeout` returns a random time between SILENCE_S and SILENCE_MAX_S. `life` is unique to this process.
        """
        self.own = own
        self.state = state
        self.log = log
        self.stage = Stage.FOLLOWING
        self.leader = ""
        """The leader's name, or empty if it is unknown."""
        self.leading: Leading | None = None
        self.is_removed = False
        self.lacks_store = False
        """The store lacks commits from before the start of the log. The driver sets this."""
        self._is_behind = False
        """The leader no longer has the entries that this member needs next."""
        self._election_timeout = election_timeout
        self._life = life
        self._now_s = now_s
        self._last_contact_s = now_s
        """When a leader was last heard. A member that has just started assumes that this was a moment ago."""
        self._deadline_s = now_s + election_timeout()
        self._has_waited = False
        self._elections = 0
        """Elections started since a leader was last heard."""
        self._votes: set[str] = set()
        self._repaired_at = math.inf
        """A damaged log is repaired once it matches the leader's up to this index."""
        self._messages: list[AnyMessage] = []
        self._answers: list[AnyMessage] = []
        self._writing: Write | None = None
        self._written = state
        """The last state handed out for writing."""
        self._durable = state
        self._unwritten = log.last + 1
        """The first entry not yet handed out for writing."""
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
        """Whether this member needs a snapshot from the leader."""
        return (self.lacks_store or self._is_behind) and self.leader not in ("", self.own)

    @property
    def settled(self) -> int:
        """The last entry that is both committed and on this member's disk."""
        return min(self.log.committed, self._durable_last)

    def may_answer(self, now_s: float) -> bool:
        """Return whether this member leads and its lease excludes any other leader."""
        return self.leading is not None and self.leading.has_begun and now_s < self.leading.lease_until_s

    def propose(self, number: int, data: bytes) -> int:
        """Append an entry and return its index. Only a leader that `takes_entries` may call this."""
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
        """Report that the last write is durable."""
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
        """Report that the store has installed a snapshot up to `base`."""
        self._now_s = now_s
        self._is_behind = False
        if self.log.term_at(base.index) == base.term:
            self.lacks_store = False
            self.log.committed = max(self.log.committed, base.index)
        elif base.index > self.log.committed:
            assert self.leading is None, "the leader has every committed entry"
            self.lacks_store = False
            self.log = Entries(base)
            self._is_new_log = True
            self._unwritten = base.index + 1
            self._durable_last = min(self._durable_last, base.index)
        if self.leader and self.leader != self.own:
            self._answers.append(Appended(self.own, self.leader, self.term, self.log.committed))

    def tick(self, now_s: float, *, is_connected: bool = False) -> None:
        """Advance the time, about every BEAT_S / 2. `is_connected` says whether the leader's connection is open."""
        has_stalled, self._now_s = now_s - self._now_s > STALL_S, now_s
        if self.leading is not None:
            self.leading.tick(now_s)
            self._end_leading()
        elif now_s >= self._deadline_s + (GRACE_S if is_connected else 0) and self._may_lead:
            if has_stalled and not self._has_waited:
                # once only: the messages that arrived during the stall are read before the next tick
                self._has_waited = True
            else:
                self._start_pre_vote()

    # ----------------------------------------------------------------------------------------------- elections

    @property
    def _may_lead(self) -> bool:
        """Whether this member may stand for election: it is a voter, and its log and store are intact.

        A voter whose removal is not yet committed still counts, because the group may need it.
        """
        log = self.log
        votes = self.own in log.voters or (
            log.members_since > log.committed and self.own in voters(log.base_at(log.committed).members)
        )
        return votes and not self.state.is_damaged and not self.lacks_store and not self.is_removed

    @property
    def _is_bound_to_leader(self) -> bool:
        if self.leading is not None:
            return not self.leading.has_handed_over
        return self._now_s < self._last_contact_s + SILENCE_S

    def _start_pre_vote(self) -> None:
        """Start a pre-vote, so that an election that cannot succeed does not end the current leader's term."""
        self.stage, self.leader = Stage.TRYING, ""
        self._deadline_s = self._now_s + 2 * BEAT_S
        self._votes = set()
        self._ask(self._messages, is_trial=True, is_handed=False)
        self._voted_by(self.own)

    def _elect(self, *, is_handed: bool) -> None:
        self._elections += 1
        self.stage, self.leader = Stage.ASKING, ""
        self.state = HardState(self.term + 1, self.own)
        # Retry soon after a split vote, and back off after that, because disks may be slow.
        self._deadline_s = self._now_s + self._election_timeout() * min(2.0**self._elections / 8, 4.0)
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

    def _handle_vote_request(self, message: AskVote) -> None:
        if not message.is_handed and self._is_bound_to_leader:
            if self.leading is not None and message.sender not in self.leading.others and self.leading.has_begun:
                self._messages.append(Removed(self.own, message.sender, self.term, self.log.committed))
            return
        if message.term < self.term:
            self._answers.append(Outdated(self.own, message.sender, self.term))
            return
        is_up_to_date = (message.log_term, message.index) >= (
            self.log.last_term,
            self.log.last,
        ) and not self.state.is_damaged
        if message.is_trial:
            if is_up_to_date:
                self._deadline_s = max(self._deadline_s, self._now_s + 2 * BEAT_S)  # let that candidate go first
                self._messages.append(Vote(self.own, message.sender, message.term, is_trial=True))
            elif self.stage is Stage.FOLLOWING:
                # There is no leader and this log is newer, so start a pre-vote now.
                self._deadline_s = min(self._deadline_s, self._now_s)
            return
        if message.term > self.term:
            self._follow(message.term)
        if is_up_to_date and self.state.vote in ("", message.sender):
            self.state = HardState(self.term, message.sender)
            self._follow(self.term)
            self._answers.append(Vote(self.own, message.sender, self.term, is_trial=False))

    def _follow(self, term: int, leader: str = "") -> None:
        if term > self.term:
            self.state = HardState(term, "", self.state.is_damaged)
        self.stage, self.leader, self.leading = Stage.FOLLOWING, leader, None
        self._deadline_s = self._now_s + self._election_timeout()

    def _end_leading(self) -> None:
        if self.leading is not None and self.leading.is_over:
            log = self.log
            self.is_removed = log.members_since <= log.committed and member_named(log.members, self.own) is None
            self._follow(self.term)

    # ------------------------------------------------------------------------------------------------ messages

    def step(self, message: AnyMessage, now_s: float) -> None:
        self._now_s = now_s
        if isinstance(message, AskVote):
            self._handle_vote_request(message)
            return
        if message.term > self.term:
            again_s = self._deadline_s if self.stage is Stage.TRYING else math.inf
            self._follow(message.term)
            self._deadline_s = min(self._deadline_s, again_s)  # an outdated term does not delay its next pre-vote
        if message.term < self.term:
            if isinstance(message, Append | Beat | TakeSnapshot):
                self._answers.append(Outdated(self.own, message.sender, self.term))
            return
        match message:
            case Append() | Beat() | TakeSnapshot() | Last():
                self._handle_leader_message(message)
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

    def _handle_leader_message(self, message: Append | Beat | TakeSnapshot | Last) -> None:
        """Handle a message from the leader of the current term."""
        assert self.leading is None, "two leaders in one term"
        if self.stage is not Stage.FOLLOWING:
            self._follow(self.term)
        self.leader = message.sender
        self._elections = 0
        self._has_waited = False
        self._last_contact_s = self._now_s
        self._deadline_s = self._now_s + self._election_timeout()
        match message:
            case Append():
                self._append(message)
            case Beat(sent_s=sent_s, committed=committed):
                self._learn_committed(committed)
                # The reply says nothing about the log, so it need not wait for a slow disk.
                is_known = self._durable.term == self.term
                (self._messages if is_known else self._answers).append(
                    BeatReply(self.own, message.sender, self.term, sent_s)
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
                    self._repaired_at = min(self._repaired_at, index)

    def _learn_committed(self, committed: int) -> None:
        """Update the commit index from a heartbeat, or mark the log as damaged if it ends before that index.

        The leader sends only an index that this member has acknowledged. But a folder restored from an older copy may
        lack those entries, or have an earlier leader's in their place. The latter is impossible if the log ends in the
        current term.
        """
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
        if self.state.is_damaged and last >= self._repaired_at:
            self.state = HardState(self.term, self.state.vote)
