"""Sends cache invalidations to the kernel from dedicated threads, and registers passthrough backing files.

Writing a notification blocks while the kernel holds a lock that it needs: a directory's during a lookup, a page's
during a read. Those locks are released only when the event loop replies, so the loop must never write one itself.

Inode invalidations and dentry expiries are each written in order, but by separate threads: a request that holds an
inode may wait for an inode invalidation, while a rename that waits for that inode holds a directory. Size updates have
a third thread, so that an open that needs only a size does not wait for the pages of other files.

Changed names are dropped by several threads, one directory each. A program that waits for another mount's lease can
hold a directory's lock for a minute, and the names of other directories must not stay stale meanwhile.

Threads start on demand and end when idle, so an idle mount has none. Mounts do not lend them to one another, because
one that waits for the cluster would then keep the others' caches stale.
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
import weakref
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
"""Errors that mean there is nothing to invalidate: the kernel does not know the inode or name, or has unmounted."""

_DROPPING_THREADS: Final = 8
"""Names are still dropped while fewer directories than this are locked."""
_IDLE_S: Final = 10.0
"""Threads end after at most twice this time without work."""

_Message = Sequence[bytes | mmap.mmap]
"""The pieces of one notification."""
_Queue = queue.SimpleQueue[tuple[Iterable[_Message], asyncio.Future[None]] | None]
"""Messages to write, with the future to complete afterwards. None stops the thread."""


class Device:
    """The descriptor of `/dev/fuse`, which is closed when the last thread drops its reference to this object.

    Otherwise a late reply or notification could go to another file that has reused the number.
    """

    def __init__(self, descriptor: int) -> None:
        self.descriptor: Final = descriptor
        weakref.finalize(self, os.close, descriptor)

    def disconnect(self) -> None:
        """End the connection, and discard what is written from now on."""
        nowhere = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        os.dup2(nowhere, self.descriptor, inheritable=False)
        os.close(nowhere)


class KernelBackings:
    """Implements `filesystem.Backings`. Needs root."""

    def __init__(self, device: int) -> None:
        self._device = device

    def add(self, descriptor: int) -> int:
        if self._device < 0:
            raise OSError(errno.ENODEV, "the mount has ended")
        asked = bytearray(fuse.BACKING_MAP.pack(descriptor, 0, 0))
        # with immutable bytes, ioctl returns the buffer
        number: int = fcntl.ioctl(self._device, fuse.BACKING_OPEN, asked)
        return number

    def remove(self, number: int) -> None:
        if self._device < 0:  # unmounting released them all
            return
        with contextlib.suppress(OSError):  # an unmount may be in progress
            fcntl.ioctl(self._device, fuse.BACKING_CLOSE, struct.pack("=I", number))

    def close(self) -> None:
        """Stop using the device, which is about to be closed."""
        self._device = -1


class _Lane:
    """Writes notifications in up to `threads_max` threads. With one thread, they are written in order."""

    def __init__(
        self, device: Device, executor: Executor, threads_max: int = 1, expected: Collection[int] = ()
    ) -> None:
        self._device: Device | None = device
        self._executor = executor
        self._threads_max = threads_max
        self._harmless = (*_GONE, *expected)
        self._loop = asyncio.get_running_loop()
        self._queue: _Queue = executor.queue()
        self._threads = 0
        self._unfinished = 0
        self._was_used = False
        self._timer: asyncio.TimerHandle | None = None
        self.last_errno = 0
        """The result of the last message that was written."""

    def put(self, messages: Iterable[_Message], done: asyncio.Future[None] | None = None) -> asyncio.Future[None]:
        """Queue messages, and return the future that completes when they are written."""
        done = done or self._loop.create_future()
        if self._device is None:
            settle(done, None)
            return done
        self._unfinished += 1
        self._was_used = True
        if self._threads < min(self._unfinished, self._threads_max):
            self._executor.thread(partial(self._run, self._device), "fuse-notify", daemon=True).start()
            self._threads += 1
            self._timer = self._timer or self._loop.call_later(_IDLE_S, self._end_if_idle)
        self._queue.put((messages, done))
        return done

    def close(self) -> None:
        """End the threads, and discard later messages."""
        self._device = None
        self._end_threads()

    def _end_threads(self) -> None:
        """Make the threads exit after what is queued. Later messages start new ones."""
        if self._timer is not None:
            self._timer.cancel()
        for _ in range(self._threads):
            self._queue.put(None)
        self._threads, self._timer = 0, None

    def _end_if_idle(self) -> None:
        if self._was_used or self._unfinished:
            self._was_used = False
            self._timer = self._loop.call_later(_IDLE_S, self._end_if_idle)
        else:
            self._end_threads()

    def _run(self, device: Device) -> None:
        while (entry := self._queue.get()) is not None:
            messages, done = entry
            for message in messages:
                try:
                    os.writev(device.descriptor, message)
                    self.last_errno = 0
                except OSError as error:
                    self.last_errno = error.errno or errno.EIO
                    if error.errno not in self._harmless:
                        log.warning(event("the kernel refused a notification", reason=error))
            try:
                self._loop.call_soon_threadsafe(self._written, done)
            except RuntimeError:  # the loop has ended
                return

    def _written(self, done: asyncio.Future[None]) -> None:
        self._unfinished -= 1
        settle(done, None)


class _Drops:
    """Passes the notifications of each directory to the threads in batches, one batch at a time."""

    def __init__(self, threads: _Lane) -> None:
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
        self._threads.put(*batch)


class KernelNotifier:
    """Implements `filesystem.Notifier`. `known` is a live view of the inodes that the kernel references.

    `root` is the mounted directory, which the kernel knows as node 1.
    """

    def __init__(
        self,
        device: Device,
        known: Collection[InodeId],
        executor: Executor,
        backings: KernelBackings | None = None,
        *,
        can_expire: bool = False,
        root: InodeId = ROOT,
    ) -> None:
        self.backings: Final = backings
        self.can_expire: Final = can_expire
        self._known = known
        self._root = root
        self._nodes = {ROOT: root, root: InodeId(fuse.ROOT_ID)}
        """The inodes whose node numbers differ. The top of the tree gets one that the kernel does not know."""
        self._unreadable = mmap.mmap(-1, 1, prot=0)
        """One unreadable byte, only for passing to the kernel. Reading it in this process causes SIGSEGV."""
        self._of_inodes = _Lane(device, executor)
        self._of_names = _Lane(device, executor)
        self._of_sizes = _Lane(device, executor, expected=[errno.EFAULT])
        self._of_drops = _Lane(device, executor, _DROPPING_THREADS)
        self._drops = _Drops(self._of_drops)
        self._of_replays = _Lane(device, executor)
        """For one task of mount/inotify. It may wait for a directory's lock, and no recall may wait behind it."""

    def invalidate_inode(self, ino: InodeId, *, attributes_only: bool = False) -> asyncio.Future[None]:
        return self._of_inodes.put([self._inode(ino, attributes_only)])

    def show_end(self, ino: InodeId, size: Callable[[], int]) -> asyncio.Future[None]:
        """Grow the kernel's cached size of a file to `size()`.

        Only NOTIFY_STORE past the end sets a size, and it does so before copying the data (fuse_notify_store in
        fs/fuse). So this stores a last byte that cannot be read, and the call fails with EFAULT. The real byte would
        have to come from a datanode, and could overwrite one that a local program has just written.
        """

        def stores() -> Iterator[_Message]:
            if end := size():
                yield _message(fuse.NOTIFY_STORE, fuse.STORE.pack(ino, end - 1, 1, 0), self._unreadable)

        return self._of_sizes.put(stores())

    def invalidate_entry(self, parent: InodeId, name: bytes, *, expire_only: bool = False) -> asyncio.Future[None]:
        return self._drops.put(parent, self._entry(parent, name, fuse.EXPIRE_ONLY if expire_only else 0))

    def expire(self, names: Sequence[tuple[InodeId, bytes]], inodes: Sequence[InodeId]) -> Awaitable[None]:
        expired = (self._entry(*name, fuse.EXPIRE_ONLY) for name in (tuple(names) if self.can_expire else ()))
        written = self._of_names.put(chain(expired, [self._inode(ino, attributes_only=True) for ino in inodes]))
        return _until_all([written, *self._drops.pending({*inodes, *(parent for parent, _ in names)})])

    def invalidate_all(self) -> asyncio.Future[None]:
        inodes = (self._root, *self._known)  # the kernel never looks up the root
        return self._of_names.put(self._inode(ino, attributes_only=False) for ino in inodes)

    def prune(self, inodes: Sequence[InodeId]) -> None:
        """Make the kernel forget those of the inodes that are not in use. Needs the minor version PRUNE_SINCE.

        Open files, working directories, mount points and their ancestors stay (d_prune_aliases in fs/dcache.c).
        """
        self._of_names.put([_prune(inodes)])

    async def prune_now(self, ino: InodeId) -> None:
        """Like `prune`, but wait until the kernel has done it."""
        await self._of_replays.put([_prune([ino])])

    async def has_entry(self, parent: InodeId, name: bytes) -> bool:
        """Return whether the kernel has this dentry, even as a negative one, and expire it. Needs `can_expire`."""
        await self._of_replays.put([self._entry(parent, name, fuse.EXPIRE_ONLY)])
        return self._of_replays.last_errno != errno.ENOENT

    def knows(self, ino: InodeId) -> bool:
        return ino == self._root or ino in self._known

    def close(self) -> None:
        """Tell the threads to exit. A write that is blocked in the kernel ends with the mount."""
        if self.backings is not None:
            self.backings.close()
        for lane in (self._of_inodes, self._of_names, self._of_sizes, self._of_drops, self._of_replays):
            lane.close()

    def _entry(self, parent: InodeId, name: bytes, flags: int) -> _Message:
        body = fuse.INVAL_ENTRY.pack(self._nodes.get(parent, parent), len(name), flags) + name + b"\0"
        return _message(fuse.NOTIFY_INVAL_ENTRY, body)

    def _inode(self, ino: InodeId, attributes_only: bool) -> _Message:
        # A negative offset means attributes alone; from 0 with no length, all pages as well.
        body = fuse.INVAL_INODE.pack(self._nodes.get(ino, ino), -1 if attributes_only else 0, 0)
        return _message(fuse.NOTIFY_INVAL_INODE, body)


async def _until_all(futures: Sequence[asyncio.Future[None]]) -> None:
    await asyncio.wait(futures)


def _prune(inodes: Sequence[InodeId]) -> _Message:
    return _message(fuse.NOTIFY_PRUNE, fuse.PRUNE.pack(len(inodes), 0, 0), struct.pack(f"={len(inodes)}Q", *inodes))


def _message(code: int, *body: bytes | mmap.mmap) -> _Message:
    return fuse.OUT_HEADER.pack(fuse.OUT_HEADER.size + sum(map(len, body)), code, 0), *body
