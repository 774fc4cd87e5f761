"""Who is told of commits, each on its own: one that fails takes nothing from the others."""

from __future__ import annotations

import logging
from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence, ValuesView
from functools import cached_property

from dfslib.namenode.metadata.engine import Follower, Journal, ReadTxn, Upcoming, Watch, Writes
from dfslib.runtime.executor import Executor

log = logging.getLogger("dfs.metadata")


class LazyWrites(Mapping[bytes, bytes | None]):
    """The `Writes` of a commit with many keys, for a listener that mostly does not look at them."""

    def __init__(self, make: Callable[[], dict[bytes, bytes]]) -> None:
        self._make = make

    @cached_property
    def _by_key(self) -> dict[bytes, bytes]:
        return self._make()

    def __getitem__(self, key: bytes) -> bytes:
        return self._by_key[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._by_key)

    def __len__(self) -> int:
        return len(self._by_key)

    def items(self) -> ItemsView[bytes, bytes]:
        return self._by_key.items()

    def values(self) -> ValuesView[bytes]:
        return self._by_key.values()


class Listeners:
    """What every engine does of `MetadataEngine.journal`, `watch` and `follow`."""

    def __init__(self, executor: Executor) -> None:
        self.journal: Journal | None = None
        self.watches: list[Watch] = []
        self.follower: Follower | None = None
        self._lock = executor.lock()
        self._untold: tuple[int, Sequence[tuple[object, Writes]]] | None = None
        """The number and the transactions of the commit that is being made, until the watches have heard of it."""

    def prepare(self, commit: Upcoming, each: Sequence[tuple[object, Writes]]) -> None:
        """Of a commit that is going to be durable, unless it fails; `each`: the changes of its transactions."""
        self._untold = commit.head.number, each
        if self.follower is not None:
            try:
                self.follower.upcoming(commit)
            except Exception:
                log.exception("the follower of commits failed at commit %d", commit.head.number)

    def before_reading(self, snapshot: ReadTxn) -> None:
        """In any thread. A reader may see a commit long before the thread that made it has told of it."""
        if self._untold is not None:
            self._tell_watches(snapshot.number)

    def tell(self, number: int, writes: Writes) -> None:
        """Of commit `number`, durable by now: `writes` are all its changes."""
        if self.follower is not None:
            try:
                self.follower.committed(number)
            except Exception:
                log.exception("the follower of commits failed behind commit %d", number)
        if self.journal is not None:
            try:
                self.journal(number, writes)
            except Exception:
                log.exception("the journal of commits failed at commit %d", number)
        self._tell_watches(number)

    def _tell_watches(self, number: int) -> None:
        """Of that commit, unless they have heard of it."""
        with self._lock:
            untold = self._untold
            if untold is None or untold[0] != number:
                return
            for watch in self.watches:
                try:
                    watch(untold[1])
                except Exception:
                    log.exception("the watch of commits failed at commit %d", number)
            self._untold = None
