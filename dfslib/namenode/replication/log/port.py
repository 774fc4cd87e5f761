"""The interface of the metadata log, through which every commit is made durable.

    transactions ─► Record ─► CommitLog.append ─► the store ─► replies

The back ends differ only in their commit rule, which decides when `append` returns:

    local.py     a single namenode     the local disk has the record
    raft/        DFS_PEERS             a majority of the members has it
    database/    DFS_LOG_URL           Redis or PostgreSQL has it

Each keeps the records in order, gives a store those it lacks after a restart, keeps all that were not trimmed, and
fences a second writer: by the folder's lock, the Raft term or the database's epoch. tests/contract/test_log.py checks
this for all of them. shared.py adds what followers and elections need.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

import msgspec

from dfslib.tree.transactions.history import Lineage


class Deposed(Exception):
    """This namenode is no longer the leader, and cannot append. Its last append may or may not be in the log."""


class Commit(NamedTuple):
    """A commit as other namenodes receive it: its number and its encoded writes (encoding.py)."""

    number: int
    data: bytes


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A commit as it is recorded in the log of the namenode that made it.

    `before` is the hash chain of the previous commit, and `data` its encoded writes (encoding.py). `changes` is what
    the event feed needs in addition; it is None while nobody watches, and is never sent to another machine.
    """

    head: Lineage
    before: bytes
    data: bytes
    changes: bytes | None = None


class CommitLog(Protocol):
    """The interface through which the commit thread makes commits durable in a log."""

    @property
    def is_shared(self) -> bool:
        """Whether other namenodes apply the same commits."""
        ...

    @property
    def is_replayed(self) -> bool:
        """Whether the log is in the store's folder and is replayed after a crash, so that LMDB may lag behind it."""
        ...

    def continues(self, record: Record) -> bool:
        """Return whether the record follows the last one in the log."""
        ...

    def reserve(self, record: Record, header: Callable[[], bytes] | None) -> bool:
        """Prepare to append the record. Return False if there is no space.

        `header` supplies the header of a new segment. Without it, return False rather than write to the disk.
        """
        ...

    def submit(self, record: Record, done: Callable[[Exception | None], None]) -> bool:
        """Start an `append` on the event loop, and call `done` there. Return False if it needs a thread instead."""
        ...

    def append(self, record: Record, written: Callable[[], None]) -> None:
        """Append the reserved record, and return when it is durable.

        `written` may be called earlier, once only a power cut can lose the record. After an error the record may or
        may not be in the log, and nothing more may be appended.
        """
        ...

    def trim(self, number: int) -> None:
        """Allow the log to drop the commits up to this one."""
        ...
