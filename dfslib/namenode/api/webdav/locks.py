"""Takes, refreshes, releases and expires WebDAV locks. sessions/locking/stored.py says how they exclude mounts."""

from __future__ import annotations

import asyncio
import stat
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import (
    AccessDenied,
    ConditionFailed,
    Exists,
    LockLost,
    NotFound,
    SourceChanged,
    TooManyLocks,
    Unavailable,
    WouldBlock,
)
from dfslib.model import InodeId, Rights
from dfslib.namenode.operations.by_path.changes import PathOperation, Put
from dfslib.namenode.operations.by_path.literal import existing_resource, file_resource_or_new, place_of
from dfslib.namenode.operations.by_path.locks import Locks
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.once import Remembered
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.table import Sessions
from dfslib.security.modes import WRITE, require
from dfslib.tree.operations.operation import Done, Query, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.tokens import find_token
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.tree_locks import TreeLock, below, delete_lock, put_lock, scan_locks
from dfslib.wire import webdav as wire

_LOCKS_MAX: Final = 10_000
"""All locks are read for each new one and once a second, which takes about 10 ms at this limit."""
_OF_HOLDER_MAX: Final = 2000
_OF_RESOURCE_MAX: Final = 64
_RECLAIMS_S: Final = 10.0
"""How long a request waits for mounts to reclaim their locks from a namenode that has just started."""


class _Grantable(Query[TreeLock], frozen=True):
    """Returns the lock that a call would get. Raises WouldBlock, TooManyLocks."""

    place: ByPath
    locks: Locks
    call: wire.Lock

    def read(self, txn: ReadTxn) -> TreeLock:
        call, locks, user = self.call, self.locks, user_of(txn)
        location, attr = self.place.entry(txn), self.place.attr(txn)
        require(user, attr, WRITE)
        if attr.is_dir and attr.mode & stat.S_ISVTX and user is not None and user.uid != attr.uid:
            raise AccessDenied("only its owner can lock a sticky directory, because it holds the files of others")
        others = locks.covering(txn, location) + (locks.below(txn, attr) if call.is_deep else [])
        if any(call.is_exclusive or other.is_exclusive for other in others):
            raise WouldBlock("the resource has a conflicting lock")
        locks.require_free_on_mounts(txn, attr, is_deep=call.is_deep, write=call.is_exclusive)
        present = list(scan_locks(txn))
        for what, count, most in (
            ("the cluster", len(present), _LOCKS_MAX),
            ("this token", sum(one.holder == locks.holder for one in present), _OF_HOLDER_MAX),
            ("this resource", sum(one.ino == attr.ino for one in present), _OF_RESOURCE_MAX),
        ):
            if count >= most:
                raise TooManyLocks(f"{what} already has {most} WebDAV locks")
        expires_ns = locks.manager.now_ns() + call.timeout_s * 10**9
        return TreeLock(attr.ino, call.token, call.is_exclusive, call.is_deep, locks.holder, call.owner, expires_ns)


class _Take(PathOperation, frozen=True):
    locks: Locks
    call: wire.Lock
    announced: InodeId

    def run(self, txn: Txn, now_ns: int) -> Done:
        lock = _Grantable(self.place, self.locks, self.call).read(txn)
        if lock.ino != self.announced:
            raise SourceChanged("the resource has just been replaced")
        put_lock(txn, lock)
        return Done(None)


class _CreateLocked(PathOperation, frozen=True):
    """Create an empty file with its lock (RFC 4918, 7.3). No mount can know it yet, so the lock is never pending."""

    action = "put"

    locks: Locks
    call: wire.Lock

    def run(self, txn: Txn, now_ns: int) -> Done:
        if self.place.entry(txn).attr is not None:
            raise Exists
        done = Put(self.place, locks=self.locks).run(txn, now_ns)
        put_lock(txn, _Grantable(self.place, self.locks, self.call).read(txn))
        return done


class Refresh(PathOperation, frozen=True):
    locks: Locks
    timeout_s: int

    def run(self, txn: Txn, now_ns: int) -> Done:
        if not (locks := list(filter(self.locks.is_submitted, self.locks.covering(txn, self.place.entry(txn))))):
            raise ConditionFailed("the If header names no lock that this client has on the resource")
        for lock in locks:
            put_lock(txn, replace(lock, expires_ns=now_ns + self.timeout_s * 10**9))
        return Done(None)


class Unlock(PathOperation, frozen=True):
    """An administrator may also release the locks of others."""

    locks: Locks
    token: str
    who: Principal

    def run(self, txn: Txn, now_ns: int) -> Done:
        who, covering = self.who, self.locks.covering(txn, self.place.entry(txn))
        if (lock := next((one for one in covering if one.token == self.token), None)) is None:
            raise LockLost("the resource has no lock with this token")
        if lock.holder != who.token and (who.rights is not Rights.ADMIN or who.is_bound):
            raise AccessDenied("the lock was taken with another access token")
        delete_lock(txn, lock)
        return Done(None)


class Locker:
    """Keeps the stored locks and the mounts' lock manager consistent. Implements `locks.LockManager`."""

    def __init__(self, engine: MetadataEngine, service: Service, sessions: Sessions) -> None:
        self._engine = engine
        self._service = service
        self._sessions = sessions
        self._waits = sessions.locks
        self._pending = sessions.stored_locks.pending
        self._unsettled: list[TreeLock] = []
        """Pending locks whose requests were cancelled. Their transactions may still commit."""

    def locked_on_mounts(self, ino: InodeId | None, write: bool) -> list[InodeId]:
        return self._waits.locked(ino, write)

    def now_ns(self) -> int:
        return self._service.now_ns()

    async def probe(self, ino: InodeId) -> None:
        """Ask mounts to release their locks on a file whose descriptors are already closed."""
        await asyncio.gather(*(self._sessions.probes.ask(one, ino) for one in self._waits.holders(ino)))

    async def take(self, call: wire.Lock, context: Context, locks: Locks) -> Done:
        """Lock a resource, which is created as an empty file if it is missing."""
        with suppress(NotFound):
            return await self._take_existing(call, context, locks)
        with suppress(Exists):  # another client has just created it
            create = _CreateLocked(place_of(call.name, file_resource_or_new), locks, call)
            return (await self._service.run(create, context)).done
        return await self._take_existing(call, context, locks)

    async def _take_existing(self, call: wire.Lock, context: Context, locks: Locks) -> Done:
        try:
            async with asyncio.timeout(_RECLAIMS_S):
                await self._waits.until_reclaims_end()
        except TimeoutError:
            raise Unavailable("the namenode has just started, and mounts are reclaiming their locks") from None
        place = place_of(call.name, existing_resource)
        lock = self._service.look_unless_done(_Grantable(place, locks, call), context)
        if isinstance(lock, Remembered):
            await self._service.until_replicated()
            return lock.done
        self._pending.append(lock)
        try:
            outcome = await self._service.run(_Take(place, locks, call, lock.ino), context)
        except asyncio.CancelledError:
            self._unsettled.append(lock)
            raise
        except Exception:
            self._pending.remove(lock)
            raise
        self._settle(lock)
        return outcome.done

    def released(self) -> None:
        """Grant the requests of mounts that no longer conflict."""
        self._waits.serve_all()

    async def run_once(self) -> None:
        """Delete expired locks, and serve the mounts that waited for them or for a file that has been moved away."""
        if self._unsettled:
            count = len(self._unsettled)
            await self._service.until_replicated()
            for _ in range(count):
                self._settle(self._unsettled.pop(0))
        if self._engine.read(self._expired):
            await self._engine.transact(self._expire)
        self.released()

    def _settle(self, lock: TreeLock) -> None:
        """End a lock's pending state. Evicted mounts can no longer reclaim the locks that conflict with it."""
        self._pending.remove(lock)
        ended = self._waits.reclaimable()
        inside = self._engine.read(lambda txn: below(txn, lock.ino, ended)) if lock.is_deep and ended else ()
        for ino in (lock.ino, *inside):
            self._waits.granted_elsewhere(ino, write=lock.is_exclusive)

    def _expired(self, txn: ReadTxn) -> list[TreeLock]:
        """Return the locks that have timed out, or whose access token was revoked."""
        now_ns, locks = self._service.now_ns(), list(scan_locks(txn))
        revoked = {one for one in {lock.holder for lock in locks} if one and find_token(txn, one) is None}
        return [lock for lock in locks if lock.expires_ns <= now_ns or lock.holder in revoked]

    def _expire(self, txn: Txn) -> None:
        for lock in self._expired(txn):
            delete_lock(txn, lock)
