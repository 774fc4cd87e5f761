"""What members say to each other. Each knows the others by names (members.py)."""

from __future__ import annotations

import msgspec

from dfslib.namenode.log.raft.entries import Entry


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`term`: the sender's."""

    sender: str
    receiver: str
    term: int


class AskVote(Message, frozen=True, tag=1):
    """`index`, `log_term`: the last entry. `is_trial`: whether it would be elected in the next term, which has no
    consequences. `is_handed`: who leads wants it."""

    index: int
    log_term: int
    is_trial: bool
    is_handed: bool


class Vote(Message, frozen=True, tag=2):
    """For a trial `term` is that of who asked."""

    is_trial: bool


class Append(Message, frozen=True, tag=3):
    """`index`, `log_term`: the entry before `entries`. `committed`: up to where entries are there for ever."""

    index: int
    log_term: int
    committed: int
    entries: list[Entry]


class Appended(Message, frozen=True, tag=4):
    """Up to `index` the sender has on its disk what who leads has."""

    index: int


class Refused(Message, frozen=True, tag=5):
    """The entry at `index` is another one here, or none. The logs may be the same up to `hint`, where this one has an
    entry of `hint_term`."""

    index: int
    hint: int
    hint_term: int


class Beat(Message, frozen=True, tag=6):
    """A sign of life. `sent_s`: by the sender's clock."""

    sent_s: float
    committed: int


class Heard(Message, frozen=True, tag=7):
    """Of that beat."""

    sent_s: float


class Outdated(Message, frozen=True, tag=8):
    """There is a later term."""


class HandOver(Message, frozen=True, tag=9):
    """The receiver is to lead. The sender's lease has ended for good."""


class TakeSnapshot(Message, frozen=True, tag=10):
    """The sender's log begins behind `index`: what was before it is in a snapshot."""

    index: int


class AskLast(Message, frozen=True, tag=11):
    """The sender's log was damaged, and has `index` as its last entry now. `life`: of the process."""

    index: int
    life: int


class Last(Message, frozen=True, tag=12):
    """The last entry of who leads, as he was asked in that life."""

    index: int
    life: int


class Removed(Message, frozen=True, tag=13):
    """By some entry up to `index` the receiver belongs to the group no more."""

    index: int


AnyMessage = (
    AskVote
    | Vote
    | Append
    | Appended
    | Refused
    | Beat
    | Heard
    | Outdated
    | HandOver
    | TakeSnapshot
    | AskLast
    | Last
    | Removed
)


def described(message: AnyMessage) -> str:
    """For people, without names."""
    said = {name: getattr(message, name) for name in message.__struct_fields__[2:]}
    if isinstance(message, Append):
        said["entries"] = len(message.entries)
    return " ".join([type(message).__name__, *(f"{name}={value}" for name, value in said.items())])
