"""Locks of programs, kept by the namenode: fcntl(2) and flock(2) across mounts.

When they end, the kernel says for one kind only: a POSIX lock with the first close of any descriptor of its inode in
its process (FLUSH names the owner). A flock or an OFD lock belongs to an open file, and goes with its last close
(RELEASE, which names no owner of OFD locks). A request does not tell an OFD lock from a POSIX one, and need not: by the
time an open file is closed for good, every process that used it has closed it, so that no POSIX lock that was set
through it is left, and whatever is was the open file's own.

What was written under a lock is committed before it is given up: who has it next sees that, and is not written over by
it. To see it, the kernel here has dropped what it knew from before when a lock is granted. A lock that is lost (the
mount was away for too long) takes along what was written and is not committed, and what has the file open is of no use
any more (data/open_files.py).

What is held here is claimed from a namenode that has restarted, which grants it unless another mount proves a later
grant. So a lock counts as released, or as shared, from before that is requested.

Answers do not tell in which order the namenode has taken a lock and an unlock of one holder. So bytes are unlocked only
while no request for them is open: one that is gets withdrawn, and is made again behind the unlock, as the last
in the namenode's queue.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, Final, Protocol

from dfslib.errors import DfsError, LockLost, SessionLost, Unavailable, WouldBlock
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.vfs.locks.calls import LockCall, LockCalls, LockRequest
from dfslib.vfs.locks.held import HeldLocks, Holder, LockedThrough
from dfslib.vfs.session.client import Call, SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.locks")

_EVERYTHING: Final = Lock(LockKind.UNLOCK, 0, wire.LOCK_END, 0)


class LockedFiles(Protocol):
    """Of open files, as far as locks are concerned."""

    async def written(self, ino: InodeId) -> DfsError | None:
        """What was written of it is committed or lost. Raises Unavailable where that takes too long."""
        ...

    async def seen(self, ino: InodeId) -> bool:
        """What others have changed of it up to now is what programs here see. False where that cannot be had."""
        ...

    def fence(self, ino: InodeId) -> None:
        """A lock on it is lost."""
        ...


class Locks:
    """`timeout_s`: how long a program waits for the namenode, unless it waits for a lock."""

    def __init__(self, session: SessionClient, content: LockedFiles, tasks: Tasks, timeout_s: float) -> None:
        self._session = session
        self._content = content
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._held = HeldLocks()
        self._through = LockedThrough()
        self._calls = LockCalls()
        self._giving_up: dict[asyncio.Task[None], Holder] = {}
        self._closing: dict[asyncio.Future[None], InodeId] = {}
        """Releases of the locks of closed files that are in progress."""
        self._unsure: set[InodeId] = set()
        """Locked in a session that was lost, and not claimed in this one."""
        self._lost: set[int] = set()
        """Generations; one for each time that a mount is away for too long and somebody else wanted its lock."""

    def generation(self, ino: InodeId) -> int:
        """Under which what is written of it now is written (wire.Commit)."""
        return self._held.generation(ino)

    def refused(self, ino: InodeId, generation: int) -> bool:
        """The namenode has refused what was written in this generation: whether that is lost. Else it has been given up
        since, and the same is to be said again in the generation of now."""
        if self._held.generation(ino) == generation:
            self.lose(ino)
        return generation in self._lost

    async def get(self, ino: InodeId, owner: LockOwner, lock: Lock) -> Lock | None:
        request = wire.GetLock(ino, owner, lock.kind is LockKind.WRITE, lock.start, lock.end)
        async with self._in_time():
            answer = await self._session.call(request, patient=True)
        assert isinstance(answer, wire.LockAnswer)
        if not answer.held:
            return None
        return Lock(LockKind.WRITE if answer.write else LockKind.READ, answer.start, answer.end, answer.pid)

    async def set(self, handle: Handle, holder: Holder, lock: Lock, *, wait: bool) -> None:
        """Raises WouldBlock, Deadlock, Unavailable. Where it raises or is cancelled, nothing stays locked that was not
        before; a change between shared and exclusive is not undone."""
        if self._held.holds(holder) and (lock.kind is not LockKind.WRITE or holder.flock):
            await self._content.written(holder.ino)  # it gives up some of what it has, if only for a moment: flock(2)
        if lock.kind is LockKind.UNLOCK:
            self._held.set(holder, lock)
            if not await self._tell(holder, lock):
                raise Unavailable("the namenode has not heard yet that the lock is given up")
            return
        async with nullcontext() if wait else self._in_time():
            await self._until_given_up(holder)
            self._through.add(handle, holder)
            call = self._calls.begin(holder, lock)
            try:
                while not await self._advance(call, wait=wait):
                    await self._until_given_up(holder)
                    self._through.add(handle, holder)  # a close by another thread has dropped that
            except (DfsError, asyncio.CancelledError):
                self._spawn_giving_up(holder, self._take_back(call))
                raise
            self._calls.succeeded(call)

    @asynccontextmanager
    async def _in_time(self) -> AsyncIterator[None]:
        """Raises Unavailable once it has waited `timeout_s` for a namenode that is away. One that is there gets its
        grace time on top: one that has started anew says nothing of locks while a mount of before may claim them."""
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

    async def _until_given_up(self, holder: Holder) -> None:
        """What is on its way to be given up would take a new lock along."""
        while earlier := [task for task, whose in self._giving_up.items() if whose == holder]:
            await asyncio.wait(earlier)

    def _spawn_giving_up(self, holder: Holder, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._tasks.spawn(work, "lock given up")
        self._giving_up[task] = holder
        task.add_done_callback(self._giving_up.pop)
        return task

    async def _advance(self, call: LockCall, *, wait: bool) -> bool:
        """Make the next request of a call: whether it has its lock then."""
        holder, lock = call.holder, call.lock
        if lock.kind is LockKind.READ and self._held.writes_within(holder, lock):
            return await self._downgrade(call, wait=wait)
        if holder.flock and wait and self._held.holds(holder):
            return await self._convert(call)
        return await self._ask(call, lock, wait=wait)

    async def _downgrade(self, call: LockCall, *, wait: bool) -> bool:
        """First what may be refused. The rest is as an unlock: it is done even if the call fails."""
        if gaps := self._held.gaps(call.holder, call.lock):
            await self._ask(call, gaps[0], wait=wait)
            return False
        self._held.downgrade(call.holder, call.lock)
        return await self._ask(call, call.lock, wait=False)

    async def _convert(self, call: LockCall) -> bool:
        """A flock that has to wait gives up what it had (flock(2)), and this mount has to know."""
        try:
            return await self._ask(call, call.lock, wait=False)
        except WouldBlock:
            self._held.drop(call.holder)
            self._spawn_giving_up(call.holder, self._give_up(call.holder, _EVERYTHING))
            return False

    async def _ask(self, call: LockCall, lock: Lock, *, wait: bool) -> bool:
        """False where it was withdrawn. The request is never dropped: only its answer tells whether there is something
        to be taken back."""
        seq, answering = self._session.begin(_request(call.holder, lock, wait=wait), patient=True)
        outcome = asyncio.ensure_future(self._acquire(call, lock, answering))
        only_gives_up = lock.kind is LockKind.READ and not self._held.gaps(call.holder, lock)
        request = call.last_request = LockRequest(seq, lock, outcome, only_gives_up)
        try:
            is_seen = await asyncio.shield(outcome)
        except WouldBlock:
            if request.is_withdrawn:
                return False
            raise
        if not is_seen:
            raise Unavailable("the kernel may still have the size or pages from before the lock was had")
        return not request.is_withdrawn

    async def _acquire(self, call: LockCall, lock: Lock, answering: Awaitable[wire.Result]) -> bool:
        """The namenode tells of what the last holder wrote before it grants. The kernel is told of that on another way
        than it is answered on: without waiting, the program could find the size and the pages from before. Returns what
        `LockedFiles.seen` does."""
        answer = await answering
        assert isinstance(answer, wire.Done)
        self._calls.granted(call, lock, self._held.gaps(call.holder, lock))
        self._held.set(call.holder, lock._replace(receipt=answer.receipt), answer.generation)
        return await self._content.seen(call.holder.ino)

    async def _withdraw(self, requests: list[LockRequest]) -> None:
        """Each is granted or refused when this returns."""
        for request in requests:
            request.is_withdrawn = True
        for request in requests:
            if not request.outcome.done() and not request.only_gives_up:
                with suppress(DfsError):  # the session has ended, and the request with it
                    await self._session.call(wire.CancelLock(request.seq), patient=True)
            with suppress(DfsError):  # its call raises that, unless it has been cancelled
                await request.outcome

    async def _take_back(self, call: LockCall) -> None:
        """What the holder had before stays, and what its other threads get; an upgrade is not undone."""
        holder = call.holder
        await self._withdraw([call.last_request] if call.last_request is not None else [])
        self._calls.failed(call)
        while requests := self._calls.open_requests(holder, self._calls.left_over(holder)):
            await self._withdraw(requests)
        unlocks = self._calls.left_over(holder)
        for unlock in unlocks:
            self._held.set(holder, unlock)
        for unlock in unlocks:
            await self._give_up(holder, unlock)

    def were_asked_for(self, handle: Handle) -> bool:
        """Through this open file."""
        return self._through.knows(handle)

    async def closed(self, handle: Handle) -> None:
        """An open file is closed for good: what was locked through it, and is still, goes."""
        released: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        try:
            for holder in self._through.close(handle):
                self._closing[released] = holder.ino
                await self.release(holder)
        finally:
            self._closing.pop(released, None)
            released.set_result(None)

    async def until_closed(self, ino: InodeId) -> None:
        """Wait until the namenode has released the locks of the file's closed handles."""
        if closing := [released for released, one in self._closing.items() if one == ino]:
            await asyncio.wait(closing)

    def holds(self, holder: Holder) -> bool:
        return self._held.holds(holder)

    async def release(self, holder: Holder) -> None:
        """Give up all that one owner holds of an inode; later, where what was written takes too long."""
        if not self._held.holds(holder):
            return
        try:
            await self._content.written(holder.ino)
        except Unavailable:
            self.release_later(holder)
            return
        self._drop(holder)
        await self._tell(holder, _EVERYTHING)

    def release_later(self, holder: Holder) -> None:
        """Give up all that one owner holds of an inode, once what was written is not on its way any more."""
        if self._held.holds(holder):
            for request in self._calls.open_requests(holder, [_EVERYTHING]):
                request.is_withdrawn = True  # no program is told of a lock that this is going to take along
            self._spawn_giving_up(holder, self._release_later(holder))

    async def _release_later(self, holder: Holder) -> None:
        while self._held.holds(holder):
            try:
                await self._content.written(holder.ino)
            except Unavailable as error:
                log.warning(event("lock kept for what is not written", inode=holder.ino, reason=error))
                continue
            self._drop(holder)
            await self._give_up(holder, _EVERYTHING)

    def _drop(self, holder: Holder) -> None:
        self._held.drop(holder)
        self._through.drop(holder)

    async def _tell(self, holder: Holder, lock: Lock) -> bool:
        """The namenode is told that a lock is given up; False where it has not heard in time: it is going to."""
        telling = self._spawn_giving_up(holder, self._give_up(holder, lock))
        done, _ = await asyncio.wait([telling], timeout=self._timeout_s)
        return bool(done)

    async def _give_up(self, holder: Holder, lock: Lock) -> None:
        await self._withdraw(self._calls.open_requests(holder, [lock]))
        self._held.set(holder, lock)  # some of it may have been granted meanwhile
        self._calls.given_up(holder, lock)
        try:
            await self._session.call(_request(holder, lock, wait=False), patient=True)
        except SessionLost:
            pass  # it had the lock
        except DfsError as error:
            log.warning(event("lock not given up", inode=holder.ino, reason=error))

    # ------------------------------------------------------------------------------------------------- losses

    def lose(self, ino: InodeId) -> None:
        """A lock on it is somebody else's. All that programs here have locked of it goes with that, since nothing of
        what they have open is of use any more."""
        self._lost.add(self._held.generation(ino))
        holders = {holder for holder, _ in self._held.of(ino)}
        log.error(event("lock lost", inode=ino, holders=len(holders)))
        for holder in holders:
            self._drop(holder)
            self._spawn_giving_up(holder, self._give_up(holder, _EVERYTHING))
        self._unsure.discard(ino)
        self._content.fence(ino)

    def doubt(self) -> None:
        """The session has ended. To be called before anything is waited for: a namenode that starts meanwhile does not
        know that, and would grant whatever is claimed."""
        self._unsure.update(self._held.inodes())

    async def reclaim(self, call: Call, *, lost: bool) -> None:
        """Tell a namenode that does not know them of all locks. `lost`: they were held in a session that has ended."""
        for ino in self._held.inodes():
            if self._may_claim(ino, lost=lost) and await self._claim(ino, call):
                self._unsure.discard(ino)
            else:
                self.lose(ino)
        self._unsure.clear()  # programs have given these up meanwhile

    def _may_claim(self, ino: InodeId, *, lost: bool) -> bool:
        """Whether the namenode can tell if somebody else has had it."""
        return ino not in self._unsure or (lost and self._held.generation(ino) > 0)

    async def _claim(self, ino: InodeId, call: Call) -> bool:
        generation = self._held.generation(ino)
        try:
            for holder, lock in self._held.of(ino):
                answer = await call(_request(holder, lock, wait=False, claimed=generation))
                assert isinstance(answer, wire.Done)
                self._held.granted(ino, answer.generation)
        except LockLost:
            return False
        except DfsError as error:
            log.warning(event("lock not claimed", inode=ino, reason=error))
            return False
        return True


def _request(holder: Holder, lock: Lock, *, wait: bool, claimed: int | None = None) -> wire.SetLock:
    """`claimed`: it was held before, in this generation."""
    return wire.SetLock(
        holder.ino,
        holder.owner,
        int(lock.kind),
        lock.start,
        lock.end,
        lock.pid,
        holder.flock,
        wait,
        claimed is not None,
        claimed or 0,
        lock.receipt,
    )
