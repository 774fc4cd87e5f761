"""The membership of a group, as operators see and change it."""

from __future__ import annotations

from typing import Protocol

from dfslib.namenode.replication.log.port import Commit
from dfslib.wire.group import GroupBody, NamenodeBody
from dfslib.wire.namenodes import PeerBody


class Members(Protocol):
    """The interface for listing and changing the namenodes of a group.

    Only the leader knows the state of all members and may change them. Implemented in raft_members.py and
    by_database.py.
    """

    def status(self) -> GroupBody: ...

    @property
    def quorum(self) -> int:
        """The number of namenodes that a commit needs."""
        ...

    async def add(self, peer: PeerBody) -> None:
        """Add a running namenode whose folder is empty, unless it is a member. Raises InvalidArgument, Unavailable."""
        ...

    async def remove(self, id: int) -> None:
        """Remove a member. Raises NotFound, InvalidArgument if it is the last one, or Unavailable."""
        ...

    async def transfer(self, id: int) -> None:
        """Drain the changes and make a member the leader. Raises InvalidArgument, or Unavailable if it is not ready."""
        ...

    async def give_way(self, successor: NamenodeBody) -> None:
        """Step down at once, in favour of `successor` if the log allows a choice. Raises as `transfer`."""
        ...

    async def explain_no_leader(self) -> str:
        """Return a message for operators: which servers are unreachable, and what to do if they are lost."""
        ...

    def commits_after(self, number: int) -> list[Commit]:
        """Return the commits after `number` that this member would apply if it continued alone, in order."""
        ...

    async def go_on_alone(self) -> None:
        """Make this member a group of one, after a majority was lost for good (alone.py).

        Success raises Unavailable, because the process restarts. Raises InvalidArgument if a majority still answers or
        this store is incomplete, and OSError.
        """
        ...
