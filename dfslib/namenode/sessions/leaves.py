"""What mounts may rely on without asking: files of which they were told all, and names that lead to them.

Before such a file changes, or where a name leads, each other mount that may rely on it is told, and has to say that
it does no more. One that says nothing is waited for until it may rely on nothing any more: so long behind its last
question.

A transaction finds out in its own thread, when it has run and before it is committed, what it changes and who relies on
that. From then until it is over nobody is told of it as of something to rely on: a mount that asks meanwhile hears
first that it is going to change. Each side notes what it does before it looks at what the other one has noted.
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

_AGAIN_S: Final = 2.0
"""See `over`."""


class Leaves:
    """Implements `recalls.Recalls`. `sessions`: by their ids. `monotonic`: seconds. `is_late` is told of each that has
    not given something back in time."""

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
        """By how many requests."""
        self._free: dict[Leased, set[str]] = {}
        """By which sessions, of those, it was given back."""

    def require_free(self, txn: Txn, change: Change) -> None:
        """See Recalls."""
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
            if kept := [
                one
                for one, is_new in touched.items()
                if session.relies_on(one, is_new=is_new) and session.id not in self._free.get(one, ())
            ]:
                holders[session.id] = kept
        if holders:
            raise Held(holders)
        if isinstance(change.by, Session):  # what it makes, it relies on; said before, several would stop each other
            with self._lock:
                for one in touched:
                    self._free.get(one, set()).discard(change.by.id)

    async def recall(self, held: Held, change: Change) -> None:
        """See Recalls."""
        if held.directories:
            await self._delegations.recall(held.directories, change.by)
            return
        await asyncio.gather(*(self._recall(session_id, kept) for session_id, kept in held.holders.items()))
        change.was_held = True
        with self._lock:
            for session_id, kept in held.holders.items():
                for one in kept:
                    self._free.setdefault(one, set()).add(session_id)

    async def _recall(self, session_id: str, kept: Iterable[Leased]) -> None:
        if (session := self._sessions.get(session_id)) is None:
            return
        if not await session.give_back(*_sorted_out(kept), max(0.0, session.relies_until_s - self._monotonic())):
            self._is_late(session)

    def over(self, change: Change) -> None:
        """See Recalls. What one mount changes and another one looks at is going to be changed again: for a while nobody
        gets leave for it, and nobody is asked to give it back."""
        if change.was_held:
            asyncio.get_running_loop().call_later(_AGAIN_S, self._forget, change.noted)
        else:
            self._forget(change.noted)

    def _forget(self, changed: Iterable[Leased]) -> None:
        with self._lock:
            for one in changed:
                if self._changing[one] > 1:
                    self._changing[one] -= 1
                else:
                    del self._changing[one]
                    self._free.pop(one, None)

    def heard(self, session: Session) -> None:
        """It asks for something. Where it relied on nothing any more, changes that are under way did not wait for it:
        it hears of them before it has leave again."""
        now_s = self._monotonic()
        relied_on_nothing = session.relies_until_s <= now_s
        session.heard_s = now_s
        if relied_on_nothing and session.may_rely and self._changing:
            with self._lock:
                changing = list(self._changing)
            if kept := [
                one for one in changing if any(session.relies_on(one, is_new=is_new) for is_new in (True, False))
            ]:
                session.send(Recall(0, *_sorted_out(kept)))

    def told(
        self,
        session: Session,
        files: Iterable[InodeId] = (),
        name: Name | None = None,
        directory: InodeId | None = None,
    ) -> None:
        """A session is going to be answered this, in the step in which it was looked up: of files, of a name, of names
        of a directory."""
        if session.may_rely and self._changing:
            changing: list[Leased] = [one for one in files if one in self._changing]
            if name is not None and name in self._changing:
                changing.append(name)
            if directory is not None:
                with self._lock:
                    changing += [one for one in self._changing if isinstance(one, tuple) and one[0] == directory]
            if changing:
                session.send(Recall(0, *_sorted_out(changing)))


def _touched(txn: Txn) -> Iterator[tuple[Leased, bool]]:
    """What a mount may rely on of that which the transaction has written; True with a name that was not there."""
    for key in txn.writes:
        kind = key[:1]
        if kind == keys.INODES:
            yield keys.inode_of(key), False
        elif kind == keys.CHUNKS:
            yield InodeId(keys.owner(key)), False
        elif kind == keys.DENTRIES:
            yield (keys.parent_of(key), keys.name_of(key)), txn.before(key) is None


def _sorted_out(told: Iterable[Leased]) -> tuple[list[InodeId], list[Name]]:
    files: list[InodeId] = []
    names: list[Name] = []
    for one in told:
        if isinstance(one, tuple):
            names.append(one)
        elif one not in files:
            files.append(one)
    return files, names
