"""What a datanode that follows the log is still to be sent.

Filled by whoever writes the files beside the store, emptied on the event loop.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from dfslib.errors import Unavailable
from dfslib.namenode.store.checkpoint_format import Commit, lineage_in
from dfslib.runtime.executor import Executor
from dfslib.wire.log import BATCH_BYTES, Append, Change, Keep
from dfslib.wire.positions import Position

_BYTES_MAX: Final = 64 << 20


class Gap(Exception):
    """Commits are missing that no datanode has: nothing is gained by sending later ones, and no datanode has failed."""


def position_of(name: str, commit: Commit | None) -> str:
    """What a commit in the file of that name leads to; empty where that is not known."""
    head = None if commit is None else lineage_in(commit)
    return "" if head is None else str(Position(int(name[:6]), head.number, head.run, head.chain))


class LogQueue:
    """A `recent.Mirror`. `bytes`: of the records that wait."""

    def __init__(self, connection: str, executor: Executor) -> None:
        """Files of a connection have its name in theirs, and are no other one's."""
        self._connection = connection
        self._lock = executor.lock()
        self._waiting: deque[tuple[Change, int]] = deque()
        """With the number of the commit that it brings, or 0."""
        self._broken: Exception | None = None
        self.bytes = 0

    def named(self, name: str) -> str:
        return f"{name}-{self._connection}"

    def appended(self, name: str, record: bytes, commit: Commit | None) -> None:
        append = Append(self.named(name), [record], position_of(name, commit))
        with self._lock:
            self._waiting.append((append, 0 if commit is None else commit[0]))
            self.bytes += len(record)
            if self.bytes > _BYTES_MAX:
                self._broken = Unavailable("it takes the log too slowly")
                self._waiting.clear()

    def given_up(self, names: list[str]) -> None:
        with self._lock:
            self._waiting.append((Keep([self.named(name) for name in names]), 0))

    def missed(self) -> None:
        self._broken = Gap()

    def take(self) -> tuple[list[Change], int]:
        """What is to be sent next, and the number of the last commit in it, or 0. Raises Gap; Unavailable where too
        much has waited."""
        taken: list[Change] = []
        size = last = 0
        with self._lock:
            if self._broken is not None:
                raise self._broken
            while self._waiting and size < BATCH_BYTES:
                change, number = self._waiting.popleft()
                last = number or last
                size += len(change.records[0]) if isinstance(change, Append) else 0
                taken.append(change)
            self.bytes -= size
            return taken, last
