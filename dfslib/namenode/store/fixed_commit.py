"""A store whose commits are synced many at a time, since a log beside it has them: the last one that no power cut takes
back, and how the store goes back to it.

LMDB writes a commit to free pages and then one of its two first pages, the metas, which makes it valid. Without a sync
the disk may have the meta and not the pages. But LMDB gives no page away that a reader may see: pages that a commit
frees are used again only where no reader is at that commit or before it (mdb.c, mdb_page_alloc). So a commit is fixed
by a reader that stays at it, a sync, and a copy of the metas as they were. With these in their place the store is as it
was, whatever the disk has of the commits behind it.

    commit.fixed    the copy, in a frame (wire/frames.py); there from before the first commit that is not synced by
                    itself until the store is closed, with all of it on the disk
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import Any, Final

import lmdb

from dfslib.errors import NoSpace
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.disk import NO_SPACE, Disk
from dfslib.runtime.executor import Executor
from dfslib.wire.frames import frame, read_frames

FIXED: Final = "commit.fixed"
LOCKS: Final = "lock.mdb"
"""Who reads which snapshot; made anew by whoever opens the store first, so that it holds nothing of worth."""
METAS: Final = 2
_METAS_MAX: Final = METAS << 16
_COMMITS: Final = 100
"""Then another one is fixed: that takes some 10 ms, and until then the file grows by all pages that are written."""
_BYTES: Final = 8 << 20
"""The same, of what the commits write."""
_COMMITS_MAX: Final = 1000
_BYTES_MAX: Final = 64 << 20
"""Commits wait for a sync that takes longer than these."""


class FixedCommit:
    """For the thread that commits."""

    def __init__(self, store: Path, env: Any, disk: Disk, executor: Executor) -> None:
        """`env` has this file, and does not sync by itself. Raises lmdb.Error, NoSpace, OSError."""
        self._store = store
        self._env = env
        self._disk = disk
        self._executor = executor
        self._commits = self._bytes = 0
        """Behind the one that was to be fixed last."""
        self._next: _Fixing | None = None
        self._failure: lmdb.Error | None = None
        """Of a sync: another one may succeed, and not have written what this one was to write."""
        self._fixed = _Fixing(store, env, disk, executor)
        self._fixed.run()
        self._fixed.finish()

    @property
    def number(self) -> int:
        return self._fixed.number

    def committed(self, commits: int, size: int, *, sets_format: bool = False) -> None:
        """The store has so many more, which write so many bytes. `sets_format`: fix them with the next commit, so that
        an older release does not find the folder in its previous format."""
        self._commits += max(commits, _COMMITS) if sets_format else commits
        self._bytes += size

    def go_on(self, *, waits: bool = False) -> None:
        """Before each commit: have the last one fixed where there are many, while others are made unless this `waits`.
        Raises what that has raised, as the first time; then it is the one before as yet."""
        if self._failure is not None:
            raise self._failure
        are_many = self._commits >= _COMMITS_MAX or self._bytes >= _BYTES_MAX
        if self._next is not None and (are_many or self._next.is_over):
            self._adopt(self._next)
        if self._next is None and (self._commits >= _COMMITS or self._bytes >= _BYTES):
            self._commits = self._bytes = 0
            self._next = _Fixing(self._store, self._env, self._disk, self._executor)
            if waits:
                self._next.run()
                self._adopt(self._next)
            else:
                self._next.start()

    def fix_last(self) -> None:
        """Make the last commit the fixed one, and wait for that. Raises as `go_on`."""
        if self._next is not None:
            self._adopt(self._next)
        self._commits = max(self._commits, _COMMITS)
        self.go_on(waits=True)

    @contextmanager
    def without_reader(self) -> Iterator[None]:
        """Close the reader that protects the fixed commit, so that the map can be replaced. Call `fix_last` first, and
        commit nothing in between: the new reader then sees the same commit."""
        self._fixed.release()
        try:
            yield
        finally:
            try:
                self._fixed.hold()
            except lmdb.Error as error:
                self._failure = error
                raise

    def _adopt(self, fixing: _Fixing) -> None:
        self._next = None
        try:
            fixing.finish()
        except lmdb.Error as error:
            self._failure = error
            raise
        except Exception:
            self._commits = max(self._commits, _COMMITS)  # at once again
            raise
        self._fixed.release()
        self._fixed = fixing

    def close(self) -> None:
        """Close the store, with all of it on the disk. Raises lmdb.Error, NoSpace, OSError: then it goes back to this
        commit."""
        try:
            if self._next is not None:
                self._adopt(self._next)
            if self._failure is not None:
                raise self._failure
            self._disk.sync_store(self._env)
        finally:
            self.give_up()
        forget(self._store, self._disk)

    def give_up(self) -> None:
        """Close the store, which goes back to this commit."""
        if self._next is not None:
            self._next.wait()
        self._env.close()


class _Fixing:
    """The last commit is going to be fixed."""

    def __init__(self, store: Path, env: Any, disk: Disk, executor: Executor) -> None:
        self._disk = disk
        self._executor = executor
        self._path = store.with_name(FIXED)
        self._env = env
        with store.open("rb") as file:
            self._metas = file.read(METAS * env.stat()["psize"])
        self._reader = Reader(env)
        self.number: Final[int] = LmdbTxn(self._reader.txn).number
        self._error: Exception | None = None
        self._is_done = executor.event()

    def start(self) -> None:
        self._executor.thread(self.run, "metadata sync", daemon=True).start()

    def run(self) -> None:
        try:
            self._disk.sync_store(self._env)
            self._disk.replace_file(self._path, frame(self._metas))
        except Exception as error:  # noqa: BLE001 - who commits is told
            self._error = error
        finally:
            self._is_done.set()

    @property
    def is_over(self) -> bool:
        return self._is_done.is_set()

    def wait(self) -> None:
        self._is_done.wait()

    def finish(self) -> None:
        """Wait for it. Raises lmdb.Error where what was committed is not written, NoSpace, OSError."""
        self.wait()
        if self._error is not None:
            self.release()
            if isinstance(self._error, OSError) and self._error.errno in NO_SPACE:
                raise NoSpace("the namenode's disk is full") from self._error
            raise self._error

    def hold(self) -> None:
        """Undo `release`, while this is still the last commit."""
        self._reader = Reader(self._env)

    def release(self) -> None:
        """Another one is fixed."""
        self._reader.close()


def go_back(store: Path, disk: Disk) -> str:
    """Have a store that nobody has open end with its fixed commit, if it has one; what is wrong where that cannot be.
    Ends the same wherever it is broken off. Raises OSError."""
    path = store.with_name(FIXED)
    if not path.exists():
        return ""
    if not store.exists():  # it was taken away, and another one may come
        forget(store, disk)
        return ""
    metas = next(read_frames(BytesIO(path.read_bytes()), _METAS_MAX), None)
    if metas is None:
        return f"{FIXED} is damaged, and the store may lack any part of its last commits"
    # Whoever still reads the store has the old locks open, in which LMDB notes the last commit.
    store.with_name(LOCKS).unlink(missing_ok=True)
    with store.open("r+b") as file:
        file.write(metas)
        file.flush()
        disk.sync_file(file.fileno())
    return ""


def forget(store: Path, disk: Disk) -> None:
    """It has no such commit any more, or is gone. Raises OSError."""
    path = store.with_name(FIXED)
    if path.exists():
        path.unlink()
        disk.sync_directory(path.parent)
