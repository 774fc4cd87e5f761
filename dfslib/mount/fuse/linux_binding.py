"""The default binding on Linux: speaks the FUSE protocol over `/dev/fuse` on the event loop, without libfuse.

Requests that must wait become tasks, and replies are sent in any order. The event loop must never access its own mount,
because it would wait for its own reply.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import mmap
import os
import select
import struct
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError, Stale
from dfslib.model import Buffer, InodeId
from dfslib.mount.fuse import protocol as fuse
from dfslib.mount.fuse.abort_watchdog import AbortWatchdog, open_abort
from dfslib.mount.fuse.mounting import READ_AHEAD_KIB, MountOptions, attach, unmount
from dfslib.mount.fuse.notify import KernelBackings, KernelNotifier
from dfslib.mount.fuse.protocol import Init, Op
from dfslib.mount.fuse.requests import KernelAnswer, KernelRequest, Malformed, Owners, Requests
from dfslib.runtime.eager_tasks import EagerTasks
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import device_at
from dfslib.vfs.capabilities import is_killed
from dfslib.vfs.filesystem import Caller, FileSystem, Handle, NotRevalidated

log = logging.getLogger("dfs.fuse")

_READS_PER_ROUND: Final = 16
"""Requests to read before yielding to the event loop."""
_QUEUED_MAX: Final = 1024
"""The most rounds of reading to reach a queued RELEASE. Programs keep adding requests, so the queue may never empty."""
_READ_POLL_S: Final = 0.002
"""Reads in progress are polled for, because an event for each would slow all reads."""
_LONG: Final = fuse.REQUEST_MAX // 2
"""A request of this size is a large write, which is usually followed by another."""
_PRUNE_BATCH: Final = 512
"""The kernel is asked to forget inodes whenever this many more have been returned to it beyond the limit."""
_BACKGROUND: Final = 128
"""The limit on concurrent read-ahead and direct I/O requests. The kernel's default of 12 leaves datanodes idle."""
_PIECES_MAX: Final = 512
"""The most buffers in one writev(2), whose own limit is 1024."""
_KILLED_CHECK_S: Final = 1.0
"""How often to check whether the program behind an interrupted request is being killed.

Only lock waits are interrupted by any signal. Programs that receive signals all the time (timers, children) do not
expect EINTR from close(2).
"""
_UNINTERRUPTIBLE: Final = frozenset({Op.FLUSH, Op.RELEASE, Op.RELEASEDIR})
"""Never interrupted: these release a program's handles and locks, which matters most when it is killed."""
_SPECIAL: Final = frozenset({Op.INIT, Op.INTERRUPT, Op.DESTROY})
"""Handled by the binding, without the file system."""
_OF_ANY_INODE: Final = _UNINTERRUPTIBLE | {Op.SYNCFS}
"""Served even above a mounted subdirectory. SYNCFS always names the root."""
_STOP_S: Final = 30.0
_UNMOUNTED_S: Final = 2.0
"""How long to wait for the kernel to confirm an unmount. It does not while another mount namespace has a copy."""
_HEAD: Final = fuse.IN_HEADER.size
_WRITE_HEAD: Final = _HEAD + fuse.WRITE_IN.size
_KEEPS_DENTRY: Final = errno.ENOMEM
"""Linux 5.4 answers any other error of a LOOKUP by dropping the dentry that it was revalidating, and with it the mounts
below it (fuse_dentry_revalidate). Linux 6 also spares it after EINTR, but not after EIO."""
_ENDED: Final = (errno.ENODEV, errno.EBADF)
_TRY_AGAIN: Final = (errno.EAGAIN, errno.EINTR, errno.ENOENT)
"""ENOENT means that the request was interrupted before it could be read."""


class LinuxBinding:
    """Serves one mount. `serve` runs until it is unmounted, externally or by `stop`."""

    def __init__(
        self, filesystem: FileSystem, mountpoint: Path, options: MountOptions, owners: Owners, executor: Executor
    ) -> None:
        self._fs = filesystem
        self._mountpoint = mountpoint
        self._options = options
        self._executor = executor
        self._requests = Requests(filesystem, owners)
        self._tasks = EagerTasks()
        self._device = -1
        self._own_device: str | None = None
        """`Mounted.device` of this mount."""
        self._references: dict[InodeId, int] = {}
        """The kernel's lookup count of each inode: the references returned to it, minus those it forgot. The inode
        that was returned longest ago comes first.
        """
        self._inodes_max: int | None = None
        """The limit on `_references`, if the kernel can be asked to forget inodes."""
        self._excess = 0
        """The references returned beyond that limit since the last such request."""
        self._outside: set[InodeId] = set()
        """The directories above a mounted subdirectory."""
        self._running: dict[int, asyncio.Task[None]] = {}
        self._writebacks: set[int] = set()
        """Pending WRITE requests that write back dirty pages. No program waits for these."""
        self._pending: dict[int, tuple[int, int]] = {}
        """The opcode and the calling thread of each pending request, including reads that run without a task."""
        self._idle = asyncio.Event()
        """Set when the last pending request is answered."""
        self._reads: dict[int, InodeId] = {}
        """The inode of each pending READ."""
        self._buffer = memoryview(bytearray(fuse.BUFFER_BYTES))
        self._expects_long = False
        self._attaching = asyncio.Lock()
        self._ended = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._notifier: KernelNotifier | None = None
        self._ready: Callable[[], None] = lambda: None
        filesystem.when_refused(self._refuse_all)
        filesystem.when_probed(self._receive_closes)

    async def serve(self, ready: Callable[[], None]) -> None:
        """Mount, call `ready` after INIT, and serve until unmounted. Raises the errors of `attach`."""
        self._ready = ready
        loop = self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        # mount(2) returns before the kernel sends a request, but fusermount3 may access the mount point.
        async with self._attaching:
            self._device = await attach(self._mountpoint, self._options)
            os.set_blocking(self._device, False)
            self._own_device = await asyncio.to_thread(device_at, self._mountpoint)
            abort = await asyncio.to_thread(open_abort, self._mountpoint)
        watchdog = None if abort is None else AbortWatchdog(abort)
        loop.add_reader(self._device, self._read_requests)
        try:
            await self._ended.wait()
        finally:
            loop.remove_reader(self._device)
            await self._finish()
            if watchdog is not None:
                watchdog.end()

    def confine(self, ancestors: Iterable[InodeId]) -> None:
        """Refuse requests about the ancestors of a subdirectory that has replaced the mount.

        No path leads to them any more. But the kernel still holds them, and before Linux 6.9 it decodes the file handle
        of any inode that it holds.
        """
        self._outside.update(ancestors)

    async def stop(self) -> None:
        """Unmount, lazily if the mount is busy, and make `serve` return."""
        loop = asyncio.get_running_loop()
        async with self._attaching:
            if self._device < 0:
                return  # any mount at that path belongs to another process
        if self._own_device is not None and await asyncio.to_thread(device_at, self._mountpoint) != self._own_device:
            log.warning(
                event(
                    "cannot unmount", mountpoint=self._mountpoint, reason="it was removed, or another mount covers it"
                )
            )
            self._ended.set()
            return
        try:
            await loop.run_in_executor(None, unmount, self._mountpoint)
        except DfsError as error:
            log.warning(event("mount is busy, unmounting lazily", mountpoint=self._mountpoint, reason=error))
            try:
                await loop.run_in_executor(None, lambda: unmount(self._mountpoint, lazy=True))
            except DfsError as again:
                log.warning(event("cannot unmount", mountpoint=self._mountpoint, reason=again))
        else:
            try:
                async with asyncio.timeout(_UNMOUNTED_S):
                    await self._ended.wait()
            except TimeoutError:
                log.warning(
                    event("disconnecting a mount that another mount namespace still has", mountpoint=self._mountpoint)
                )
        self._ended.set()

    async def _finish(self) -> None:
        """Wait up to _STOP_S for pending requests, cancel the rest, and release the device."""
        try:
            async with asyncio.timeout(_STOP_S):
                while self._pending:
                    self._idle.clear()
                    await self._idle.wait()
        except TimeoutError:
            late = list(self._running.values())
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)
        await self._tasks.close()
        if self._notifier is not None:
            self._notifier.close()
        # Keep the descriptor number reserved, or a read that finishes late would write its reply to another file.
        nowhere = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        os.dup2(nowhere, self._device, inheritable=False)
        os.close(nowhere)

    # ------------------------------------------------------------------------------------------------ reading

    def _read_requests(self) -> None:
        for _ in range(_READS_PER_ROUND):
            try:
                message = self._read_request()
            except OSError as error:
                if error.errno in _ENDED:
                    self._ended.set()
                    asyncio.get_running_loop().remove_reader(self._device)
                elif error.errno not in _TRY_AGAIN:
                    log.exception("reading requests failed")
                    self._ended.set()
                    asyncio.get_running_loop().remove_reader(self._device)
                elif error.errno == errno.ENOENT:
                    continue
                return
            self.take(message)
            if len(self._pending) <= 1:
                return  # a single sequential caller cannot have sent its next request yet

    async def _receive_closes(self, ino: InodeId) -> None:
        """See `FileSystem.when_probed`. close(2) queues the RELEASE before it returns, unless read-ahead through that
        descriptor is still in progress: then the end of the last read does (`fuse_file_put` in fs/fuse/file.c)."""
        await self._read_queued()
        if reads := {unique for unique, one in self._reads.items() if one == ino}:
            while not reads.isdisjoint(self._reads):  # noqa: ASYNC110
                await asyncio.sleep(_READ_POLL_S)
            await self._read_queued()

    async def _read_queued(self) -> None:
        if self._device < 0:
            return
        queue = select.poll()
        queue.register(self._device, select.POLLIN)
        for _ in range(_QUEUED_MAX):
            if self._ended.is_set() or not queue.poll(0):
                return
            self._read_requests()
            await asyncio.sleep(0)

    def _read_request(self) -> memoryview:
        """Read one request into its own buffer. Raises OSError.

        A large request is read straight into a new, uninitialized buffer. A small one is copied from the shared buffer.
        """
        if self._expects_long:
            long = os.read(self._device, fuse.BUFFER_BYTES)
            if len(long) >= _LONG:
                return memoryview(long)
            message = memoryview(long)
        else:
            message = self._buffer[: os.readv(self._device, [self._buffer])]
        self._expects_long = len(message) >= _LONG
        return memoryview(message.tobytes())

    def take(self, message: memoryview) -> None:
        """Dispatch one kernel message. Never raises: a malformed request is logged and, if possible, gets EIO."""
        try:
            length, op, unique, node, uid, gid, pid, extensions, _ = fuse.IN_HEADER.unpack_from(message)
        except struct.error:
            log.error(event("malformed request", bytes=len(message)))  # noqa: TRY400  # no id to reply to
            return
        end = len(message) - extensions * 8
        caller = Caller(uid, gid, pid)
        try:
            if length != len(message) or end < _HEAD:
                raise Malformed(f"received {len(message)} bytes, but the header says {length}")
            if op in _SPECIAL:
                self._dispatch_special(op, unique, message[_HEAD:end])
                return
            if op == Op.WRITE:
                request = KernelRequest(op, unique, node, caller, message[_HEAD:_WRITE_HEAD], message[_WRITE_HEAD:end])
            else:
                request = KernelRequest(op, unique, node, caller, message[_HEAD:end])
            if op == Op.FORGET or op == Op.BATCH_FORGET:
                self._forget(request)
                return
            if node in self._outside and op not in _OF_ANY_INODE:
                raise Stale
            refusal = self._fs.refusal()
            if refusal is not None and self._requests.is_refused(request):
                self._reply_error(unique, refusal.errno)
                return
            if op != Op.WRITE:
                if op == Op.READ and self._begin_read(request):
                    return
                if (answer := self._requests.at_once(request)) is not None:
                    self._answer(unique, answer)
                    return
        except DfsError as error:
            self._reply_error(unique, error.errno)
            return
        except (Malformed, struct.error) as error:
            log.error(event("malformed request", operation=op, reason=error))  # noqa: TRY400
            self._reply_error(unique, errno.EIO)
            return
        if refusal is not None and op == Op.FLUSH:  # fail the call now, but still run the flush
            self._reply_error(unique, refusal.errno)
            self._begin(request)
            self._remove_pending(unique)
        else:
            self._begin(request)

    def _begin(self, request: KernelRequest) -> None:
        unique = request.unique
        self._pending[unique] = request.op, request.caller.pid
        task = self._tasks.start(self._serve(request))
        if task is None:
            self._remove_pending(unique)
            return
        task.add_done_callback(partial(self._end, unique))
        self._running[unique] = task
        if request.op == Op.WRITE and not self._requests.is_refused(request):
            self._writebacks.add(unique)

    def _begin_read(self, request: KernelRequest) -> bool:
        """Try to serve a READ without a task, and return whether that is possible. Raises struct.error."""
        handle, offset, size, *_ = fuse.READ_IN.unpack_from(request.data)
        self._pending[request.unique] = request.op, request.caller.pid
        self._reads[request.unique] = request.node
        return self._fs.begin_read(Handle(handle), offset, size, partial(self._end_read, request))

    def _end_read(self, request: KernelRequest, found: Buffer | DfsError | None) -> None:
        """Reply to a READ that has no task, or retry it in a task if `found` is None. Data may come from any thread."""
        if request.unique not in self._pending:
            return  # it was interrupted
        if found is None:
            asyncio.get_running_loop().call_soon(self._read_again, request)  # the caller is in the middle of an update
        elif isinstance(found, DfsError):
            self._remove_pending(request.unique)
            self._reply_error(request.unique, found.errno)
        else:
            self._reply(request.unique, (found,))
            if threading.get_ident() == self._thread:
                self._remove_pending(request.unique)
            elif self._loop is not None:
                self._loop.call_soon_threadsafe(self._remove_pending, request.unique)

    def _read_again(self, request: KernelRequest) -> None:
        if request.unique in self._pending:
            self._begin(request)

    def _dispatch_special(self, op: int, unique: int, data: memoryview) -> None:
        if op == Op.INIT:
            self._init(unique, data)
        elif op == Op.INTERRUPT:
            self._interrupt(*fuse.NODE.unpack_from(data))
        else:
            self._reply(unique, ())

    def _forget(self, request: KernelRequest) -> None:
        """Handle FORGET and BATCH_FORGET, which have no reply."""
        try:
            if request.op == Op.FORGET:
                pairs = [(request.node, fuse.NODE.unpack_from(request.data)[0])]
            else:
                count, _ = fuse.TWO.unpack_from(request.data)
                rest = request.data[fuse.TWO.size :][: count * fuse.FORGET_ONE.size]
                pairs = list(fuse.FORGET_ONE.iter_unpack(rest))
        except struct.error as error:
            log.error(event("malformed request", operation=request.op, reason=error))  # noqa: TRY400
            return
        for ino, count in pairs:
            self._drop(InodeId(ino), count)

    def _drop(self, ino: InodeId, count: int) -> None:
        left = self._references.get(ino, 0) - count
        if left > 0:
            self._references[ino] = left
        elif ino in self._references:
            del self._references[ino]
            self._fs.forget(ino)

    def _interrupt(self, unique: int) -> None:
        if unique not in self._pending:
            return  # answered already: interrupts are sent only after their request was read
        op, pid = self._pending[unique]
        if op in _UNINTERRUPTIBLE:
            return
        if op == Op.SETLKW or is_killed(pid):
            if (task := self._running.get(unique)) is not None:
                task.cancel()
            else:
                self._remove_pending(unique)
                self._reply_error(unique, errno.EINTR)
        else:  # the kernel sends only one INTERRUPT, but a fatal signal may follow a harmless one
            asyncio.get_running_loop().call_later(_KILLED_CHECK_S, self._interrupt, unique)

    def _refuse_all(self, refusal: DfsError) -> None:
        for unique in list(self._pending):
            self._refuse(unique, refusal)

    def _refuse(self, unique: int, refusal: DfsError) -> None:
        """Fail a pending request, so that its program does not block while the mount refuses service.

        A FLUSH continues in the background, and releases its written data and locks when service resumes.
        """
        op, _ = self._pending[unique]
        if op in (Op.RELEASE, Op.RELEASEDIR) or unique in self._writebacks:
            return  # no program waits for these
        task = self._running.get(unique)
        if task is not None and op != Op.FLUSH:
            task.cancel()
        self._remove_pending(unique)
        self._reply_error(unique, refusal.errno)

    # ---------------------------------------------------------------------------------------------- answering

    async def _serve(self, request: KernelRequest) -> None:
        unique = request.unique
        try:
            # No await between the call's return and the reply: later invalidations must reach the kernel after it.
            answer = await self._requests.handle(request)
            self._answer(unique, answer)
        except NotRevalidated:
            self._reply_error(unique, _KEEPS_DENTRY)
        except DfsError as error:
            self._reply_error(unique, error.errno)
        except (Malformed, struct.error) as error:
            log.error(event("malformed request", operation=request.op, reason=error))  # noqa: TRY400
            self._reply_error(unique, errno.EIO)
        except Exception:
            log.exception(event("request failed unexpectedly", operation=request.op, inode=request.node))
            self._reply_error(unique, errno.EIO)

    def _end(self, unique: int, task: asyncio.Task[None]) -> None:
        """Clean up after a request's task. This is a callback, since a task cancelled early runs no code."""
        self._running.pop(unique, None)
        op, _ = self._pending.get(unique, (0, 0))
        self._remove_pending(unique)
        if task.cancelled():  # only a killed program's LOOKUP is interrupted, so nobody sees that error
            self._reply_error(unique, _KEEPS_DENTRY if op == Op.LOOKUP else errno.EINTR)

    def _remove_pending(self, unique: int) -> None:
        """Remove a request from the pending ones."""
        self._pending.pop(unique, None)
        self._reads.pop(unique, None)
        self._writebacks.discard(unique)
        if not self._pending:
            self._idle.set()

    def _answer(self, unique: int, answer: KernelAnswer) -> None:
        if answer.error:
            self._reply_error(unique, answer.error)
            return
        for ino in answer.nodes:
            self._references[ino] = self._references.pop(ino, 0) + 1
            self._outside.discard(ino)  # another host has moved it into the subdirectory
        if not self._reply(unique, answer.pieces):
            for ino in answer.nodes:  # the kernel rejected the reply, so it will send no FORGET
                self._drop(ino, 1)
        if answer.nodes and self._inodes_max and (surplus := len(self._references) - self._inodes_max) > 0:
            self._excess += len(answer.nodes)
            if self._excess >= _PRUNE_BATCH:
                self._prune(min(surplus, 2 * self._excess))  # twice as many, because some are in use

    def _prune(self, count: int) -> None:
        """Ask the kernel to forget the oldest inodes. Otherwise it keeps all of them while it has free memory."""
        assert self._notifier is not None
        self._excess = 0
        oldest = list(islice(self._references, count))
        for ino in oldest:  # those that stay get another turn after all others
            self._references[ino] = self._references.pop(ino)
        self._notifier.prune(oldest)

    def _reply(self, unique: int, pieces: Sequence[Buffer]) -> bool:
        if len(pieces) > _PIECES_MAX:
            pieces = [b"".join(pieces)]
        size = fuse.OUT_HEADER.size + sum(map(len, pieces))
        return self._write([fuse.OUT_HEADER.pack(size, 0, unique), *pieces])

    def _reply_error(self, unique: int, code: int) -> None:
        self._write([fuse.OUT_HEADER.pack(fuse.OUT_HEADER.size, -code, unique)])

    def _write(self, pieces: Sequence[Buffer]) -> bool:
        """Write a reply. Return False if the kernel rejected it or no longer waits for it."""
        try:
            os.writev(self._device, pieces)
        except OSError as error:
            if error.errno not in (errno.ENOENT, *_ENDED):
                log.error(event("the kernel rejected a reply", reason=error))  # noqa: TRY400
            return False
        return True

    def _init(self, unique: int, data: memoryview) -> None:
        """Negotiate the protocol version and features, and attach the notifier. Raises struct.error."""
        major, minor, read_ahead, low = fuse.INIT_IN.unpack_from(data)
        if major > fuse.MAJOR:  # given our version, the kernel sends INIT again
            self._reply(unique, [_init_out(fuse.MINOR_MAX, 0, Init(0))])
            return
        if major < fuse.MAJOR or minor < fuse.MINOR_MIN:
            log.error(event("the kernel's FUSE is too old", version=f"{major}.{minor}"))
            self._reply_error(unique, errno.EPROTO)
            self._ended.set()
            return
        high = 0
        if low & Init.INIT_EXT and len(data) >= fuse.INIT_IN_EXT.size:
            high = fuse.INIT_IN_EXT.unpack_from(data)[4]
        offered = Init(low | high << 32)
        if (cap := self._options.max_minor) is not None:
            minor, offered = min(minor, cap), fuse.flags_up_to(cap, offered)
        minor = min(minor, fuse.MINOR_MAX)
        self._requests.limit_to(minor)
        self._inodes_max = self._options.inodes_max if minor >= fuse.PRUNE_SINCE else None
        agreed = offered & (fuse.WANTED | (Init.EXPORT_SUPPORT if self._options.handles else Init.NO_EXPORT_SUPPORT))
        if os.geteuid() != 0:  # passthrough needs root, and would use up a level of file system stacking
            agreed &= ~Init.PASSTHROUGH
        self._requests.has_setxattr_flags = Init.SETXATTR_EXT in agreed
        self._reply(unique, [_init_out(minor, max(read_ahead, READ_AHEAD_KIB << 10), agreed)])
        backings = KernelBackings(self._device) if Init.PASSTHROUGH in agreed else None
        self._notifier = KernelNotifier(
            self._device,
            self._references,
            self._executor,
            backings,
            can_expire=Init.HAS_EXPIRE_ONLY in offered,
        )
        self._fs.attach(self._notifier)
        log.info(event("mounted", mountpoint=self._mountpoint, protocol=f"{major}.{minor}", agreed=repr(agreed)))
        self._ready()


def _init_out(minor: int, read_ahead: int, agreed: Init) -> bytes:
    pages = fuse.REQUEST_MAX // mmap.PAGESIZE
    return fuse.INIT_OUT.pack(
        fuse.MAJOR, minor, read_ahead, agreed & 0xFFFFFFFF, _BACKGROUND, _BACKGROUND * 3 // 4, fuse.REQUEST_MAX, 1,
        pages, 0, agreed >> 32, int(Init.PASSTHROUGH in agreed), 0, 0, 0, 0, 0, 0,
    )  # fmt: skip
