"""Directory delegations: exclusive leases under which one mount applies changes locally and flushes them later.

Nobody else reads or changes such a directory until its mount has flushed and returned it, or the mount's session has
ended (table.py). No timeout here revokes it, because the mount holds changes that programs saw succeed.

A mount downgrades a lease that it has not used for a second to idle. An idle lease has nothing to flush and is not
stored in the metadata. It is recalled like any other, but expires like a read lease if the mount does not answer. So
the mount keeps what it has cached, and a host that dies blocks only the directories that it was changing.

A grant is committed before the mount learns of it, so it outlives this process. A return takes effect at once and is
committed by the next periodic task. A crash in between revives the lease, which is safe: the mount returns everything
when it reconnects.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys
from dfslib.namenode.sessions.session import LEASE_WAIT_S, Session
from dfslib.runtime.logs import event
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegations")

HTTP_WAIT_S: Final = 10.0
"""A request without a session waits this long, which is less than the timeouts of common clients and proxies."""
_OVERDUE_S: Final = 2.0
"""A healthy mount answers a recall within milliseconds. One that makes no progress for this long is reported."""
_FORGET_S: Final = 1.0
"""A mount that has not forgotten a directory by then keeps it from being granted to another."""
_COOLDOWN_S: Final = 2.0
"""A recalled directory is likely to be wanted again, so it is granted to nobody for this long."""
_DIRECTORIES_MAX: Final = 1 << 18
"""The limit for all mounts together. Each directory takes about 100 bytes."""
_CLEARED_MAX: Final = 4096
"""The most keys of returned leases that one transaction deletes."""


@dataclass(slots=True)
class _Recall:
    """The directories being recalled from one mount. `progress_s` is when it last flushed or returned something."""

    progress_s: float
    returned: dict[InodeId, asyncio.Event] = field(default_factory=dict)
    is_reported: bool = False


class Delegations:
    """The table of delegated directories. The thread that writes the metadata also reads it.

    `sessions` is keyed by session id. `is_late` is called for a session whose idle leases are taken.
    """

    def __init__(
        self, engine: MetadataEngine, sessions: Mapping[str, Session], monotonic: Callable[[], float],
        is_late: Callable[[Session], object],
    ) -> None:  # fmt: skip
        self._is_late = is_late
        self._engine = engine
        self._sessions = sessions
        self._monotonic = monotonic
        self._holders: dict[InodeId, Session] = {}
        self._idle: set[InodeId] = set()
        """The held directories whose leases are downgraded."""
        self._returned: set[InodeId] = set()
        """Returned and idle directories whose lease keys may still be in the metadata."""
        self._cooling_down: dict[InodeId, float] = {}
        """The time until which each recently recalled directory is not granted."""
        self._recalls: dict[Session, _Recall] = {}
        self._waiting: Counter[tuple[Session, Session]] = Counter()
        """The number of waiting requests, by the session that sent them and the session that they wait for."""
        self.is_stopping = False
        """Set once this namenode has closed the mounts' connections, so that no lease will be returned to it."""
        self.recalls = 0
        self.fences = 0
        """The number of directories taken from evicted mounts."""

    def __len__(self) -> int:
        return len(self._holders)

    def counts(self) -> Counter[str]:
        """Return the number of active (not idle) leases by session id."""
        return Counter(holder.id for one, holder in self._holders.items() if one not in self._idle)

    @property
    def unflushed(self) -> int:
        """Unflushed operations of all mounts, as they last reported."""
        return sum(session.unflushed for session in self._sessions.values())

    @property
    def lost(self) -> int:
        """The number of files, on all mounts, with write-back errors that no program has received."""
        return sum(session.lost for session in self._sessions.values())

    def load(self, grants: Iterable[tuple[InodeId, str]]) -> None:
        """Restore the leases that `read_grants` found. The sessions must already be loaded."""
        for directory, session_id in grants:
            if (holder := self._sessions.get(session_id)) is not None:
                self._holders[directory] = holder
            else:
                self._returned.add(directory)

    # ------------------------------------------------------------------------------------------------- granting

    def has(self, session: Session, directory: InodeId) -> bool:
        return self._holders.get(directory) is session

    def held_by_others(self, by: object, directories: Iterable[InodeId]) -> list[InodeId]:
        """Return those of the directories that a session other than `by` holds."""
        if not self._holders:
            return []
        return [one for one in directories if self._holders.get(one, by) is not by]

    def directories(self) -> list[InodeId]:
        """Return all delegated directories."""
        return list(self._holders)

    async def grant(self, session: Session, directory: InodeId) -> bool:
        """Reserve a directory's lease for the session, after other mounts have dropped it from their caches.

        Returns False if the lease is unavailable. Otherwise the caller commits the grant, or calls `release`.
        """
        if not self._is_free(session, directory):
            return False
        if caching := self._sessions_caching(directory, session):
            with suppress(TimeoutError):
                async with asyncio.timeout(_FORGET_S):
                    await asyncio.gather(*(one.forget_directory(directory) for one in caching))
        if self._sessions_caching(directory, session) or not self._is_free(session, directory):
            return False
        self._holders[directory] = session
        self._idle.discard(directory)
        return True

    def resume(self, session: Session, directory: InodeId) -> bool:
        """Reactivate a session's idle lease. Return False if it does not hold the lease, or a recall is pending."""
        recall = self._recalls.get(session)
        if not self.has(session, directory) or (recall is not None and directory in recall.returned):
            return False
        self._idle.discard(directory)
        return True

    def inherit(self, session: Session, directory: InodeId) -> None:
        """Give the session the lease on a directory that it is creating inside one that it holds."""
        self._holders[directory] = session

    async def evict_from_caches(self, directories: Sequence[InodeId]) -> None:
        """Make all mounts drop these directories from their caches. Wait at most _FORGET_S for them."""
        mounts = self._sessions.values()
        with suppress(TimeoutError):
            async with asyncio.timeout(_FORGET_S):
                await asyncio.gather(
                    *(one.forget_directory(ino) for one in mounts for ino in directories if one.may_know(ino))
                )

    def _is_free(self, session: Session, directory: InodeId) -> bool:
        now_s = self._monotonic()
        self._cooling_down = {one: until_s for one, until_s in self._cooling_down.items() if until_s > now_s}
        return (
            self._holders.get(directory, session) is session
            and directory not in self._cooling_down
            and len(self._holders) < _DIRECTORIES_MAX
        )

    def _sessions_caching(self, directory: InodeId, but: Session) -> list[Session]:
        return [one for one in self._sessions.values() if one is not but and one.may_know(directory)]

    # ------------------------------------------------------------------------------------------------ returning

    @contextmanager
    def flushing(self, session: Session) -> Iterator[None]:
        """Pause the session's recall timeout while the namenode applies one of its flushes in the block."""
        session.flushing += 1
        try:
            yield
        finally:
            session.flushing -= 1
            if (recall := self._recalls.get(session)) is not None:
                recall.progress_s = self._monotonic()

    def release(self, session: Session, directories: Collection[InodeId]) -> None:
        """End the leases on directories that the session has flushed. ALL_OF_THEM stands for all that it holds."""
        if wire.ALL_OF_THEM in directories:
            session.unflushed = 0
            directories = list(self._holders)
        recall, now_s = self._recalls.get(session), self._monotonic()
        for one in directories:
            if self._holders.get(one) is session:
                del self._holders[one]
                self._idle.discard(one)
                self._returned.add(one)
                if recall is not None and (returned := recall.returned.pop(one, None)) is not None:
                    self._cooling_down[one], recall.progress_s = now_s + _COOLDOWN_S, now_s
                    returned.set()
        if recall is not None and not recall.returned:
            del self._recalls[session]
            if recall.is_reported:
                log.info(event("no longer waiting for a mount", mount=session.name))

    def downgrade(self, session: Session, directories: Collection[InodeId]) -> None:
        """Mark leases as idle: the session has flushed them, and will resume each before changing it again."""
        idle = [one for one in directories if self.has(session, one)]
        self._idle.update(idle)
        self._returned.update(idle)
        if (recall := self._recalls.get(session)) is not None:
            self._take_later(session, [one for one in idle if one in recall.returned])

    def _take_later(self, holder: Session, idle: list[InodeId]) -> None:
        """Schedule the revocation of recalled idle leases.

        A connected mount first gets time to return them, so that it need not drop its caches.
        """
        if idle:
            delay_s = 0.0 if holder.connection is None else LEASE_WAIT_S
            asyncio.get_running_loop().call_later(delay_s, self._take_idle, holder, idle)

    def _take_idle(self, holder: Session, directories: list[InodeId]) -> None:
        """Revoke the recalled idle leases that a mount has not returned, once they have expired on the mount."""
        recall = self._recalls.get(holder)
        late = [] if recall is None else [one for one in directories if one in recall.returned and one in self._idle]
        if not late:
            return
        if (left_s := LEASE_WAIT_S if holder.flushing else holder.relies_until_s - self._monotonic()) > 0:
            asyncio.get_running_loop().call_later(left_s, self._take_idle, holder, late)
            return
        self._is_late(holder)
        if holder.connection is not None:  # so that it drops them before any answer renews its leases
            holder.connection.abort(b"idle directories were not returned in time")
        self.release(holder, late)

    def ended(self, session: Session) -> None:
        """Release all leases of a session whose end has been committed."""
        self.release(session, [wire.ALL_OF_THEM])

    async def clear_returned(self) -> None:
        """Delete the stored records of returned and idle leases. Raises as `MetadataEngine.transact`."""
        while self._returned:
            some = [self._returned.pop() for _ in range(min(len(self._returned), _CLEARED_MAX))]
            try:
                await self._engine.transact(partial(self._clear, some))
            except BaseException:
                self._returned.update(some)
                raise

    def _clear(self, directories: Sequence[InodeId], txn: Txn) -> None:
        for one in directories:
            is_granted_again = one in self._holders and one not in self._idle
            if not is_granted_again and txn.get(keys.lease(one)) is not None:
                txn.delete(keys.lease(one))

    # -------------------------------------------------------------------------------------------------- waiting

    async def recall(self, directories: Iterable[InodeId], by: object = None, until_s: float | None = None) -> None:
        """Recall these directories, and wait until each has been returned or its holder's session has ended.

        If `by` is a session, this waits as long as that takes, and its mount is notified. Any other caller gets
        Unavailable at `until_s`, by default after HTTP_WAIT_S. Raises Unavailable, too, if this namenode stops.
        """
        waits = self._send_recalls(directories)
        if isinstance(by, Session):
            for holder, returned in waits:
                with self._waiting_for(by, holder):
                    await self._until(returned)
            return
        until_s = self.deadline_s() if until_s is None else until_s
        for holder, returned in waits:
            try:
                async with asyncio.timeout(until_s - self._monotonic()):
                    await self._until(returned)
            except TimeoutError:
                raise Unavailable(
                    f"the mount {holder.name} may have unflushed changes here and does not answer: try again, "
                    "or run `dfs evict` if its host is down"
                ) from None

    def deadline_s(self) -> float:
        """Return the monotonic deadline for an HTTP request that starts waiting for a recall now."""
        return self._monotonic() + HTTP_WAIT_S

    def _send_recalls(self, directories: Iterable[InodeId]) -> list[tuple[Session, asyncio.Event]]:
        """Send each holder one recall. A mount without a connection returns everything when it reconnects."""
        waits: list[tuple[Session, asyncio.Event]] = []
        new: dict[Session, list[InodeId]] = {}
        for one in directories:
            if (holder := self._holders.get(one)) is None:
                continue
            if (recall := self._recalls.get(holder)) is None:
                recall = self._recalls[holder] = _Recall(self._monotonic())
            if one not in recall.returned:
                recall.returned[one] = asyncio.Event()
                new.setdefault(holder, []).append(one)
            waits.append((holder, recall.returned[one]))
        for holder, some in new.items():
            self.recalls += len(some)
            holder.recalls += len(some)
            holder.send(wire.Recall(0, [], [], some))
            self._take_later(holder, [one for one in some if one in self._idle])
        return waits

    async def _until(self, returned: asyncio.Event) -> None:
        if not self.is_stopping:
            await returned.wait()
        if self.is_stopping:
            raise Unavailable("this namenode is stopping, and a mount may have changes to flush to the next one")

    @contextmanager
    def _waiting_for(self, waiter: Session, holder: Session) -> Iterator[None]:
        self._waiting[waiter, holder] += 1
        try:
            yield
        finally:
            self._waiting[waiter, holder] -= 1
            if not self._waiting[waiter, holder]:
                del self._waiting[waiter, holder]

    def stop(self) -> None:
        """Fail all requests that wait for a recall, at shutdown. The mounts will flush to the next namenode."""
        self.is_stopping = True
        for recall in self._recalls.values():
            for returned in recall.returned.values():
                returned.set()

    def stalled_s(self, session: Session) -> float:
        """Return how long the session has made no progress on a recall, or 0 if there is no recall."""
        recall = self._recalls.get(session)
        return 0.0 if recall is None or session.flushing else self._monotonic() - recall.progress_s

    def is_overdue(self, session: Session) -> bool:
        """Return whether the session has stalled on a lease recall for longer than a healthy mount would."""
        return self.stalled_s(session) >= _OVERDUE_S

    def discount(self, seconds: float) -> None:
        """Exclude time in which this namenode could not serve from every mount's stall time."""
        now_s = self._monotonic()
        for recall in self._recalls.values():
            recall.progress_s = min(now_s, recall.progress_s + seconds)

    def report_waits(self) -> None:
        """Notify blocked mounts which mount they wait for, and log slow lease holders. Call this twice a second."""
        for waiter, holder in self._waiting:
            waiter.send(wire.Waiting(holder.name))
        for holder, recall in self._recalls.items():
            if not recall.is_reported and self.is_overdue(holder):
                recall.is_reported = True
                log.warning(
                    event("others are waiting for a mount", mount=holder.name, directories=len(recall.returned))
                )


def read_grants(txn: ReadTxn) -> list[tuple[InodeId, str]]:
    """Return the committed leases, as pairs of a directory and its holder's session id."""
    found = txn.scan(keys.LEASES, prefix_end(keys.LEASES))
    return [(InodeId(keys.state_id(key)), holder.decode()) for key, holder in found]
