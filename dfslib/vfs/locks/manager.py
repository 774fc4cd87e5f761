"""fcntl(2) and flock(2) locks across mounts. The namenode keeps the lock table.

A POSIX lock ends at the first close of any descriptor of its inode in its process (FLUSH names the owner). A flock or
OFD lock belongs to an open file and ends at its last close (RELEASE names no owner for OFD locks). Requests do not
distinguish OFD locks from POSIX locks, and need not: by the last close, every process that used the open file has
closed it, so any lock that remains from it is the open file's own.

Writes made under a lock are committed before it is released, so the next holder sees them and is not overwritten by
them. When a lock is granted, the kernel's older attributes and pages are dropped first. If a lock is lost because the
mount was disconnected for too long, the file is fenced (data/open_files.py).

Held locks are reclaimed from a restarted namenode, which grants them unless another mount proves a later grant. So a
lock counts as released or downgraded from before that is requested. A namenode that has restarted after the session
expired knows nothing of its locks. The holder of an exclusive volume then takes them again, unless a client that claims
do not bind has one, or has changed one of its open files.

Replies do not show the order in which the namenode applied a lock and an unlock of one holder. So a range is unlocked
only while no request for it is in flight. Such a request is withdrawn, and repeated after the unlock, at the end of the
namenode's queue.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, Final, Protocol

from dfslib.errors import DfsError, LockLost, SessionLost, Unavailable, WouldBlock
from dfslib.model import InodeId
from dfslib.peer.session.client import Call, SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.vfs.locks.calls import LockCall, LockCalls, LockRequest, request_for
from dfslib.vfs.locks.held import HeldLocks, Holder, LockedThrough
from dfslib.vfs.locks.whole_files import WholeFiles
from dfslib.wire import session as wire

log = logging.getLogger("dfs.locks")

_EVERYTHING: Final = Lock(LockKind.UNLOCK, 0, wire.LOCK_END, 0)


class LockedFiles(Protocol):
    """The operations on open files that locking needs."""

    async def written(self, ino: InodeId) -> DfsError | None:
        """Wait until the file's writes are committed or lost. Raises Unavailable after the timeout."""
        ...

    async def seen(self, ino: InodeId) -> bool:
        """Make other clients' changes of the file visible to programs here. Return False if that fails."""
        ...

    def fence(self, ino: InodeId) -> None:
        """Fence a file whose lock is lost."""
        ...

    def may_relock(self) -> bool:
        """During a recovery, return whether nobody can have relied on the loss of this mount's locks."""
        ...


class Locks:
    """The mount's file locks. `timeout_s` is how long a non-blocking call waits for the namenode."""

    def __init__(self, session: SessionClient, content: LockedFiles, tasks: Tasks, timeout_s: float) -> None:
        self._session = session
        self._content = content
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._held = HeldLocks()
        self._through = LockedThrough()
        self._calls = LockCalls()
        self._whole = WholeFiles(session, self._held, tasks, content.seen)
        self._unlocking: dict[asyncio.Task[None], Holder] = {}
        self._closing: dict[asyncio.Future[None], InodeId] = {}
        """Releases of the locks of closed files that are in progress."""
        self._unsure: set[InodeId] = set()
        """Inodes that were locked in a lost session and have not been reclaimed in this one."""
        self._lost: set[int] = set()
        """The lost generations: one for each time that another client took a lock while this mount was disconnected."""

    def generation(self, ino: InodeId) -> int:
        """Return the lock generation under which the file is written now (wire.Commit)."""
        return self._held.generation(ino)

    def refused(self, ino: InodeId, generation: int) -> bool:
        """See `data.delivery.Generations.refused`."""
        if self._held.generation(ino) == generation:
            self.lose(ino)
        return generation in self._lost

    async def get(self, ino: InodeId, owner: LockOwner, lock: Lock) -> Lock | None:
        request = wire.GetLock(ino, owner, lock.kind is LockKind.WRITE, lock.start, lock.end)
        async with self._timeout():
            answer = await self._session.call(request, patient=True)
        assert isinstance(answer, wire.LockAnswer)
        if not answer.held:
            return None
        return Lock(LockKind.WRITE if answer.write else LockKind.READ, answer.start, answer.end, answer.pid)

    async def set(self, handle: Handle, holder: Holder, lock: Lock, *, wait: bool) -> None:
        """Set or release a lock. Raises WouldBlock, Deadlock or Unavailable.

        After an error or a cancellation, no new range stays locked. A change between shared and exclusive is not
        undone.
        """
        if self._held.holds(holder) and (lock.kind is not LockKind.WRITE or holder.flock):
            await self._content.written(holder.ino)  # this releases part of the lock, if only briefly: flock(2)
        if self._set_here(handle, holder, lock):
            return
        if lock.kind is LockKind.UNLOCK:
            self._held.set(holder, lock)
            if not await self._unlock_with_timeout(holder, lock):
                raise Unavailable("the namenode has not confirmed the unlock yet; it is being retried")
            return
        async with nullcontext() if wait else self._timeout():
            if not self._calls and not self._unlocking:
                await self._whole.take_if_busy(holder, lock)
                if self._set_here(handle, holder, lock):
                    return
            await self._until_unlocked(holder, wait=wait)
            self._through.add(handle, holder)
            call = self._calls.begin(holder, lock)
            try:
                while not await self._advance(call, wait=wait):
                    await self._until_unlocked(holder, wait=wait)
                    self._through.add(handle, holder)  # a close by another thread has dropped that
            except (DfsError, asyncio.CancelledError):
                self._spawn_unlock(holder, self._undo(call))
                raise
            self._calls.succeeded(call)

    def _set_here(self, handle: Handle, holder: Holder, lock: Lock) -> bool:
        if is_set := self._whole.set(holder, lock):
            self._through.add(handle, holder)
        return is_set

    @asynccontextmanager
    async def _timeout(self) -> AsyncIterator[None]:
        """Raise Unavailable once the namenode has been unreachable for `timeout_s`.

        A connected namenode also gets its grace period: after a restart, it delays lock requests while mounts may
        reclaim theirs.
        """
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        setting: asyncio.TimerHandle

        def set_limit(waited_from_s: float) -> None:
            nonlocal setting
            from_s = min(self._session.last_connected_s, began_s + self._session.grace_s)
            if from_s > waited_from_s:
                setting = loop.call_at(from_s + self._timeout_s, set_limit, from_s)
            else:
                limit.reschedule(loop.time())

        try:
            async with asyncio.timeout(None) as limit:
                setting = loop.call_later(self._timeout_s, set_limit, began_s)
                try:
                    yield
                finally:
                    setting.cancel()
        except TimeoutError:
            raise Unavailable(f"no answer from the namenode for {loop.time() - began_s:.0f} s") from None

    async def _until_unlocked(self, holder: Holder, *, wait: bool) -> None:
        """Wait for the holder's unlocks in flight, which would release a new lock too, and return the whole file.

        A request that will `wait` returns all whole files, in which the namenode could see a deadlock.
        """
        while True:
            if earlier := [task for task, owner in self._unlocking.items() if owner == holder]:
                await asyncio.wait(earlier)
            elif whole := [ino for ino in self._whole.files if wait or ino == holder.ino]:
                await self._whole.until_returned(whole[0])
            else:
                return

    def _spawn_unlock(self, holder: Holder, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._whole.begin_return(holder.ino)
        task = self._tasks.spawn(work, "unlock")
        self._unlocking[task] = holder
        task.add_done_callback(self._unlocking.pop)
        return task

    async def _advance(self, call: LockCall, *, wait: bool) -> bool:
        """Make the call's next request. Return whether the call holds its lock afterwards."""
        holder, lock = call.holder, call.lock
        if lock.kind is LockKind.READ and self._held.writes_within(holder, lock):
            return await self._downgrade(call, wait=wait)
        if holder.flock and wait and self._held.holds(holder):
            return await self._convert(call)
        return await self._request_lock(call, lock, wait=wait)

    async def _downgrade(self, call: LockCall, *, wait: bool) -> bool:
        """Acquire the unheld ranges first, since that may fail. The downgrade, like an unlock, always happens."""
        if gaps := self._held.gaps(call.holder, call.lock):
            await self._request_lock(call, gaps[0], wait=wait)
            return False
        self._held.downgrade(call.holder, call.lock)
        return await self._request_lock(call, call.lock, wait=False)

    async def _convert(self, call: LockCall) -> bool:
        """Try to convert a flock without waiting. On a conflict, release the old lock first, as flock(2) does."""
        try:
            return await self._request_lock(call, call.lock, wait=False)
        except WouldBlock:
            self._held.drop(call.holder)
            self._spawn_unlock(call.holder, self._unlock(call.holder, _EVERYTHING))
            return False

    async def _request_lock(self, call: LockCall, lock: Lock, *, wait: bool) -> bool:
        """Send one lock request. Return False if it was withdrawn.

        The request is never abandoned: only its reply shows whether there is a grant to undo.
        """
        seq, answering = self._session.begin(request_for(call.holder, lock, wait=wait), patient=True)
        outcome = asyncio.ensure_future(self._acquire(call, lock, answering))
        only_downgrades = lock.kind is LockKind.READ and not self._held.gaps(call.holder, lock)
        request = call.last_request = LockRequest(seq, lock, outcome, only_downgrades)
        try:
            is_seen = await asyncio.shield(outcome)
        except WouldBlock:
            if request.is_withdrawn:
                return False
            raise
        if not is_seen:
            raise Unavailable("cannot invalidate the kernel's cache of the locked file; try again")
        return not request.is_withdrawn

    async def _acquire(self, call: LockCall, lock: Lock, answering: Awaitable[wire.Result]) -> bool:
        """Record a grant, then wait for `LockedFiles.seen` and return its result.

        The namenode sends the previous holder's invalidations before the grant, but they reach the kernel separately
        from the reply. Without the wait, the program could see the old size and pages.
        """
        answer = await answering
        assert isinstance(answer, wire.Done)
        self._calls.granted(call, lock, self._held.gaps(call.holder, lock))
        self._held.set(call.holder, lock._replace(receipt=answer.receipt), answer.generation)
        return await self._content.seen(call.holder.ino)

    async def _withdraw(self, requests: list[LockRequest]) -> None:
        """Cancel requests, and wait until each has been granted or refused."""
        for request in requests:
            request.is_withdrawn = True
        for request in requests:
            if not request.outcome.done() and not request.only_downgrades:
                with suppress(DfsError):  # the session has ended, and the request with it
                    await self._session.call(wire.CancelLock(request.seq), patient=True)
            with suppress(DfsError):  # its call raises that, unless it has been cancelled
                await request.outcome

    async def _undo(self, call: LockCall) -> None:
        """Undo a failed call. Earlier locks, grants to the holder's other threads, and upgrades stay."""
        holder = call.holder
        await self._withdraw([call.last_request] if call.last_request is not None else [])
        self._calls.failed(call)
        while requests := self._calls.open_requests(holder, self._calls.left_over(holder)):
            await self._withdraw(requests)
        unlocks = self._calls.left_over(holder)
        for unlock in unlocks:
            self._held.set(holder, unlock)
        for unlock in unlocks:
            await self._unlock(holder, unlock)

    def were_asked_for(self, handle: Handle) -> bool:
        """Return whether a lock was ever requested through this handle."""
        return self._through.knows(handle)

    async def closed(self, handle: Handle) -> None:
        """Release the locks that remain from an open file after its last close."""
        released: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        try:
            for holder in self._through.close(handle):
                self._closing[released] = holder.ino
                await self.release(holder)
        finally:
            self._closing.pop(released, None)
            released.set_result(None)

    async def until_closed(self, ino: InodeId) -> None:
        """Wait until the namenode has released the locks of the file's closed handles, and any others that no
        program holds."""
        await self._whole.until_returned(ino)
        if closing := [released for released, one in self._closing.items() if one == ino]:
            await asyncio.wait(closing)

    def holds(self, holder: Holder) -> bool:
        return self._held.holds(holder)

    async def release(self, holder: Holder) -> None:
        """Release all of a holder's locks. If its writes take too long to commit, do it in the background."""
        if not self._held.holds(holder):
            return
        try:
            await self._content.written(holder.ino)
        except Unavailable:
            self.release_later(holder)
            return
        self._drop(holder)
        await self._unlock_with_timeout(holder, _EVERYTHING)

    def release_later(self, holder: Holder) -> None:
        """Release all of a holder's locks in the background, once the file's writes are committed or lost."""
        if self._held.holds(holder):
            for request in self._calls.open_requests(holder, [_EVERYTHING]):
                request.is_withdrawn = True  # a program must not get a lock that this is about to release
            self._spawn_unlock(holder, self._release_later(holder))

    async def _release_later(self, holder: Holder) -> None:
        while self._held.holds(holder):
            try:
                await self._content.written(holder.ino)
            except Unavailable as error:
                log.warning(event("unlock delayed by uncommitted writes", inode=holder.ino, reason=error))
                continue
            self._drop(holder)
            await self._unlock(holder, _EVERYTHING)

    def _drop(self, holder: Holder) -> None:
        self._held.drop(holder)
        self._through.drop(holder)

    async def _unlock_with_timeout(self, holder: Holder, lock: Lock) -> bool:
        """Send an unlock. Return False on a timeout; it is still delivered later."""
        unlocking = self._spawn_unlock(holder, self._unlock(holder, lock))
        done, _ = await asyncio.wait([unlocking], timeout=self._timeout_s)
        return bool(done)

    async def _unlock(self, holder: Holder, lock: Lock) -> None:
        await self._whole.until_returned(holder.ino)
        await self._withdraw(self._calls.open_requests(holder, [lock]))
        self._held.set(holder, lock)  # some of it may have been granted meanwhile
        self._calls.given_up(holder, lock)
        try:
            await self._session.call(request_for(holder, lock, wait=False), patient=True)
        except SessionLost:
            pass  # the lock ended with the session
        except DfsError as error:
            log.warning(event("unlock failed", inode=holder.ino, reason=error))

    # ------------------------------------------------------------------------------------------------- losses

    def lose(self, ino: InodeId) -> None:
        """Handle a lock that went to another client: release all locks on the inode, and fence its handles."""
        self._lost.add(self._held.generation(ino))
        holders = {holder for holder, _ in self._held.of(ino)}
        log.error(event("lock lost", inode=ino, holders=len(holders)))
        for holder in holders:
            self._drop(holder)
            self._spawn_unlock(holder, self._unlock(holder, _EVERYTHING))
        self._unsure.discard(ino)
        self._content.fence(ino)

    def doubt(self) -> None:
        """Mark all held locks as belonging to a lost session.

        Call this before any await: a namenode that starts meanwhile does not know of the loss, and would grant any
        claim.
        """
        self._unsure.update(self._held.inodes())

    async def reclaim(self, call: Call, *, lost: bool) -> None:
        """Reclaim all locks from a namenode that does not know them. `lost`: their session has ended."""
        for ino in self._whole.files:  # only the programs' own locks are reclaimed
            self._whole.begin_return(ino)
        refused = []
        for ino in self._held.inodes():
            if self._may_claim(ino, lost=lost) and await self._claim(ino, call, self._held.generation(ino)):
                self._unsure.discard(ino)
            elif self._content.may_relock():
                refused.append(ino)
            else:
                self.lose(ino)
        for ino in refused:  # last, because an ordinary request ends the recovery at the namenode
            if not await self._claim(ino, call, None):
                self.lose(ino)
        self._unsure.clear()  # programs have released the rest meanwhile

    def _may_claim(self, ino: InodeId, *, lost: bool) -> bool:
        """Return whether the namenode can detect that another client has held the lock."""
        return ino not in self._unsure or (lost and self._held.generation(ino) > 0)

    async def _claim(self, ino: InodeId, call: Call, generation: int | None) -> bool:
        """Reclaim the inode's locks of this generation, or with None request them as new locks."""
        try:
            for holder, lock in self._held.of(ino):
                answer = await call(request_for(holder, lock, wait=False, claimed=generation))
                assert isinstance(answer, wire.Done)
                self._held.granted(ino, answer.generation)
        except LockLost:
            return False
        except DfsError as error:
            log.warning(event("lock not claimed", inode=ino, reason=error))
            return False
        return True
