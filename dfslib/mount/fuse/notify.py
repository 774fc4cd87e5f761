"""What a mount tells the kernel unasked: notifications to its caches, from threads of their own, and backing files.

Writing one blocks while the kernel holds a lock that it needs: the directory's while one of its names is being looked
up, a page's while it is being read. Both end when the event loop has answered those requests, so the loop must never
wait here. Those of single inodes are written in the order in which they were asked for, and so are expiries, but apart:
a request that holds an inode waits for the first kind, and a rename that waits for the inode holds a directory. Sizes
go apart from both: an open that waits for a size alone is not to wait for all pages of other files.

Changed names are dropped by several threads, one directory each. A program that waits for another mount's lease can
hold a directory's lock for a minute, and the names of other directories must not stay stale meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import logging
import mmap
import os
import queue
import struct
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final

from dfslib.model import ROOT, InodeId
from dfslib.mount.fuse import protocol as fuse
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import settle

log = logging.getLogger("dfs.fuse")

_GONE = (errno.ENOENT, errno.ENODEV, errno.ENOTCONN, errno.EBADF)
"""The kernel does not know the inode or name (any more), or the mount is no more: nothing is left to drop."""

_DROPPING_THREADS: Final = 8
"""Names are still dropped while fewer directories than this are locked."""

_Message = Sequence[bytes | mmap.mmap]
"""The pieces of one notification."""
_Queue = queue.SimpleQueue[tuple[Iterable[_Message], asyncio.Future[None]] | None]
"""What is to be written, and what is done then; None ends the thread."""


class KernelBackings:
    """Implements `filesystem.Backings`, for root alone."""

    def __init__(self, device: int) -> None:
        self._device = device

    def add(self, descriptor: int) -> int:
        if self._device < 0:
            raise OSError(errno.ENODEV, "the mount has ended")
        asked = bytearray(fuse.BACKING_MAP.pack(descriptor, 0, 0))
        number: int = fcntl.ioctl(self._device, fuse.BACKING_OPEN, asked)  # for bytes it would give these
        return number

    def remove(self, number: int) -> None:
        if self._device < 0:  # they all have gone with the mount
            return
        with contextlib.suppress(OSError):  # it may be taken off this moment
            fcntl.ioctl(self._device, fuse.BACKING_CLOSE, struct.pack("=I", number))

    def close(self) -> None:
        """The device is going to be closed."""
        self._device = -1


class _Drops:
    """Passes the notifications of each directory to the threads in batches, one batch at a time."""

    def __init__(self, threads: _Queue) -> None:
        self._threads = threads
        self._writing: dict[InodeId, asyncio.Future[None]] = {}
        self._next: dict[InodeId, tuple[list[_Message], asyncio.Future[None]]] = {}

    def put(self, directory: InodeId, message: _Message) -> asyncio.Future[None]:
        if directory not in self._next:
            self._next[directory] = [], asyncio.get_running_loop().create_future()
        messages, done = self._next[directory]
        messages.append(message)
        if directory not in self._writing:
            self._advance(directory)
        return asyncio.shield(done)

    def pending(self, directories: Collection[InodeId]) -> list[asyncio.Future[None]]:
        """Return what to wait for until the drops in these directories are written; if there are none, in all."""
        busy = [one for one in directories or self._writing if one in self._writing]
        return [asyncio.shield(self._next[one][1] if one in self._next else self._writing[one]) for one in busy]

    def _advance(self, directory: InodeId) -> None:
        if (batch := self._next.pop(directory, None)) is None:
            del self._writing[directory]
            return
        self._writing[directory] = done = batch[1]
        done.add_done_callback(lambda _: self._advance(directory))
        self._threads.put(batch)


class KernelNotifier:
    """Implements `filesystem.Notifier`. `known`: the inodes that the kernel knows."""

    def __init__(
        self,
        device: int,
        known: Collection[InodeId],
        executor: Executor,
        backings: KernelBackings | None = None,
        *,
        can_expire: bool = False,
    ) -> None:
        self.backings: Final = backings
        self.can_expire: Final = can_expire
        self._device = device
        self._known = known
        self._loop = asyncio.get_running_loop()
        self._unreadable = mmap.mmap(-1, 1, prot=0)
        """One byte, for the kernel alone: a process that reads it ends with SIGSEGV."""
        self._of_inodes: _Queue = executor.queue()
        self._of_names: _Queue = executor.queue()
        self._of_sizes: _Queue = executor.queue()
        of_drops: _Queue = executor.queue()
        self._drops = _Drops(of_drops)
        self._queues = [self._of_inodes, self._of_names, self._of_sizes, *[of_drops] * _DROPPING_THREADS]
        """One entry for each thread."""
        for waiting in self._queues:
            expected = (errno.EFAULT,) if waiting is self._of_sizes else ()
            executor.thread(partial(self._run, waiting, _GONE + expected), "fuse-notify", daemon=True).start()

    def invalidate_inode(self, ino: InodeId, *, attributes_only: bool = False) -> asyncio.Future[None]:
        return self._put(self._of_inodes, [_inode(ino, attributes_only)])

    def show_end(self, ino: InodeId, size: Callable[[], int]) -> asyncio.Future[None]:
        """No notification sets a size but the one that stores bytes past the end, and it sets the size before it copies
        them (fuse_notify_store in fs/fuse). So it is given a last byte that it cannot copy, and ends with EFAULT. The
        true byte would take a datanode, and could be stored over one that a program here has just written."""

        def stores() -> Iterator[_Message]:
            if end := size():
                yield _message(fuse.NOTIFY_STORE, fuse.STORE.pack(ino, end - 1, 1, 0), self._unreadable)

        return self._put(self._of_sizes, stores())

    def invalidate_entry(self, parent: InodeId, name: bytes) -> asyncio.Future[None]:
        return self._drops.put(parent, _entry(parent, name, 0))

    def expire(self, names: Sequence[tuple[InodeId, bytes]], inodes: Sequence[InodeId]) -> Awaitable[None]:
        expired = (_entry(*name, fuse.EXPIRE_ONLY) for name in (tuple(names) if self.can_expire else ()))
        written = self._put(self._of_names, chain(expired, [_inode(ino, attributes_only=True) for ino in inodes]))
        return _until_all([written, *self._drops.pending({*inodes, *(parent for parent, _ in names)})])

    def invalidate_all(self) -> asyncio.Future[None]:
        inodes = (ROOT, *self._known)  # the kernel never looks up the root
        return self._put(self._of_names, (_inode(ino, attributes_only=False) for ino in inodes))

    def knows(self, ino: InodeId) -> bool:
        return ino == ROOT or ino in self._known

    def close(self) -> None:
        """What is queued is dropped; one that is being written ends with the mount."""
        if self.backings is not None:
            self.backings.close()
        for waiting in self._queues:
            waiting.put(None)

    def _put(self, waiting: _Queue, messages: Iterable[_Message]) -> asyncio.Future[None]:
        done: asyncio.Future[None] = self._loop.create_future()
        waiting.put((messages, done))
        return done

    def _run(self, waiting: _Queue, harmless: Collection[int]) -> None:
        while (entry := waiting.get()) is not None:
            messages, done = entry
            for message in messages:
                try:
                    os.writev(self._device, message)
                except OSError as error:
                    if error.errno not in harmless:
                        log.warning(event("the kernel refused a notification", reason=error))
            try:
                self._loop.call_soon_threadsafe(settle, done, None)
            except RuntimeError:  # the loop has ended
                return


async def _until_all(futures: Sequence[asyncio.Future[None]]) -> None:
    await asyncio.wait(futures)


def _entry(parent: InodeId, name: bytes, flags: int) -> _Message:
    body = fuse.INVAL_ENTRY.pack(parent, len(name), flags) + name + b"\0"
    return _message(fuse.NOTIFY_INVAL_ENTRY, body)


def _inode(ino: InodeId, attributes_only: bool) -> _Message:
    # A negative offset means attributes alone; from 0 with no length, all pages as well.
    return _message(fuse.NOTIFY_INVAL_INODE, fuse.INVAL_INODE.pack(ino, -1 if attributes_only else 0, 0))


def _message(code: int, *body: bytes | mmap.mmap) -> _Message:
    return fuse.OUT_HEADER.pack(fuse.OUT_HEADER.size + sum(map(len, body)), code, 0), *body
