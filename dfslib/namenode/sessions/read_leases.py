"""Read leases: the files and directory entries that a mount may use from its cache without a request.

Before a leased file or entry changes, every other mount that may hold the lease gets a recall and must acknowledge it.
A silent mount is waited for until its leases expire, a fixed time after its last request.

A transaction determines what it has changed, and which sessions hold leases on that, in its own thread just before it
commits. From then until the change is over, no such lease is granted: a mount that requests one gets a recall before
the answer. Each side records its own action before it reads the other's records, so one always sees the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import Txn
from dfslib.namenode.namespace import keys
from dfslib.namenode.operations.learned import Name
from dfslib.namenode.operations.recalls import Change, Held, Leased
from dfslib.namenode.sessions.delegations import Delegations
from dfslib.namenode.sessions.session import Session
from dfslib.runtime.executor import Executor
from dfslib.wire.session import Recall

_COOLDOWN_S: Final = 2.0
"""How long a contended file or entry stays unleased after a change (see `over`)."""


class ReadLeases:
    """Tracks the mounts' read leases, and recalls them before a conflicting change commits.

    Implements `recalls.Recalls`. `sessions` is keyed by session id. `is_late` is called for each session that does not
    answer a recall in time.
    """

    def __init__(
        self,
        sessions: Mapping[str, Session],
        delegations: Delegations,
        monotonic: Callable[[], float],
        is_late: Callable[[Session], object],
        executor: Executor,
    ) -> None:
        self._sessions = sessions
        self._delegations = delegations
        self._monotonic = monotonic
        self._is_late = is_late
        self._lock = executor.lock()
        self._changing: dict[Leased, int] = {}
        """The number of requests that are changing each file or entry."""
        self._released: dict[Leased, set[str]] = {}
        """For each of those, the ids of the sessions that have released their lease."""

    def require_free(self, txn: Txn, change: Change) -> None:
        """Raise Held if another mount holds a lease on anything that the transaction has written.

        No new read lease on those items is granted until `over` is called.
        """
        touched = dict(_touched(txn))
        directories = (one[0] if isinstance(one, tuple) else one for one in touched)
        if held := self._delegations.held_by_others(change.by, directories):
            raise Held({}, held)
        new = touched.keys() - change.noted
        change.noted |= new
        with self._lock:
            for one in new:
                self._changing[one] = self._changing.get(one, 0) + 1
        now_s = self._monotonic()
        holders = {}
        for session in list(self._sessions.values()):
            if session is change.by or not session.may_rely or session.relies_until_s <= now_s:
                continue
            if conflicts := [
                one
                for one, is_new in touched.items()
                if session.relies_on(one, is_new=is_new) and session.id not in self._released.get(one, ())
            ]:
                holders[session.id] = conflicts
        if holders:
            raise Held(holders)
        # It gets a lease on what it changes. Recorded any earlier, concurrent writers would block each other.
        if isinstance(change.by, Session):
            with self._lock:
                for one in touched:
                    self._released.get(one, set()).discard(change.by.id)

    async def recall(self, held: Held, change: Change) -> None:
        """Recall the leases in `held`, and wait until they are released or have expired."""
        if held.directories:
            await self._delegations.recall(held.directories, change.by)
            return
        await asyncio.gather(*(self._recall(session_id, conflicts) for session_id, conflicts in held.holders.items()))
        change.was_held = True
        with self._lock:
            for session_id, conflicts in held.holders.items():
                for one in conflicts:
                    self._released.setdefault(one, set()).add(session_id)

    async def _recall(self, session_id: str, conflicts: Iterable[Leased]) -> None:
        if (session := self._sessions.get(session_id)) is None:
            return
        if not await session.recall(*_split(conflicts), max(0.0, session.relies_until_s - self._monotonic())):
            self._is_late(session)

    def over(self, change: Change) -> None:
        """Allow read leases again on the items of a finished change.

        If the change needed a recall, this is delayed: contended items are likely to change again, and need no recall
        while they are unleased.
        """
        if change.was_held:
            asyncio.get_running_loop().call_later(_COOLDOWN_S, self._forget, change.noted)
        else:
            self._forget(change.noted)

    def _forget(self, changed: Iterable[Leased]) -> None:
        with self._lock:
            for one in changed:
                if self._changing[one] > 1:
                    self._changing[one] -= 1
                else:
                    del self._changing[one]
                    self._released.pop(one, None)

    def renew(self, session: Session) -> None:
        """Renew a session's leases, because it has sent a request.

        If they had expired, changes in progress have not waited for it, so it first gets a recall for those.
        """
        now_s = self._monotonic()
        had_expired = session.relies_until_s <= now_s
        session.last_request_s = now_s
        if had_expired and session.may_rely and self._changing:
            with self._lock:
                changing = list(self._changing)
            if conflicts := [
                one for one in changing if any(session.relies_on(one, is_new=is_new) for is_new in (True, False))
            ]:
                session.send(Recall(0, *_split(conflicts)))

    def before_answer(
        self,
        session: Session,
        files: Iterable[InodeId] = (),
        name: Name | None = None,
        directory: InodeId | None = None,
    ) -> None:
        """Send a recall ahead of an answer, for any of its files or entries that are being changed.

        That keeps the mount from caching them. Call this with no `await` between the lookup and the answer.
        """
        if session.may_rely and self._changing:
            changing: list[Leased] = [one for one in files if one in self._changing]
            if name is not None and name in self._changing:
                changing.append(name)
            if directory is not None:
                with self._lock:
                    changing += [one for one in self._changing if isinstance(one, tuple) and one[0] == directory]
            if changing:
                session.send(Recall(0, *_split(changing)))


def _touched(txn: Txn) -> Iterator[tuple[Leased, bool]]:
    """Yield each file and entry that the transaction has written, and whether it is a newly created entry."""
    for key in txn.writes:
        kind = key[:1]
        if kind == keys.INODES:
            yield keys.inode_of(key), False
        elif kind == keys.CHUNKS:
            yield InodeId(keys.owner(key)), False
        elif kind == keys.DENTRIES:
            yield (keys.parent_of(key), keys.name_of(key)), txn.before(key) is None


def _split(leased: Iterable[Leased]) -> tuple[list[InodeId], list[Name]]:
    files: list[InodeId] = []
    names: list[Name] = []
    for one in leased:
        if isinstance(one, tuple):
            names.append(one)
        elif one not in files:
            files.append(one)
    return files, names
