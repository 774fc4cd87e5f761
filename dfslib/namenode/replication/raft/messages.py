"""The Raft messages. Members are addressed by name (members.py)."""

from __future__ import annotations

import msgspec

from dfslib.namenode.replication.raft.entries import Entry


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The base class of Raft messages. `term` is the sender's current term."""

    sender: str
    receiver: str
    term: int


class AskVote(Message, frozen=True, tag=1):
    """A request for a vote. `index` and `log_term` describe the candidate's last entry.

    `is_trial` marks a pre-vote, which changes no state. `is_handed` means that the leader has asked for this election.
    """

    index: int
    log_term: int
    is_trial: bool
    is_handed: bool


class Vote(Message, frozen=True, tag=2):
    """A granted vote. In a pre-vote, `term` is the candidate's."""

    is_trial: bool


class Append(Message, frozen=True, tag=3):
    """Entries to append after the one at `index` with `log_term`. `committed` is the leader's commit index."""

    index: int
    log_term: int
    committed: int
    entries: list[Entry]


class Appended(Message, frozen=True, tag=4):
    """A follower's acknowledgement that its log durably matches the leader's up to `index`."""

    index: int


class Refused(Message, frozen=True, tag=5):
    """A follower's rejection of an append, because its entry at `index` is missing or differs.

    The logs may match up to `hint`, which has `hint_term`.
    """

    index: int
    hint: int
    hint_term: int


class Beat(Message, frozen=True, tag=6):
    """A heartbeat. `sent_s` is by the sender's clock."""

    sent_s: float
    committed: int


class BeatReply(Message, frozen=True, tag=7):
    """The reply to the heartbeat sent at `sent_s`."""

    sent_s: float


class Outdated(Message, frozen=True, tag=8):
    """The reply to a message from an older term, which makes its receiver adopt the newer term."""


class HandOver(Message, frozen=True, tag=9):
    """The leader's request that the receiver start an election now (TimeoutNow). It has given up its lease."""


class TakeSnapshot(Message, frozen=True, tag=10):
    """The leader's notice that a follower needs a snapshot, because the log is trimmed up to `index`."""

    index: int


class AskLast(Message, frozen=True, tag=11):
    """A request for the leader's last index, from a follower whose damaged log now ends at `index`.

    `life` identifies the follower's process.
    """

    index: int
    life: int


class Last(Message, frozen=True, tag=12):
    """The reply to `AskLast`: the leader's last index."""

    index: int
    life: int


class Removed(Message, frozen=True, tag=13):
    """A notice that the receiver was removed from the group by an entry at or before `index`."""

    index: int


AnyMessage = (
    AskVote
    | Vote
    | Append
    | Appended
    | Refused
    | Beat
    | BeatReply
    | Outdated
    | HandOver
    | TakeSnapshot
    | AskLast
    | Last
    | Removed
)


def described(message: AnyMessage) -> str:
    """Format a message for the debug log, without the members' names."""
    fields = {name: getattr(message, name) for name in message.__struct_fields__[2:]}
    if isinstance(message, Append):
        fields["entries"] = len(message.entries)
    return " ".join([type(message).__name__, *(f"{name}={value}" for name, value in fields.items())])
