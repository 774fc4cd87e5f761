"""The membership of a Raft group."""

from __future__ import annotations

from typing import Literal

import msgspec

from dfslib.errors import InvalidArgument

Role = Literal["leader", "follower", "learner"]


class Peer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A namenode. The operator chooses `id`, from 1 up, and the other members reach it at `url`.

    `folder` is the random id of its data directory and serves as its name in the group, so a new directory is a new
    member. It is empty for an expected namenode, which becomes a member when it first answers.
    """

    id: int
    url: str
    folder: str


class Member(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member of a Raft group.

    `votes` is false for a learner, which counts in neither elections nor commits until it has caught up.
    """

    peer: Peer
    votes: bool = True

    @property
    def name(self) -> str:
        return self.peer.folder


Members = tuple[Member, ...]


class MemberStatus(msgspec.Struct, frozen=True):
    """A member's status. A field is None if it is unknown here.

    `index` is the end of its log. `lag` counts the entries that its log lacks, or on a follower those that its own
    store lacks. `silent_s` is the time since its last message.
    """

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
    """Return the members that have joined, omitting those that are only configured."""
    return tuple(member for member in members if member.name)


def member_named(members: Members, name: str) -> Member | None:
    return next((member for member in members if member.name == name), None)


def with_peer(members: Members, peer: Peer) -> Members:
    """Return the members with `peer` as a learner, or with its new URL. Raises InvalidArgument if its id is taken."""
    if any(one.peer.id == peer.id and one.name != peer.folder for one in present(members)):
        raise InvalidArgument(
            f"namenode {peer.id} is already a member with a different data directory: remove it first"
        )
    if member_named(members, peer.folder) is None:
        return (*(one for one in members if one.peer.id != peer.id), Member(peer, votes=False))
    return tuple(Member(peer, one.votes) if one.name == peer.folder else one for one in members)


def without(members: Members, id: int) -> Members:
    """Return the membership without namenode `id`. Raises InvalidArgument if it is unknown or the last voter."""
    left = tuple(one for one in members if one.peer.id != id)
    if left == members:
        raise InvalidArgument(f"the group has no namenode {id}")
    if not any(one.votes for one in left):
        raise InvalidArgument("the last namenode of a group cannot be removed")
    return left
