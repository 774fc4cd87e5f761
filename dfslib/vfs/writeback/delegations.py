"""Directories that are this mount's alone: how they come, and how they go back.

The namenode gives a directory, with all that is in it, to a mount that has made it or changes it again and again, and
takes it back when somebody else looks at it. What was done there is told first.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.session.client import SessionClient
from dfslib.vfs.writeback.delegated_keys import GivenKeys, NotGiven
from dfslib.vfs.writeback.operation_queue import UntoldSteps
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegation")

_CHANGES: Final = 2
"""Changes of names in a directory, before this mount asks for it."""
_COUNTED_MAX: Final = 1024
"""Directories whose changes are counted."""
_REFUSED_S: Final = 5.0
"""Before it asks again."""
_IDLE_S: Final = 1.0
"""A lease is downgraded after this long without a change, so a host that dies blocks only what it was changing."""
_NUMBERS: Final = 4096
_KNOWN_MAX: Final = 100_000
"""Inodes, some 500 bytes each; with more all is given back."""


class OwnDirectories:
    """`forget` is told of what the kernel has forgotten, and the namenode had to tell of for as long as it was known
    here."""

    def __init__(
        self, session: SessionClient, clock: Clock, tasks: Tasks, given: GivenKeys, steps: UntoldSteps,
        forget: Callable[[InodeId], object],
    ) -> None:  # fmt: skip
        self._forget = forget
        self._forgotten: set[InodeId] = set()
        """By the kernel, and still known here."""
        self._session = session
        self._clock = clock
        self._tasks = tasks
        self._given = given
        self._steps = steps
        self._changing: Counter[InodeId] = Counter()
        """Directories and files that the namenode is asked to change."""
        self._moving = 0
        """Changes by which directories may go or move, and that the namenode is asked for."""
        self.doubts = 0
        """How often something has begun by which a name may lead elsewhere than was just told."""
        self._wanted: OrderedDict[InodeId, int] = OrderedDict()
        self._refused: dict[InodeId, float] = {}
        self.asking: dict[InodeId, asyncio.Task[None]] = {}
        """Until the namenode has answered a request for their leases, or a downgrade."""
        self._returning: Counter[InodeId] = Counter()
        """Directories that are being given back: asked for now, they would be taken for given back, too."""
        self._idle_since_s: dict[InodeId, float] = {}
        """When `downgrade_idle` first saw each directory after its last change."""
        self._unreported: set[InodeId] = set()
        """Downgraded here; the namenode learns of it after the next flush."""
        self._is_downgrading = False
        self._reserving = False
        self._is_emptying = False
        """Since this mount has removed a directory, it has made no name."""
        self._connections = self._settled = 0
        """How many have ended, and how many of them the namenode takes nothing for this mount's of any more."""
        self._settling = 0
        """As `_settled`, soon."""

    def require_quiet(self, directories: Sequence[InodeId]) -> None:
        """Raises NotGiven while the namenode changes names there."""
        if not self._changing.keys().isdisjoint(directories):
            raise NotGiven

    def is_quiet(self, directory: InodeId) -> bool:
        return directory not in self._changing

    @contextmanager
    def being_changed(self, directories: Sequence[InodeId], *, moves: bool) -> Iterator[None]:
        """The namenode changes names there. `moves`: directories may go, or move."""
        self._moving += moves
        self._changing.update(directories)
        self.doubts += 1
        try:
            yield
        finally:
            self._moving -= moves
            self._changing.subtract(directories)
            self._changing = +self._changing

    @contextmanager
    def being_written(self, files: Sequence[InodeId]) -> Iterator[None]:
        """The namenode changes what is in them, or their attributes."""
        for ino in files:
            self._changing[ino] += 1
        try:
            yield
        finally:
            for ino in files:
                if (left := self._changing.pop(ino) - 1) > 0:
                    self._changing[ino] = left

    async def free_below(self, directories: Sequence[InodeId]) -> None:
        """Return when nothing of what lies in them is a directory of this mount's."""
        while self.asking or (below := self._given.below(directories)):
            await (asyncio.wait(list(self.asking.values())) if self.asking else self.let_go(below))

    def forgotten(self, inodes: Collection[InodeId]) -> list[InodeId]:
        """By the kernel. Those of them that are not this mount's: of the others the namenode hears later."""
        gone = [ino for ino in inodes if self._given.is_gone(ino) or not self._given.knows(ino)]
        self._forgotten.difference_update(gone)
        self._forgotten.update(set(inodes).difference(gone))
        return gone

    def will_change(self, directory: InodeId) -> None:
        """Programs are going to fill it, or to empty it."""
        self._wanted[directory] = _CHANGES
        self.want(directory)

    def expect(self, change: wire.Create | wire.Link | wire.Unlink | wire.Rmdir | wire.Rename) -> None:
        """Names are about to be changed. Behind a directory that was removed, as by `rm -r`, the next ones are asked
        for before their first name goes."""
        self._idle_since_s.pop(change.parent, None)
        if isinstance(change, wire.Rename):
            self._idle_since_s.pop(change.new_parent, None)
        if not isinstance(change, wire.Unlink | wire.Rmdir):
            self._is_emptying = False
            return
        if self._is_emptying and not self._given.has_names(change.parent):
            self.will_change(change.parent)
        self._is_emptying |= isinstance(change, wire.Rmdir)

    def want(self, directory: InodeId) -> None:
        """It is changed again and again."""
        self._wanted[directory] = self._wanted.pop(directory, 0) + 1
        if len(self._wanted) > _COUNTED_MAX:
            self._wanted.popitem(last=False)
        if (
            self._wanted[directory] < _CHANGES or not self._is_settled or self._moving
            or self._given.has_names(directory)
            or directory in self._changing or directory in self.asking or directory in self._returning
            or not self._session.has_leave
            or self._session.has_abandoned  # such a change may come behind the names that are given
            or self._refused.get(directory, 0.0) > self._clock.monotonic_s()
        ):  # fmt: skip
            return
        self.asking[directory] = self._tasks.spawn(self._ask_for(directory), "delegate")

    async def _ask_for(self, directory: InodeId) -> None:
        try:
            await self._steps.told([directory])
            mark = self._steps.mark()
            answer = await self._session.ask(wire.Delegate(directory))
            assert isinstance(answer, wire.Delegation)
            if answer.attr is None:
                now_s = self._clock.monotonic_s()
                self._refused = {one: until_s for one, until_s in self._refused.items() if until_s > now_s}
                self._refused[directory] = now_s + _REFUSED_S
            elif self._steps.have_touched(directory, mark):  # it was moved meanwhile: this tells of before
                self.let_go([directory])
            elif self._is_settled:
                self._given.give(answer.attr, answer.entries, whole=answer.whole)
                self._steps.may_write = answer.has_room
                self.keep_numbers()
        except DfsError as error:
            log.info(event("directory not given", inode=directory, reason=error))
            if error.retryable:  # it may be granted all the same
                self.let_go([directory])
        finally:
            del self.asking[directory]

    def keep_numbers(self) -> None:
        if self._given.numbers_left < _NUMBERS // 4 and not self._reserving:
            self._reserving = True
            self._tasks.spawn(self._reserve(), "reserve numbers")
        self.keep_small()

    def keep_small(self) -> None:
        """To be called when more is known."""
        if self._given.size > _KNOWN_MAX:
            self.let_go(self._given.directories)

    async def _reserve(self) -> None:
        try:
            numbers = await self._session.ask(wire.Reserve(_NUMBERS))
            assert isinstance(numbers, wire.Numbers)
            self._given.reserve(numbers.first, numbers.end)
        except DfsError as error:
            log.info(event("no numbers reserved", reason=error))
        finally:
            self._reserving = False

    async def give_back(self, directories: Collection[InodeId]) -> None:
        """With all that was done there."""
        if asking := [task for one in directories if (task := self.asking.get(one)) is not None]:
            await asyncio.wait(asking)
        await self.let_go(directories)

    def downgrade_idle(self) -> None:
        """Give up the right to change directories that have not been changed lately, so that nobody waits long for them
        if this host dies. What is known of them stays valid until a recall. To be called several times a second."""
        now_s = self._clock.monotonic_s()
        self._idle_since_s = {one: self._idle_since_s.get(one, now_s) for one in self._given.exclusive}
        idle = [one for one, since_s in self._idle_since_s.items() if now_s - since_s >= _IDLE_S]
        if idle and not self._is_downgrading:
            self._is_downgrading, self._unreported = True, set(idle)
            self._given.downgrade(idle)
            self._tasks.spawn(self._downgrade(), "downgrade")

    async def _downgrade(self) -> None:
        try:
            await self._steps.told()
            idle = [one for one in self._unreported if self._given.is_idle(one) and one not in self.asking]
            self._unreported.clear()
            if idle:
                report = self._tasks.spawn(self._report_idle(idle), "report idle")
                self.asking.update(dict.fromkeys(idle, report))
        finally:
            self._is_downgrading = False

    async def _report_idle(self, directories: list[InodeId]) -> None:
        try:
            await self._session.ask(wire.GaveBack(0, idle=directories), patient=True)
        except DfsError as error:  # the session has ended, and its leases with it
            log.info(event("directories not downgraded", reason=error))
        finally:
            for one in directories:
                del self.asking[one]

    def resume(self, directories: Sequence[InodeId]) -> None:
        """Get back the right to change those of the directories that are idle."""
        for one in directories:
            if one in self._unreported:
                self._given.upgrade(one)
            elif self._given.is_idle(one) and one not in self.asking:
                self.asking[one] = self._tasks.spawn(self._resume(one), "resume")

    async def _resume(self, directory: InodeId) -> None:
        try:
            answer = await self._session.ask(wire.Delegate(directory, resume=True))
            assert isinstance(answer, wire.Delegation)
            if answer.attr is None:
                self.let_go([directory])
            else:
                self._given.upgrade(directory)
                self._steps.may_write = answer.has_room
        except DfsError as error:
            log.info(event("directory not resumed", inode=directory, reason=error))
            self.let_go([directory])
        finally:
            del self.asking[directory]

    def others_changed(self, inodes: Sequence[InodeId]) -> None:
        """No recall comes before a removed tree is reaped, nor before a change that this mount has abandoned. Nor
        before others write a file that they have open: then its version is not known here any more."""
        for ino in inodes:
            if not self._given.has_names(ino):
                self._given.forget(ino)
        if given := [ino for ino in inodes if self._given.has_names(ino)]:
            self.let_go(given)

    def let_go(self, directories: Collection[InodeId]) -> asyncio.Task[None]:
        """From this step on nothing is completed there."""
        self.doubts += 1
        taken = self._given.take_back(directories)
        for ino in self._forgotten & taken:
            self._forget(ino)
        self._forgotten -= taken
        self._returning.update(directories)
        return self._tasks.spawn(self._tell_all(directories), "give back")

    async def _tell_all(self, directories: Collection[InodeId]) -> None:
        await self._steps.told()
        try:
            await self._session.ask(wire.GaveBack(0, list(directories)), patient=True)
        except DfsError as error:  # the session has ended, and its leases with it
            log.info(event("directories not given back", reason=error))
        finally:
            self._returning.subtract(directories)
            self._returning = +self._returning

    @property
    def _is_settled(self) -> bool:
        return self._settled == self._connections

    def disconnected(self) -> None:
        """From here on others may see all that was this mount's."""
        self._connections += 1
        self.doubts += 1
        self._given.clear()
        self._forgotten.clear()
        self._wanted.clear()

    async def connected(self) -> None:
        """The namenode may take some directories for this mount's, of which nothing is known any more. That is said
        once, however often this is called: said later, it would take away what was given since."""
        ended = self._connections
        if self._settling < ended:
            self._settling = ended
            await asyncio.gather(*self.asking.values(), return_exceptions=True)
            await self._tell_all([wire.ALL_OF_THEM])
            self._settled = ended
            if self._steps.lost:
                await self._steps.tell_lost()
