"""Directories that belong to one mount alone: it completes what programs do there itself, and tells of it soon after.

Nobody else sees or changes anything of such a directory before the mount has given it back, with all that it has not
told yet. One that says nothing is waited for until it may complete nothing any more: so long behind its last question.
What it tells after that is done where it still fits.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.namenode.sessions.session import WAITED_S, Session
from dfslib.runtime.logs import event
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegations")

_RETURN_S: Final = 3.0
"""One that goes on talking, and gives nothing back, is waited for no longer."""
_ANSWER_S: Final = WAITED_S
"""So long one that was silent, and may complete nothing any more, has to say that nothing is left: its programs may
have done something just before, on a host that is busy."""
_TELLING_S: Final = 15.0
"""For so long the time that this namenode takes for its steps does not count against a mount. Not for ever: the steps
of two mounts may wait for each other's directories."""
_FORGET_S: Final = 1.0
"""A mount that has not forgotten a directory by then keeps it from being given."""
_REST_S: Final = 2.0
"""What others have asked for they ask for again: for a while the directory is nobody's."""
_DIRECTORIES_MAX: Final = 1 << 18
"""In all. Some 100 bytes each."""


class Delegations:
    """`sessions`: by their ids. `monotonic`: seconds. `may_answer`: no other namenode can lead the group at this
    moment. Read by the thread that writes the metadata, too."""

    def __init__(
        self, sessions: Mapping[str, Session], monotonic: Callable[[], float], may_answer: Callable[[], bool]
    ) -> None:
        self._sessions = sessions
        self._monotonic = monotonic
        self._may_answer = may_answer
        self._holders: dict[InodeId, str] = {}
        self._resting: dict[InodeId, float] = {}
        """Until when."""
        self._returning: dict[InodeId, asyncio.Event] = {}
        self._unsure: dict[str, float] = {}
        """Sessions from before this process, and until when each is waited for: what they had is not known, nor what
        they have still to tell."""
        self._unsure_last_s = 0.0
        """None of them is waited for any longer, whatever it tells."""
        self._has_given_up_on_unsure = False
        self._one_is_sure = asyncio.Event()
        self.doubted_s = -math.inf
        """When this namenode last went on without a mount while another one may have led. The mount may have told that
        one, and then this store lacks what programs did before."""
        self.is_stopping = False
        """This namenode has closed the mounts' connections: that one says nothing does not mean that it is gone."""
        self.recalls = 0
        self.fences = 0

    def __len__(self) -> int:
        return len(self._holders)

    def counts(self) -> Counter[str]:
        """How many each session has, by its id."""
        return Counter(self._holders.values())

    @property
    def untold(self) -> int:
        """Steps that mounts are still to tell, as far as they have said."""
        return sum(session.untold for session in self._sessions.values())

    @property
    def lost(self) -> int:
        """Files with errors that no program of their mounts knows of."""
        return sum(session.lost for session in self._sessions.values())

    def load(self, sessions: Collection[str]) -> None:
        """These were there before this process began."""
        now_s = self._monotonic()
        self._unsure = dict.fromkeys(sessions, now_s + WAITED_S)
        self._unsure_last_s = now_s + _TELLING_S

    def _unsure_for_s(self, but: str = "") -> float:
        """For how long sessions from before are still waited for, as far as can be told now; 0 or less: no more."""
        now_s = self._monotonic()
        if now_s >= self._unsure_last_s:
            return 0.0
        ends = (self._waited_until_s(one, now_s) for one in self._unsure if one != but)
        return min(max(ends, default=now_s), self._unsure_last_s) - now_s

    def _waited_until_s(self, session_id: str, now_s: float) -> float:
        session = self._sessions.get(session_id)
        return now_s + WAITED_S if session is not None and session.following else self._unsure[session_id]

    def heard_telling(self, session: Session) -> None:
        """It tells what it has open or locked, or has done. One from before this process is waited for meanwhile."""
        now_s = self._monotonic()
        if session.id in self._unsure and now_s < self._waited_until_s(session.id, now_s):
            self._unsure[session.id] = now_s + WAITED_S

    @contextmanager
    def following(self, session: Session) -> Iterator[None]:
        """Steps of the session are being done. Meanwhile others wait for it."""
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        session.following.add(done)
        try:
            yield
        finally:
            self.heard_telling(session)
            session.following.remove(done)
            done.set_result(None)

    def is_sure(self, session_id: str) -> None:
        """Nothing that it has not told is left."""
        if self._unsure.pop(session_id, None) is not None:
            self._one_is_sure.set()
            self._one_is_sure.clear()

    def held_by_others(self, by: object, directories: Iterable[InodeId]) -> list[InodeId]:
        """Those of the directories that are somebody else's than `by`."""
        if not self._holders:
            return []
        own = by.id if isinstance(by, Session) else ""
        return [one for one in directories if self._holders.get(one, own) != own]

    def of_others(self, session: Session | None) -> list[InodeId]:
        """All that are somebody else's."""
        return self.held_by_others(session, list(self._holders))

    async def give(self, session: Session, directory: InodeId) -> bool:
        """Whether the session has it from now on. Others have forgotten it by then; one that looks at it again
        meanwhile is going to do so again."""
        if not self._is_free(directory):
            return False
        if knowing := self._who_knows(directory, session):
            with suppress(TimeoutError):
                async with asyncio.timeout(_FORGET_S):
                    await asyncio.gather(*(one.forget_directory(directory) for one in knowing))
        return self._hold(session, directory)

    async def have_forgotten(self, directories: Sequence[InodeId]) -> None:
        """Tell all mounts to forget what they know of these. One that is slow is not waited for."""
        mounts = self._sessions.values()
        with suppress(TimeoutError):
            async with asyncio.timeout(_FORGET_S):
                await asyncio.gather(
                    *(one.forget_directory(ino) for one in mounts for ino in directories if one.may_know(ino))
                )

    def _is_free(self, directory: InodeId) -> bool:
        now_s = self._monotonic()
        self._resting = {one: until_s for one, until_s in self._resting.items() if until_s > now_s}
        return directory not in self._resting and len(self._holders) < _DIRECTORIES_MAX

    def _hold(self, session: Session, directory: InodeId) -> bool:
        if self._who_knows(directory, session) or not self._is_free(directory):
            return False
        return self._holders.setdefault(directory, session.id) == session.id

    def _who_knows(self, directory: InodeId, but: Session) -> list[Session]:
        return [one for one in self._sessions.values() if one is not but and one.may_know(directory)]

    def made(self, session: Session, directory: InodeId) -> None:
        """The session has made the directory in one that it has; nobody else knows of it. In the transaction."""
        self._holders[directory] = session.id

    def has(self, session: Session, directory: InodeId) -> bool:
        return self._holders.get(directory) == session.id

    def is_in_time(self, session: Session, directory: InodeId) -> bool:
        """Whether nobody has gone on without its steps there. Behind a fence that holds for none of its directories:
        it may have moved a file there from the one that was taken."""
        return self.has(session, directory) and not session.is_fenced

    def gave_back(self, session: Session, directories: Collection[InodeId]) -> None:
        """With all that the session has done there. ALL_OF_THEM among them stands for all."""
        if wire.ALL_OF_THEM in directories:
            self.is_sure(session.id)
            session.untold, session.is_fenced = 0, False
            directories = list(self._holders)
        self._release(session.id, directories)

    def _release(self, holder: str, directories: Collection[InodeId]) -> None:
        for one in directories:
            if self._holders.get(one) == holder:
                del self._holders[one]
                if (returned := self._returning.pop(one, None)) is not None:
                    returned.set()

    def ended(self, session: Session) -> None:
        """It tells of nothing any more."""
        self.gave_back(session, [wire.ALL_OF_THEM])

    def in_the_way(self, session: Session, inodes: Sequence[InodeId]) -> list[InodeId]:
        """Directories that others have to give back before the session is answered something about these inodes."""
        if inodes and self._unsure and not session.recovering and self._unsure_for_s(but=session.id) > 0:
            return [wire.ALL_OF_THEM]
        return self.held_by_others(session, inodes)

    async def free(self, directories: Collection[InodeId] | None = None) -> None:
        """Return when none of these is anybody's; None: of all. Raises Unavailable where this namenode stops."""
        while self._unsure and (left_s := self._unsure_for_s()) > 0:
            self._has_given_up_on_unsure = False
            with suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._one_is_sure.wait()
        if self._unsure and not self._has_given_up_on_unsure:
            self._give_up()
            self._has_given_up_on_unsure = True
        asked = [one for one in (list(self._holders) if directories is None else directories) if one in self._holders]
        by_holder: dict[str, list[InodeId]] = {}
        for one in asked:
            self._resting[one] = self._monotonic() + _REST_S
            by_holder.setdefault(self._holders[one], []).append(one)
        if by_holder:
            await asyncio.gather(*(self._recall(holder, some) for holder, some in by_holder.items()))

    async def _recall(self, holder: str, directories: list[InodeId]) -> None:
        session = self._sessions.get(holder)
        directories = [one for one in directories if self._holders.get(one) == holder]  # some may be back by now
        if session is None:
            await self._wait_for_end(holder, directories)
            return
        if new := [one for one in directories if one not in self._returning]:
            self.recalls += len(new)
            session.recalls += len(new)
            self._returning.update((one, asyncio.Event()) for one in new)
            session.send(wire.Recall(0, [], [], new))
        began_s = self._monotonic()
        last_s = began_s + _TELLING_S
        for one in directories:
            while (returned := self._returning.get(one)) is not None:
                answers_until_s = began_s if session.connection is None else began_s + _ANSWER_S
                until_s = min(max(session.relies_until_s, answers_until_s), began_s + _RETURN_S)
                left_s = until_s - self._monotonic()
                if left_s <= 0 and session.following and self._monotonic() < last_s:  # it waits for this namenode
                    await asyncio.wait(session.following, timeout=last_s - self._monotonic())
                    began_s = self._monotonic()
                    continue
                if left_s <= 0:  # it may have been heard of since the last look
                    self._fence(session, directories)
                    break
                with suppress(TimeoutError):
                    async with asyncio.timeout(left_s):
                        await returned.wait()

    async def _wait_for_end(self, holder: str, directories: list[InodeId]) -> None:
        """The session has ended, and keeps them until that is committed, behind its last steps."""
        returning = [self._returning.setdefault(one, asyncio.Event()) for one in directories]
        try:
            async with asyncio.timeout(_TELLING_S):
                for returned in returning:
                    await returned.wait()
        except TimeoutError:
            self._give_up()
        self._release(holder, directories)

    def _fence(self, session: Session, directories: list[InodeId]) -> None:
        """Nobody waits for what it has not told. It has been told that these are not its own any more, and hears that
        before it is answered anything."""
        late = [one for one in directories if self._holders.get(one) == session.id]
        if not late:  # somebody else has waited for it, too
            return
        self._give_up()
        session.is_fenced = True
        self.fences += len(late)
        session.fences += len(late)
        log.warning(event("directories were not given back", mount=session.name, count=len(late)))
        self.gave_back(session, late)
        if session.connection is not None:  # so that it drops what it believes to be its own
            session.connection.cut_off(b"directories were not given back in time")

    def _give_up(self) -> None:
        """A mount was waited for in vain, and others are to go on without it. Raises Unavailable where they may not."""
        if self.is_stopping:
            raise Unavailable("this namenode stops, and a mount may have more to tell the next one")
        if not self._may_answer():
            self.doubted_s = self._monotonic()
