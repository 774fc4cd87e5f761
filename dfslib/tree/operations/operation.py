"""Base classes of operations and queries: immutable values that are run in a transaction.

They describe a request and hold no state of the tree. Everything is looked up in the transaction that runs them.
"""

from __future__ import annotations

from typing import ClassVar, Generic, NamedTuple, TypeVar, cast

import msgspec

from dfslib.model import Attr, User
from dfslib.tree.transactions.engine import ReadTxn, Txn

T_co = TypeVar("T_co", covariant=True)
AnyTxn = TypeVar("AnyTxn", bound=ReadTxn)


class Done(NamedTuple):
    """The result of an operation: the attributes to return, if any, and whether it created an entry.

    In a versioned bucket, `version_id` is the version that it has made, changed or deleted, which may be a marker.
    """

    attr: Attr | None
    created: bool = False
    version_id: str = ""
    is_marker: bool = False


class Operation(msgspec.Struct, frozen=True):
    """A change to the tree. It may be run several times, and each run sees the changes that others made meanwhile."""

    replaces_files: ClassVar[bool] = False
    """Whether it writes whole files as new inodes, which is refused for a running program like any other write."""
    checks_scope: ClassVar[bool] = False
    """Whether it names no path, and checks the scope of its client's token itself."""

    @property
    def is_long(self) -> bool:
        """Whether it is known to read too much for the event loop, where it would be interrupted and run again."""
        return False

    def run(self, txn: Txn, now_ns: int) -> Done:
        """Apply the change at the time `now_ns`, in nanoseconds since the epoch. A DfsError rolls it back."""
        raise NotImplementedError


class Query(msgspec.Struct, Generic[T_co], frozen=True):
    """A read-only request."""

    shows_ancestors: ClassVar[bool] = False
    """Whether a client may run it on a literal path above its scope. It then shows only what leads there."""

    def read(self, txn: ReadTxn) -> T_co:
        """Return the answer from this snapshot. Raises DfsError."""
        raise NotImplementedError


class UserView:
    """The base of transactions that enforce the permissions of `user` on the transaction `whole` (access/views.py)."""

    user: User
    whole: ReadTxn


def user_of(txn: ReadTxn) -> User | None:
    """Return the user for whom an operation or query runs, or None for root."""
    return txn.user if isinstance(txn, UserView) else None


def unrestricted(txn: AnyTxn) -> AnyTxn:
    """Return the same transaction without permission checks, for writes that follow from one that is checked."""
    return cast(AnyTxn, txn.whole) if isinstance(txn, UserView) else txn
