"""Lends readers a view of the last commit: an LMDB snapshot, a cache of its values, and the memtable on top.

A view outlives the read, so the next one opens no LMDB transaction, and adds only the commits that are new to it. One
thread has it at a time, so it is updated in place and read without a lock. Views end with each LMDB transaction, about
once a second, so their caches are never stale and they keep no pages from being reused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from dfslib.errors import Unavailable
from dfslib.namenode.store.read_cache import CachedTxn
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.hash_chain import LINEAGE
from dfslib.tree.transactions.memtable import EMPTY, Memtable
from dfslib.tree.transactions.overlay import Overlay

_IDLE_MAX: Final = 4
"""The event loop and the commit thread need one each. Each idle view holds one of LMDB's 126 reader slots."""
_STOPPING: Final = "the namenode is stopping"


class View(Overlay):
    """A `ReadTxn` of one LMDB transaction and the commits after it. It raises as `LmdbTxn`."""

    def __init__(self, env: Any, check_file: Callable[[], None]) -> None:
        check_file()
        self._reader = Reader(env)
        try:
            self.store: Final = CachedTxn(self._reader.txn, check_file)
            self.base: Final = self.store.get(LINEAGE)
            self.txn_id: Final[int] = self._reader.txn.id()
        except BaseException:
            self._reader.close()
            raise
        super().__init__(self.store, self.store.number)
        self.generation = 0

    def close(self) -> None:
        self.store.close()
        self._reader.close()


class Views:
    """The views of an LMDB environment. Any thread may call the methods."""

    def __init__(self, env: Any, executor: Executor, check_file: Callable[[], None]) -> None:
        """`check_file` is called before a reader first touches LMDB's file, which a cached read never does."""
        self._check_file = check_file
        self._env = env
        self.memtable: Memtable = EMPTY
        """The commits after LMDB's last. The thread that applies commits replaces it."""
        self._lock = executor.reentrant_lock()
        """Guards the fields below."""
        self._returned = executor.condition(self._lock)
        self._idle: list[View] = []
        self._lent = 0
        self._txn_id = 0
        """Of the LMDB transaction that the newest view was opened on."""
        self._generation = 0
        """Views of earlier generations are not lent again."""
        self._is_awaited = self._is_closed = False

    def take(self) -> View:
        """Return a view of the last commit, for `release`. Raises as `LmdbTxn`, and Unavailable after `close`."""
        with self._lock:
            if self._is_closed:
                raise Unavailable(_STOPPING)
            memtable = self.memtable
            view = self._idle.pop() if self._idle else self._open()
            self._lent += 1
        if memtable.last > view.number and memtable.base == view.base:  # otherwise LMDB has these commits
            view.writes.update(memtable.writes(view.number))
            view.number = memtable.last
        view.store.has_read_file = False
        return view

    def _open(self) -> View:
        view = View(self._env, self._check_file)
        if view.txn_id != self._txn_id:  # a flush has just ended, and no later read may see less than this one
            self._txn_id, self._generation = view.txn_id, self._generation + 1
        view.generation = self._generation
        return view

    def release(self, view: View) -> None:
        with self._lock:
            if view.generation == self._generation and len(self._idle) < _IDLE_MAX:
                self._idle.append(view)
            else:
                view.close()
            self._lent -= 1
            if self._is_awaited:
                self._returned.notify_all()

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Count the block as a read, for a thread that opens its own LMDB snapshots. Raises as `take`."""
        with self._lock:
            if self._is_closed:
                raise Unavailable(_STOPPING)
            self._lent += 1
        try:
            yield
        finally:
            with self._returned:
                self._lent -= 1
                self._returned.notify_all()

    def retire(self) -> None:
        """Lend none of the present views again, because LMDB has changed or may be damaged."""
        with self._lock:
            self._generation += 1
            while self._idle:
                self._idle.pop().close()

    @contextmanager
    def exclusive(self, timeout_s: float | None) -> Iterator[bool]:
        """Wait until no view is open, and yield whether that happened in time. Readers wait during the block.

        They do not wait before it, because the event loop would then wait for the longest read.
        """
        with self._returned:
            self._is_awaited = True
            is_unread = self._returned.wait_for(lambda: not self._lent, timeout_s)
            self._is_awaited = False
            if is_unread:
                self.retire()
            yield is_unread

    def forget_dead_readers(self) -> None:
        """Release the snapshots of processes that died while reading, so that their pages can be reused."""
        with self._lock:
            self._env.reader_check()

    def close(self) -> None:
        """Wait for the running reads, and refuse later ones.

        LMDB runs without the GIL, so closing it earlier could unmap what a reader is reading.
        """
        with self._lock:
            self._is_closed = True
        with self.exclusive(None):
            pass
