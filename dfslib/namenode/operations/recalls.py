"""The interface through which `Service` recalls the leases of mounts before it changes what they cover."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from dfslib.model import InodeId
from dfslib.namenode.operations.learned import Name
from dfslib.tree.transactions.engine import Txn

Leased = InodeId | Name
"""What a read lease covers: a file, or a directory entry."""


class Change:
    """Tracks one request's conflicts with the leases of mounts, across all attempts of its transaction.

    `by` identifies the caller (`Context.by`). `noted` holds the files and entries that the request is known to change.
    `was_held` is set once a lease has blocked it. `departures` holds the directories that it takes out of the scopes of
    mounts, by session id.
    """

    def __init__(self, by: object) -> None:
        self.by = by
        self.noted: set[Leased] = set()
        self.was_held = False
        self.departures: dict[str, list[InodeId]] = {}


class Held(Exception):
    """Aborts a transaction that conflicts with leases.

    `holders` maps session ids to their conflicting read leases. `directories` are leased to other mounts.
    """

    def __init__(self, holders: Mapping[str, Sequence[Leased]], directories: Sequence[InodeId] = ()) -> None:
        super().__init__("the change conflicts with leases of other mounts")
        self.holders = holders
        self.directories = directories


class Recalls(Protocol):
    def require_free(self, txn: Txn, change: Change) -> None:
        """Raise Held if the transaction conflicts with a lease. Call this at its end, in its thread."""
        ...

    async def recall(self, held: Held, change: Change) -> None:
        """Recall the conflicting leases, and return once they no longer block the change."""
        ...

    def over(self, change: Change) -> None:
        """Allow read leases again on what `change` affects, possibly after a delay.

        Call this once its transaction is abandoned, or is committed and reported to the commit observers.
        """
        ...
