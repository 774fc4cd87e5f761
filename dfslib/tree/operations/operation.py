"""Base classes of operations and queries: immutable values that are run in a transaction.

They describe a request and hold no state of the tree. Everything is looked up in the transaction that runs them.
"""

from __future__ import annotations

from typing import Generic, NamedTuple, TypeVar

import msgspec

from dfslib.model import Attr
from dfslib.tree.transactions.engine import ReadTxn, Txn

T_co = TypeVar("T_co", covariant=True)


class Done(NamedTuple):
    """The result of an operation: the attributes to return, if any, and whether it created an entry."""

    attr: Attr | None
    created: bool = False


class Operation(msgspec.Struct, frozen=True):
    """A change to the tree. It may be run several times, and each run sees the changes that others made meanwhile."""

    def run(self, txn: Txn, now_ns: int) -> Done:
        """Apply the change at the time `now_ns`, in nanoseconds since the epoch. A DfsError rolls it back."""
        raise NotImplementedError


class Query(msgspec.Struct, Generic[T_co], frozen=True):
    """A read-only request."""

    def read(self, txn: ReadTxn) -> T_co:
        """Return the answer from this snapshot. Raises DfsError."""
        raise NotImplementedError
