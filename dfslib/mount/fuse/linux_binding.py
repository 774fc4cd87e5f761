"""The default binding on Linux: speaks the FUSE protocol over `/dev/fuse` on the event loop, without libfuse.

Requests that must wait become tasks, and replies are sent in any order. The event loop must never access its own mount,
because it would wait for its own reply.

A thread whose request has been read cannot die before the reply (request_wait_answer in fs/fuse/dev.c). The kernel
sends one INTERRUPT for the first signal, fatal or not, and none for background requests or to a thread that is exiting.
So the binding watches the callers of all requests that wait, and answers those of killed ones. A harmless signal
interrupts only a lock wait: programs do not expect EINTR from fsync(2), write(2) or close(2).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import mmap
import os
import select
import struct
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError, Exists, TokenRefused, VolumeFenced
from dfslib.model import Buffer, InodeId
from dfslib.mount.fuse import protocol as fuse
from dfslib.mount.fuse.abort_watchdog import AbortWatchdog, open_abort
from dfslib.mount.fuse.busy_poll import BusyPoll
from dfslib.mount.fuse.mounting import READ_AHEAD_KIB, MountOptions, attach, remove_dead_mounts, unmount
from dfslib.mount.fuse.notify import Device, KernelBackings, KernelNotifier
from dfslib.mount.fuse.protocol import Init, Op
from dfslib.mount.fuse.requests import KernelAnswer, KernelRequest, Malformed, Owners, Requests
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.eager_tasks import EagerTasks
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import device_at
from dfslib.runtime.ports import Ports
from dfslib.vfs.cache.file import open_mode
from dfslib.vfs.capabilities import Fate, fate_of
from dfslib.vfs.filesystem import Caller, FileSystem, Handle, NotRevalidated
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.fuse")

_READS_PER_ROUND: Final = 16
"""Requests to read before yielding to the event loop."""
_QUEUED_MAX: Final = 1024
"""The most rounds of reading to reach a queued RELEASE. Programs keep adding requests, so the queue may never empty."""
_POLL_S: Final = 0.002
"""The end of pending requests is polled for, because an event for each would slow all of them."""
_LONG: Final = fuse.REQUEST_MAX // 2
"""A request of this size is a large write, which is usually followed by another."""
_PRUNE_BATCH: Final = 512
"""The kernel is asked to forget inodes whenever this many more have been returned to it beyond the limit."""
_BACKGROUND: Final = 128
"""The limit on concurrent read-ahead and direct I/O requests. The kernel's default of 12 leaves datanodes idle."""
_PIECES_MAX: Final = 512
"""The most buffers in one writev(2), whose own limit is 1024."""
_CHECK_S: Final = 0.25
"""How often the callers of waiting requests are checked, starting with a request's second round."""
_EXIT_S: Final = 5.0
"""How long a hard mount keeps a process from exiting while it flushes. Such a process cannot be killed."""
_STATFS: Final = int(Op.STATFS)
_CLOSES: Final = frozenset({Op.FLUSH, Op.RELEASE, Op.RELEASEDIR})
"""Never cancelled: these release a program's handles and locks, which matters most when it is killed."""
_RETRY_FIRST_S: Final = 0.05
_RETRY_MOST_S: Final = 1.0
_DROP_CACHES_S: Final = 1.0
"""How long a fenced mount, which already fails every request, waits for the kernel to drop its caches."""
_SPECIAL: Final = frozenset({Op.INIT, Op.INTERRUPT, Op.DESTROY})
"""Handled by the binding, without the file system."""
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

Interceptor = Callable[[KernelRequest], KernelAnswer | asyncio.Future[None] | None]
"""Answers a request in place of the file system, delays it until a future is done, or returns None.

It may raise what `Requests.at_once` raises.
"""


class LinuxBinding:
    """Serves one mount. `serve` runs until it is unmounted, externally or by `stop`, or is fenced."""

    def __init__(
        self, filesystem: FileSystem, mountpoint: Path, options: MountOptions, owners: Owners, ports: Ports
    ) -> None:
        self._fs = filesystem
        self._mountpoint = mountpoint
        self._options = options
        self._root = options.root
        self._executor = ports.executor
        self._requests = Requests(filesystem, owners, options.root)
        self._tasks = EagerTasks()
        self._device = -1
        self._open_device: Device | None = None
        self.own_device: str | None = None
        """`Mounted.device` of this mount."""
        self._references: dict[InodeId, int] = {}
        """The kernel's lookup count of each inode: the references returned to it, minus those it forgot. The inode
        that was returned longest ago comes first.
        """
        self._inodes_max: int | None = None
        """The limit on `_references`, if the kernel can be asked to forget inodes."""
        self.can_prune = False
        self._excess = 0
        """The references returned beyond that limit since the last such request."""
        self._was_used = False
        self.last_request = 0
        """The id of the latest request that counts as a use."""
        self.interceptor: Interceptor | None = None
        self.shown: Final = self._requests.shown
        self._running: dict[int, asyncio.Task[None]] = {}
        self._pending: dict[int, KernelRequest] = {}
        """The unanswered requests, including reads that run without a task."""
        self._waiting_since_s: dict[int, float] = {}
        """When `_check_callers` first saw each pending request."""
        self._detached_since_s: dict[int, float] = {}
        """The same for closes that were answered early and are still running."""
        self._has_warned_of_invisible = False
        self._may_refuse = True
        """Whether `FileSystem.refusal` may be an error. It reports when it becomes one, but not when it ends."""
        self._buffer = memoryview(bytearray(fuse.BUFFER_BYTES))
        self._expects_long = False
        self._next = BusyPoll(ports.clock.monotonic_s)
        self._attaching = asyncio.Lock()
        self._ended = asyncio.Event()
        self._finished = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._notifier: KernelNotifier | None = None
        self._ready: Callable[[], None] = lambda: None
        filesystem.when_refused(self._refuse_all)
        filesystem.when_probed(self._receive_closes)

    async def serve(self, ready: Callable[[], None], watchdog: AbortWatchdog) -> None:
        """Mount, call `ready` after INIT, and serve until unmounted or fenced. Raises the errors of `attach`.

        The connection is aborted when this returns. A fenced mount stays in place, so that its path never leads to the
        local disk.
        """
        self._ready = ready
        loop = self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        abort = None
        try:
            # mount(2) returns before the kernel sends a request, but fusermount3 may access the mount point.
            async with self._attaching:
                self._device = await attach(self._mountpoint, self._options)
                self._open_device = Device(self._device)
                os.set_blocking(self._device, False)
                self.own_device = await asyncio.to_thread(device_at, self._mountpoint)
                abort = await asyncio.to_thread(open_abort, self._mountpoint)
            if abort is not None:
                watchdog.add(abort)
            self._next.register(self._device)
            loop.add_reader(self._device, self._read_requests)
            self._check_callers()
            await self._ended.wait()
            if self._is_fenced and self._notifier is not None:  # the kernel would serve cached files after the abort
                await asyncio.wait([self._notifier.invalidate_all()], timeout=_DROP_CACHES_S)
        finally:
            self._ended.set()
            if self._device >= 0:
                loop.remove_reader(self._device)
            try:
                if not self._is_fenced:
                    await self._until_answered()
            finally:
                if abort is not None:
                    watchdog.abort(abort)
                await self._finish()

    @property
    def notifier(self) -> KernelNotifier | None:
        """The notifier, after INIT."""
        return self._notifier

    @property
    def inode_count(self) -> int:
        """The number of inodes that the kernel holds."""
        return len(self._references)

    def is_executing(self, ino: InodeId) -> bool:
        """Return whether an OPEN of the inode for execve(2) has been read and not answered."""
        opens = (one for one in self._pending.values() if one.op == Op.OPEN and one.node == ino)
        return any(open_mode(fuse.TWO.unpack_from(one.data)[0]) is OpenMode.EXECUTE for one in opens)

    @property
    def _is_fenced(self) -> bool:
        return isinstance(self._fs.refusal(), VolumeFenced)

    async def stop(self) -> None:
        """Unmount, lazily if the mount is busy, and make `serve` return."""
        loop = asyncio.get_running_loop()
        async with self._attaching:
            if self._device < 0:
                return  # any mount at that path belongs to another process
        if self._ended.is_set():  # the device number may belong to another mount by now
            await self._finished.wait()
            with suppress(Exists):
                await asyncio.to_thread(remove_dead_mounts, self._mountpoint)
            return
        if self.own_device is not None and await asyncio.to_thread(device_at, self._mountpoint) != self.own_device:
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

    async def _until_answered(self) -> None:
        """Wait up to _STOP_S for the pending requests."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_STOP_S):
                while self._pending:  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)

    async def _finish(self) -> None:
        """Release the device, and cancel the requests that still run. Their written data stays buffered."""
        if self._notifier is not None:
            self._notifier.close()
        if self._open_device is not None:
            self._open_device.disconnect()
            self._open_device = None
        self._finished.set()
        late = list(self._running.values())
        for task in late:
            task.cancel()
        await asyncio.gather(*late, return_exceptions=True)
        self._pending.clear()
        await self._tasks.close()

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
            if len(self._pending) == 1 or not (self._pending or self._next.arrives_soon()):
                return  # a single sequential caller waits for its reply, or is busy with something else

    async def _receive_closes(self, ino: InodeId) -> None:
        """See `FileSystem.when_probed`. close(2) queues the RELEASE before it returns, unless read-ahead through that
        descriptor is still in progress: then the end of the last read does (`fuse_file_put` in fs/fuse/file.c)."""
        await self.read_queued()
        if reads := {unique for unique, one in self._pending.items() if one.op == Op.READ and one.node == ino}:
            while not reads.isdisjoint(self._pending):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)
            await self.read_queued()

    async def read_queued(self) -> None:
        """Dispatch the requests that the kernel has queued."""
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

    def was_used(self) -> bool:
        """Return whether a request is pending or has arrived since the last call. Monitors' statfs does not count."""
        was_used, self._was_used = self._was_used, False
        return was_used or bool(self._pending)

    def take(self, message: memoryview) -> None:
        """Dispatch one kernel message. Never raises: a malformed request is logged and, if possible, gets EIO."""
        try:
            length, op, unique, node, uid, gid, pid, extensions, _ = fuse.IN_HEADER.unpack_from(message)
        except struct.error:
            log.error(event("malformed request", bytes=len(message)))  # noqa: TRY400  # no id to reply to
            return
        end = len(message) - extensions * 8
        caller = Caller(uid, gid, pid)
        if node == fuse.ROOT_ID:
            node = self._root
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
            if self.interceptor is not None and (intercepted := self.interceptor(request)) is not None:
                if isinstance(intercepted, KernelAnswer):
                    self._answer(unique, intercepted)
                else:
                    intercepted.add_done_callback(partial(self._take_delayed, message))
                return
            if op != _STATFS:
                self._was_used, self.last_request = True, unique
            refusal = self._fs.refusal() if self._may_refuse else None
            self._may_refuse = refusal is not None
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
            self._pending.pop(unique, None)
            return
        self._begin(request)
        if self._detached_since_s and op in _CLOSES and unique in self._pending:  # a process closes files one by one
            self._check_caller(request)

    def _take_delayed(self, message: memoryview, _: asyncio.Future[None]) -> None:
        if not self._finished.is_set():
            self.take(message)

    def _begin(self, request: KernelRequest) -> None:
        unique = request.unique
        self._pending[unique] = request
        task = self._tasks.start(self._serve(request))
        if task is None:
            self._pending.pop(unique, None)
            return
        task.add_done_callback(partial(self._end, unique))
        self._running[unique] = task

    def _begin_read(self, request: KernelRequest) -> bool:
        """Try to serve a READ without a task, and return whether that is possible. Raises struct.error."""
        handle, offset, size, *_ = fuse.READ_IN.unpack_from(request.data)
        self._pending[request.unique] = request
        return self._fs.begin_read(Handle(handle), offset, size, partial(self._end_read, request))

    def _end_read(self, request: KernelRequest, found: Buffer | DfsError | None) -> None:
        """Reply to a READ that has no task, or retry it in a task if `found` is None. Data may come from any thread."""
        if request.unique not in self._pending:
            return  # it was interrupted
        if found is None:
            asyncio.get_running_loop().call_soon(self._read_again, request)  # the caller is in the middle of an update
        elif isinstance(found, DfsError):
            self._pending.pop(request.unique, None)
            self._reply_error(request.unique, found.errno)
        else:
            self._reply(request.unique, (found,))
            if threading.get_ident() == self._thread:
                self._pending.pop(request.unique, None)
            elif self._loop is not None:
                self._loop.call_soon_threadsafe(self._pending.pop, request.unique, None)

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

    # --------------------------------------------------------------------------------- ending requests early

    def _interrupt(self, unique: int) -> None:
        if (request := self._pending.get(unique)) is None:
            return  # answered already: interrupts are sent only after their request was read
        if request.op == Op.SETLKW:
            self._cancel(request)
        elif request.op not in _CLOSES:  # these get one round, so that a restarted program finds its locks free
            self._check_caller(request)
            if self._options.is_hard and not request.caller.pid and not self._has_warned_of_invisible:
                self._has_warned_of_invisible = True
                log.warning(
                    event(
                        "programs outside this PID namespace cannot be killed while they wait for the cluster",
                        mountpoint=self._mountpoint,
                        action="run the mount in the host's PID namespace",
                    )
                )

    def _check_callers(self) -> None:
        """Check the caller of each request that was already pending in the last round, and schedule the next one."""
        if self._finished.is_set():
            return
        loop = asyncio.get_running_loop()
        loop.call_later(_CHECK_S, self._check_callers)
        now_s, before = loop.time(), self._waiting_since_s
        self._waiting_since_s = {unique: before.get(unique, now_s) for unique in self._pending}
        for request in [one for one in self._pending.values() if one.unique in before and one.op != Op.SETLKW]:
            self._check_caller(request)

    def _check_caller(self, request: KernelRequest) -> None:
        """Answer a waiting request if its caller no longer needs the result."""
        if request.op in (Op.RELEASE, Op.RELEASEDIR):  # each takes one of the kernel's slots for background requests
            self._detach(request)
            return
        if self._is_write_back(request):
            return
        fate = fate_of(request.caller.pid)
        if request.op == Op.FLUSH:
            if fate is Fate.KILLED or (fate is not Fate.ALIVE and self._has_stalled(request)):
                self._detach(request)
        elif fate is Fate.KILLED or (fate is Fate.GONE and _is_read_ahead(request)):
            self._cancel(request)

    def _has_stalled(self, flush: KernelRequest) -> bool:
        """Return whether this is a hard mount, on which this close or an earlier one has waited for _EXIT_S."""
        since_s = min([self._waiting_since_s.get(flush.unique, math.inf), *self._detached_since_s.values()])
        return self._options.is_hard and asyncio.get_running_loop().time() - since_s >= _EXIT_S

    def _detach(self, close: KernelRequest) -> None:
        """Answer a close now. It continues, and releases its locks once its data is committed."""
        self._detached_since_s[close.unique] = self._waiting_since_s.get(close.unique, math.inf)
        self._pending.pop(close.unique, None)
        self._reply(close.unique, ())

    def _cancel(self, request: KernelRequest) -> None:
        """Fail a request with EINTR. If it has a task, the reply follows when that has undone its work."""
        if (task := self._running.get(request.unique)) is None:
            self._pending.pop(request.unique, None)
            self._reply_error(request.unique, errno.EINTR)
        else:
            task.cancel()

    def _refuse_all(self, refusal: DfsError) -> None:
        """Fail the pending requests, so that programs do not block while the mount refuses service.

        A FLUSH continues in the background, and releases its written data and locks when service resumes.
        """
        self._may_refuse = True
        for unique, request in list(self._pending.items()):
            if request.op in (Op.RELEASE, Op.RELEASEDIR) or self._is_write_back(request):
                continue  # no program waits for these
            if (task := self._running.get(unique)) is not None and request.op != Op.FLUSH:
                task.cancel()
            self._pending.pop(unique, None)
            self._reply_error(unique, refusal.errno)
        if isinstance(refusal, VolumeFenced):
            self._ended.set()

    def _is_write_back(self, request: KernelRequest) -> bool:
        return request.op == Op.WRITE and not self._requests.is_refused(request)

    # ---------------------------------------------------------------------------------------------- answering

    async def _serve(self, request: KernelRequest) -> None:
        unique = request.unique
        try:
            # No await between the call's return and the reply: later invalidations must reach the kernel after it.
            try:
                answer = await self._requests.handle(request)
            except DfsError as error:
                if not self._must_repeat(error):
                    raise
                answer = await self._repeat(request, error)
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

    def _must_repeat(self, error: DfsError) -> bool:
        return self._options.is_hard and error.retryable and not isinstance(error, TokenRefused)

    async def _repeat(self, request: KernelRequest, reason: DfsError) -> KernelAnswer:
        """Repeat a request of a hard mount that has failed in an outage, as when its session was lost."""
        log.warning(event("call delayed", operation=request.op, inode=request.node, reason=reason))
        backoff = Backoff(_RETRY_FIRST_S, _RETRY_MOST_S)
        while True:
            await asyncio.sleep(backoff.next_s())
            try:
                return await self._requests.handle(request)
            except DfsError as error:
                if not self._must_repeat(error):
                    raise

    def _end(self, unique: int, task: asyncio.Task[None]) -> None:
        """Clean up after a request's task. This is a callback, since a task cancelled early runs no code."""
        self._running.pop(unique, None)
        self._detached_since_s.pop(unique, None)
        if task.cancelled() and (request := self._pending.get(unique)) is not None:
            # Only a killed program's LOOKUP is interrupted, so nobody sees that error.
            self._reply_error(unique, _KEEPS_DENTRY if request.op == Op.LOOKUP else errno.EINTR)
        self._pending.pop(unique, None)

    def _answer(self, unique: int, answer: KernelAnswer) -> None:
        if answer.error:
            self._reply_error(unique, answer.error)
            return
        for ino in answer.nodes:
            self._references[ino] = self._references.pop(ino, 0) + 1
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
        if (device := self._open_device) is None:
            return False
        try:
            os.writev(device.descriptor, pieces)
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
        self.can_prune = minor >= fuse.PRUNE_SINCE
        self._inodes_max = self._options.inodes_max if self.can_prune else None
        agreed = offered & (fuse.WANTED | (Init.EXPORT_SUPPORT if self._options.handles else Init.NO_EXPORT_SUPPORT))
        if os.geteuid() != 0:  # passthrough needs root, and would use up a level of file system stacking
            agreed &= ~Init.PASSTHROUGH
        self._requests.has_setxattr_flags = Init.SETXATTR_EXT in agreed
        self._reply(unique, [_init_out(minor, max(read_ahead, READ_AHEAD_KIB << 10), agreed)])
        backings = KernelBackings(self._device) if Init.PASSTHROUGH in agreed else None
        assert self._open_device is not None
        self._notifier = KernelNotifier(
            self._open_device,
            self._references,
            self._executor,
            backings,
            can_expire=Init.HAS_EXPIRE_ONLY in offered,
            root=self._root,
        )
        self._fs.attach(self._notifier)
        log.info(event("mounted", mountpoint=self._mountpoint, protocol=f"{major}.{minor}", agreed=repr(agreed)))
        self._ready()


def _is_read_ahead(request: KernelRequest) -> bool:
    """Return whether the request fills the page cache. It locks its pages, and a program that needs them reads again.

    Only a direct read has a result that a process may wait for after the calling thread has ended.
    """
    return request.op == Op.READ and not fuse.READ_IN.unpack_from(request.data)[5] & os.O_DIRECT


def _init_out(minor: int, read_ahead: int, agreed: Init) -> bytes:
    pages = fuse.REQUEST_MAX // mmap.PAGESIZE
    return fuse.INIT_OUT.pack(
        fuse.MAJOR, minor, read_ahead, agreed & 0xFFFFFFFF, _BACKGROUND, _BACKGROUND * 3 // 4, fuse.REQUEST_MAX, 1,
        pages, 0, agreed >> 32, int(Init.PASSTHROUGH in agreed), 0, 0, 0, 0, 0, 0,
    )  # fmt: skip
