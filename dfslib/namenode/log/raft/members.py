"""Who belongs to a group."""

from __future__ import annotations

from typing import Literal

import msgspec

from dfslib.errors import InvalidArgument

Role = Literal["leader", "follower", "learner"]


class Peer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`id`: chosen by an operator, of 1 and more. `url`: where the others reach it. `folder`: the random id of its data
    directory, which is its name in the group: with another directory it is another member. Empty of who is expected: it
    is added as it comes, and is no member before."""

    id: int
    url: str
    folder: str


class Member(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`votes`: it elects, and counts for what is kept for ever. A learner does not, until it has caught up."""

    peer: Peer
    votes: bool = True

    @property
    def name(self) -> str:
        return self.peer.folder


Members = tuple[Member, ...]


class Standing(msgspec.Struct, frozen=True):
    """`term`: of the group. `index`: how far its log goes; `lag`: entries that it does not have yet, of this member
    while it follows: in its store. `silent_s`: since it was heard. None where nobody here knows."""

    id: int
    url: str
    role: Role
    term: int
    index: int | None
    lag: int | None
    silent_s: float | None = None


def voters(members: Members) -> list[str]:
    return [member.name for member in members if member.votes]


def present(members: Members) -> Members:
    """Without those who are expected."""
    return tuple(member for member in members if member.name)


def member_named(members: Members, name: str) -> Member | None:
    return next((member for member in members if member.name == name), None)


def with_peer(members: Members, peer: Peer) -> Members:
    """It learns first; one that is there has its new url from now on. Raises InvalidArgument where another one has its
    id."""
    if any(one.peer.id == peer.id and one.name != peer.folder for one in present(members)):
        raise InvalidArgument(f"namenode {peer.id} has another data directory: remove it first")
    if member_named(members, peer.folder) is None:
        return (*(one for one in members if one.peer.id != peer.id), Member(peer, votes=False))
    return tuple(Member(peer, one.votes) if one.name == peer.folder else one for one in members)


def without(members: Members, id: int) -> Members:
    """Raises InvalidArgument where it is none of them, or the last that votes."""
    left = tuple(one for one in members if one.peer.id != id)
    if left == members:
        raise InvalidArgument(f"the group has no namenode {id}")
    if not any(one.votes for one in left):
        raise InvalidArgument("the last namenode of a group cannot be removed")
    return left
