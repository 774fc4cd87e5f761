"""A member's metadata as it would go on alone with it: its store, and over that the commits that only its log has.

A start takes the store back to its fixed commit, and only a leader brings it forward. So without a leader the store by
itself may lack the last changes, among them the cluster's record and its tokens.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from dfslib.namenode.group.replica import StoreReplica
from dfslib.namenode.log.encoding import decode_writes
from dfslib.namenode.log.port import Commit, Members
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.store.memtable import Overlay

T = TypeVar("T")


class LoggedStore:
    """A MetadataReader of a follower's store plus the commits that only its log has. Use it on the event loop.

    Only a leader makes a follower apply its log. So without one, the store alone may lack the last changes, such as the
    cluster's record and its tokens.
    """

    def __init__(self, replica: StoreReplica, members: Members) -> None:
        self._replica = replica
        self._members = members
        self._commits: list[Commit] = []
        self._writes: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] = []
        """The writes of `_commits`, and their sorted keys. They are cached, because unauthenticated requests read them.
        """

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """Return `fn`'s result. Raises what `fn` raises, or InputOutput."""
        return self._replica.read(lambda store: fn(self._over(store)))

    def _over(self, store: ReadTxn) -> ReadTxn:
        commits = self._members.commits_behind(store.number)
        if commits != self._commits:
            self._writes = {key: value for commit in commits for key, value in decode_writes(commit.data).items()}
            self._keys, self._commits = sorted(self._writes), commits
        return Overlay(store, commits[-1].number, self._writes, self._keys) if commits else store
