"""File locks of mounts, taken as real locks on the exporter so that local programs see them.

Each holder has its own open file, since both flock(2) locks and F_OFD_SETLK locks belong to one. The latter conflict
with ordinary fcntl(2) locks. Nothing blocks here: a client that wants to wait polls.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from dfslib.errors import LockLost, TooManyLocks
from dfslib.export.changes import Changes
from dfslib.export.folder import disk_errors
from dfslib.model import User
from dfslib.runtime.executor import Executor
from dfslib.wire import exports as wire
from dfslib.wire.session import LOCK_END

_HOLDERS_MAX: Final = 1000
"""Limit across all clients; each holder uses a file descriptor."""
_FLOCK: Final = struct.Struct("hhqqi4x")
"""struct flock of fcntl(2): type, whence, start, length, process."""


class _Holder(NamedTuple):
    ino: int
    owner: int
    flock: bool


class Locks:
    """The fcntl and flock locks that the exporter holds on local files for one mount. Thread-safe."""

    def __init__(self, slots: threading.Semaphore, executor: Executor) -> None:
        """Start without locks. `slots` limits the number of lock holders across all mounts."""
        self._slots = slots
        self._files: dict[_Holder, int] = {}
        self._mutex = executor.lock()

    @property
    def are_held(self) -> bool:
        return bool(self._files)

    def run(self, changes: Changes, operation: wire.Locking, user: User | None) -> wire.Result:
        """Set, release or test a lock. Raises DfsError."""
        with self._mutex:
            match operation:
                case wire.SetLock():
                    return self._set(changes, operation, user)
                case wire.Unlock():
                    return self._unlock(operation)
                case wire.GetLock():
                    return self._find(changes, operation, user)

    def close(self) -> None:
        """Release all locks."""
        with self._mutex:
            for holder in list(self._files):
                self._drop(holder)

    def _drop(self, holder: _Holder) -> None:
        os.close(self._files.pop(holder))
        self._slots.release()

    def _set(self, changes: Changes, operation: wire.SetLock, user: User | None) -> wire.Found:
        holder = _Holder(operation.ino, operation.owner, operation.flock)
        is_new = holder not in self._files
        if is_new:
            if not self._slots.acquire(blocking=False):
                raise TooManyLocks
            try:
                is_open = operation.write and not operation.flock  # fcntl(2) requires a writable descriptor
                self._files[holder] = changes.open_to_lock(operation.path, operation.ino, user, is_open=is_open)
            except BaseException:
                self._slots.release()
                raise
        file = self._files[holder]
        try:
            with disk_errors():
                if operation.flock:
                    fcntl.flock(file, (fcntl.LOCK_EX if operation.write else fcntl.LOCK_SH) | fcntl.LOCK_NB)
                else:
                    _lock(file, fcntl.F_OFD_SETLK, _kind(operation), operation)
                return wire.Found(changes.folder.attr(file))
        except BaseException:
            if is_new:
                self._drop(holder)
            raise

    def _unlock(self, operation: wire.Unlock) -> wire.Done:
        holder = _Holder(operation.ino, operation.owner, operation.flock)
        if holder not in self._files:
            return wire.Done()
        if operation.flock or (operation.start, operation.end) == (0, LOCK_END):
            self._drop(holder)
        else:
            with disk_errors():
                _lock(self._files[holder], fcntl.F_OFD_SETLK, fcntl.F_UNLCK, operation)
        return wire.Done()

    def _find(self, changes: Changes, operation: wire.GetLock, user: User | None) -> wire.HeldLock | wire.Done:
        own = self._files.get(_Holder(operation.ino, operation.owner, flock=False))
        file = changes.open_to_lock(operation.path, operation.ino, user) if own is None else own
        try:
            with disk_errors():
                found = _lock(file, fcntl.F_OFD_GETLK, _kind(operation), operation)
        finally:
            if own is None:
                os.close(file)
        kind, _, start, length, _ = _FLOCK.unpack(found)
        if kind == fcntl.F_UNLCK:
            return wire.Done()
        return wire.HeldLock(kind == fcntl.F_WRLCK, start, start + length - 1 if length else LOCK_END)


def _kind(operation: wire.SetLock | wire.GetLock) -> int:
    return fcntl.F_WRLCK if operation.write else fcntl.F_RDLCK


def _lock(file: int, command: int, kind: int, operation: wire.Locking) -> bytes:
    length = 0 if operation.end == LOCK_END else operation.end - operation.start + 1
    return fcntl.fcntl(file, command, _FLOCK.pack(kind, os.SEEK_SET, operation.start, length, 0))


class _Client:
    def __init__(self, locks: Locks) -> None:
        self.locks = locks
        self.connections = 0
        self.end: asyncio.TimerHandle | None = None


class Clients:
    """Tracks the connected mounts and the file locks that each holds. Event loop only."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._slots = executor.semaphore(_HOLDERS_MAX)
        self._known: dict[str, _Client] = {}

    @contextmanager
    def connected(self, name: str, *, holds: bool) -> Iterator[Locks]:
        """Register a client's connection for the duration of a `with` block, and yield the client's file locks.

        The locks are released KEPT_S seconds after the client's last connection closes.

        Raises LockLost if the client claims to hold locks that are gone.
        """
        client = self._known.get(name)
        if client is None:
            if holds:
                raise LockLost
            client = self._known[name] = _Client(Locks(self._slots, self._executor))
        if client.end is not None:
            client.end.cancel()
        client.connections += 1
        try:
            yield client.locks
        finally:
            client.connections -= 1
            if not client.connections:
                kept_s = wire.KEPT_S if client.locks.are_held else 0
                client.end = asyncio.get_running_loop().call_later(kept_s, self._forget, name)

    def _forget(self, name: str) -> None:
        self._known.pop(name).locks.close()

    def close(self) -> None:
        for name, client in list(self._known.items()):
            if client.end is not None:
                client.end.cancel()
            self._forget(name)
