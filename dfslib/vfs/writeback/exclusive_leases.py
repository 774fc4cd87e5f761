"""Acquires, downgrades and returns this mount's exclusive leases.

The namenode leases a directory, with its entries, to a mount that created it or changes it repeatedly. It recalls
the exclusive lease when another client accesses the directory. The mount flushes its operations before it returns one.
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
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.writeback.leased_keys import LeasedKeys, NotLeased
from dfslib.vfs.writeback.operation_queue import OperationQueue
from dfslib.wire import session as wire

log = logging.getLogger("dfs.leases")

_CHANGES: Final = 2
"""The number of name changes in a directory after which the mount requests an exclusive lease."""
_COUNTED_MAX: Final = 1024
"""The limit of directories whose changes are counted."""
_REFUSED_S: Final = 5.0
"""The wait before a refused exclusive lease is requested again."""
_IDLE_S: Final = 1.0
"""A lease is downgraded after this long without a change, so a host that dies blocks only what it was changing."""
_BUSY_FACTOR: Final = 5
"""It is kept this many times as long while the mount changes other leased directories. A job such as `git gc` returns
to many of them, and each would cost a commit."""
_NUMBERS: Final = 4096
_NUMBERS_S: Final = 86400.0
"""A reservation is replaced after this long, because its receipt ends with the root key that signed it."""
_KNOWN_MAX: Final = 100_000
"""With more cached inodes, of about 500 bytes each, all exclusive leases are returned."""


class ExclusiveLeases:
    """The exclusive leases of one mount.

    `forget` is called when a lease ends, for each inode that the kernel had already forgotten and that stayed
    subscribed only because of it.
    """

    def __init__(
        self, session: SessionClient, clock: Clock, tasks: Tasks, given: LeasedKeys, steps: OperationQueue,
        forget: Callable[[InodeId], object],
    ) -> None:  # fmt: skip
        self._forget = forget
        self._forgotten: set[InodeId] = set()
        """Inodes that the kernel has forgotten but that are still cached here."""
        self._session = session
        self._clock = clock
        self._tasks = tasks
        self._keys = given
        self._steps = steps
        self._changing: Counter[InodeId] = Counter()
        """Directories and files for which a change request is in flight."""
        self._moving = 0
        """The number of requests in flight that may remove or move directories."""
        self.doubts = 0
        """Counts the events that may outdate a lookup in flight."""
        self._wanted: OrderedDict[InodeId, int] = OrderedDict()
        self._refused: dict[InodeId, float] = {}
        self.asking: dict[InodeId, asyncio.Task[None]] = {}
        """The lease requests and downgrades in flight, by directory."""
        self._returning: Counter[InodeId] = Counter()
        """Directories that are being returned. An exclusive lease requested now would count as returned too."""
        self._idle_since_s: dict[InodeId, float] = {}
        """When `downgrade_idle` first saw each directory after its last change."""
        self._unreported: set[InodeId] = set()
        """Downgraded here; the namenode learns of it after the next flush."""
        self._is_downgrading = False
        self._reserving = False
        self._reserved_s = 0.0
        self._is_emptying = False
        """The mount has removed a directory and has created no name since."""
        self._connections = self._settled = 0
        """The number of ended connections, and of those whose exclusive leases have been returned."""
        self._settling = 0
        """The value that `_settled` will have when the return in flight completes."""

    def require_quiet(self, directories: Sequence[InodeId]) -> None:
        """Raise NotLeased if a change request is in flight for any of these inodes."""
        if not self._changing.keys().isdisjoint(directories):
            raise NotLeased

    def require_quiet_file(self, ino: InodeId) -> None:
        """Raise NotLeased if a change request is in flight for a private inode or for a directory that names it.

        That request may remove or move the inode, and an operation queued now would follow it at the namenode.
        """
        directory = self._keys.directory_of(ino)
        if self._changing and (ino in self._changing or directory in self._changing or directory == wire.NOTHING):
            raise NotLeased

    def is_quiet(self, directory: InodeId) -> bool:
        return directory not in self._changing

    @contextmanager
    def being_changed(self, directories: Sequence[InodeId], *, moves: bool) -> Iterator[None]:
        """Mark a name change in these directories as in flight. `moves`: it may remove or move directories."""
        self._moving += moves
        self._changing.update(directories)
        self.doubts += 1
        try:
            yield
        finally:
            self._moving -= moves
            self._changing.subtract(directories)
            self._changing = +self._changing

    def begin_writing(self, files: Sequence[InodeId]) -> None:
        """Mark a change of these files' content or attributes as in flight, until `end_writing`."""
        for ino in files:
            self._changing[ino] = self._changing.get(ino, 0) + 1

    def end_writing(self, files: Sequence[InodeId]) -> None:
        for ino in files:
            if (left := self._changing.pop(ino) - 1) > 0:
                self._changing[ino] = left

    async def free_below(self, directories: Sequence[InodeId]) -> None:
        """Return the exclusive leases of all subdirectories of these directories, and wait until that is done."""
        while self.asking or (below := self._keys.below(directories)):
            await (asyncio.wait(list(self.asking.values())) if self.asking else self.release(below))

    def forgotten(self, inodes: Collection[InodeId]) -> list[InodeId]:
        """Of inodes that the kernel has forgotten, return those to unsubscribe now. Leased ones follow later."""
        gone = [ino for ino in inodes if self._keys.is_gone(ino) or not self._keys.knows(ino)]
        for ino in gone:  # the namenode recalls a private file for a file handle only from mounts with a lease on it
            self._keys.disown(ino)
        self._forgotten.difference_update(gone)
        self._forgotten.update(set(inodes).difference(gone))
        return gone

    def will_change(self, directory: InodeId) -> None:
        """Request an exclusive lease at once, because programs are about to fill or empty the directory."""
        self._wanted[directory] = _CHANGES
        self.want(directory)

    def expect(self, change: wire.Create | wire.Link | wire.Unlink | wire.Rmdir | wire.Rename) -> None:
        """Note an upcoming name change.

        After an rmdir, as in `rm -r`, the next directories are requested before their first name is removed.
        """
        self._idle_since_s.pop(change.parent, None)
        if isinstance(change, wire.Rename):
            self._idle_since_s.pop(change.new_parent, None)
        if not isinstance(change, (wire.Unlink, wire.Rmdir)):
            self._is_emptying = False
            return
        if self._is_emptying and not self._keys.has_names(change.parent):
            self.will_change(change.parent)
        self._is_emptying |= isinstance(change, wire.Rmdir)

    def rewriting(self, ino: InodeId) -> None:
        """Keep or resume the lease on a private file's directory: a program that rewrites a file may rewrite more."""
        if (directory := self._keys.directory_of(ino)) is not None:
            self._idle_since_s.pop(directory, None)
            self.resume([directory])

    def want(self, directory: InodeId) -> None:
        """Count a change in the directory, and request an exclusive lease once there have been enough."""
        self._wanted[directory] = self._wanted.pop(directory, 0) + 1
        if len(self._wanted) > _COUNTED_MAX:
            self._wanted.popitem(last=False)
        if (
            self._wanted[directory] < _CHANGES or not self._is_settled or self._moving
            or self._keys.has_names(directory)
            or directory in self._changing or directory in self.asking or directory in self._returning
            or not self._session.has_lease
            or self._session.has_abandoned  # an abandoned change may be applied after the entries are sent
            or self._refused.get(directory, 0.0) > self._clock.monotonic_s()
        ):  # fmt: skip
            return
        self.asking[directory] = self._tasks.spawn(self._ask_for(directory), "acquire an exclusive lease")

    async def _ask_for(self, directory: InodeId) -> None:
        try:
            await self._steps.until_flushed([directory])
            mark = self._steps.mark()
            answer = await self._session.ask(wire.Acquire(directory))
            assert isinstance(answer, wire.Grant)
            if answer.attr is None:
                now_s = self._clock.monotonic_s()
                self._refused = {one: until_s for one, until_s in self._refused.items() if until_s > now_s}
                self._refused[directory] = now_s + _REFUSED_S
            elif self._steps.have_touched(directory, mark):  # it was moved meanwhile, so the reply is outdated
                self.release([directory])
            elif self._is_settled:
                self._keys.give(answer.attr, answer.entries, whole=answer.whole)
                self._steps.note_space(answer.has_room)
                self.keep_numbers()
        except DfsError as error:
            log.info(event("exclusive lease not granted", inode=directory, reason=error))
            if error.retryable:  # it may be granted all the same
                self.release([directory])
        finally:
            del self.asking[directory]

    def keep_numbers(self) -> None:
        if self._keys.numbers_left < _NUMBERS // 4:
            self._begin_reserving()
        self.keep_small()

    def _begin_reserving(self) -> None:
        if not self._reserving:
            self._reserving, self._reserved_s = True, self._clock.monotonic_s()
            self._tasks.spawn(self._reserve(), "reserve numbers")

    def keep_small(self) -> None:
        """Return all exclusive leases if too many inodes are cached. Call this after adding any."""
        if self._keys.size > _KNOWN_MAX:
            self.release(self._keys.directories)

    async def _reserve(self) -> None:
        try:
            numbers = await self._session.ask(wire.Reserve(_NUMBERS))
            assert isinstance(numbers, wire.Numbers)
            self._keys.reserve(numbers.first, numbers.end)
            self._steps.reserved.append(numbers)
        except DfsError as error:
            log.info(event("cannot reserve inode numbers", reason=error))
        finally:
            self._reserving = False

    async def release_directories(self, directories: Collection[InodeId]) -> None:
        """Flush the queued operations and return these exclusive leases."""
        if asking := [task for one in directories if (task := self.asking.get(one)) is not None]:
            await asyncio.wait(asking)
        await self.release(directories)

    def downgrade_idle(self) -> None:
        """Downgrade idle exclusive leases to read-only, so that no client waits long for them if this host dies.

        Their cached state stays valid until a recall. Call this several times a second.
        """
        now_s = self._clock.monotonic_s()
        if now_s - self._reserved_s > _NUMBERS_S and self._keys.numbers_left:
            self._begin_reserving()
        self._idle_since_s = {one: self._idle_since_s.get(one, now_s) for one in self._keys.exclusive}
        is_busy = any(now_s - since_s < _IDLE_S for since_s in self._idle_since_s.values())
        limit_s = _IDLE_S * (_BUSY_FACTOR if is_busy else 1)
        idle = [one for one, since_s in self._idle_since_s.items() if now_s - since_s >= limit_s]
        if idle and not self._is_downgrading:
            self._is_downgrading, self._unreported = True, set(idle)
            self._keys.downgrade(idle)
            self._tasks.spawn(self._downgrade(), "downgrade")

    async def _downgrade(self) -> None:
        try:
            await self._steps.until_flushed()
            idle = [one for one in self._unreported if self._keys.is_idle(one) and one not in self.asking]
            self._unreported.clear()
            if idle:
                report = self._tasks.spawn(self._report_idle(idle), "report idle")
                self.asking.update(dict.fromkeys(idle, report))
        finally:
            self._is_downgrading = False

    async def _report_idle(self, directories: list[InodeId]) -> None:
        try:
            await self._session.ask(wire.Release(wire.Level.IDLE, directories), patient=True)
        except DfsError as error:  # the session has ended, and its leases with it
            log.info(event("directories not downgraded", reason=error))
        finally:
            for one in directories:
                del self.asking[one]

    def resume(self, directories: Sequence[InodeId]) -> None:
        """Request write access again for those of the directories that were downgraded."""
        for one in directories:
            if one in self._unreported:
                self._keys.upgrade(one)
            elif self._keys.is_idle(one) and one not in self.asking:
                self.asking[one] = self._tasks.spawn(self._resume(one), "resume")

    async def _resume(self, directory: InodeId) -> None:
        try:
            answer = await self._session.ask(wire.Acquire(directory, resume=True))
            assert isinstance(answer, wire.Grant)
            if answer.attr is None:
                self.release([directory])
            else:
                self._keys.upgrade(directory)
                self._steps.note_space(answer.has_room)
        except DfsError as error:
            log.info(event("directory not resumed", inode=directory, reason=error))
            self.release([directory])
        finally:
            del self.asking[directory]

    def others_changed(self, inodes: Sequence[InodeId]) -> None:
        """Handle invalidations that arrive without a recall.

        That happens when a removed tree is reaped, when an abandoned change is applied, and when another client writes
        a file that it has open, which makes the cached version unknown.
        """
        for ino in inodes:
            if not self._keys.has_names(ino):
                self._keys.forget(ino)
        if given := [ino for ino in inodes if self._keys.has_names(ino)]:
            self.release(given)

    def release(self, directories: Collection[InodeId]) -> asyncio.Task[None]:
        """Stop using these exclusive leases now, and return the task that flushes and returns them."""
        self.doubts += 1
        taken = self._keys.remove_directories(directories)
        for ino in self._forgotten & taken:
            self._forget(ino)
        self._forgotten -= taken
        self._returning.update(directories)
        return self._tasks.spawn(self._flush_and_return(directories), "return exclusive leases")

    async def _flush_and_return(self, directories: Collection[InodeId]) -> None:
        await self._steps.until_flushed()
        try:
            await self._session.ask(wire.Release(wire.Level.READ, list(directories)), patient=True)
        except DfsError as error:  # the session has ended, and its leases with it
            log.info(event("exclusive leases not returned", reason=error))
        finally:
            self._returning.subtract(directories)
            self._returning = +self._returning

    @property
    def _is_settled(self) -> bool:
        return self._settled == self._connections

    def disconnected(self) -> None:
        """Drop all exclusive leases: other clients may now see the directories."""
        self._connections += 1
        self.doubts += 1
        self._keys.clear()
        self._forgotten.clear()
        self._wanted.clear()

    async def connected(self) -> None:
        """Return the exclusive leases that the namenode may still record from earlier connections.

        This is sent once per reconnect, however often it is called: a later one would return new exclusive leases too.
        """
        ended = self._connections
        if self._settling < ended:
            self._settling = ended
            await asyncio.gather(*self.asking.values(), return_exceptions=True)
            await self._flush_and_return([wire.ALL_OF_THEM])
            self._settled = ended
            if self._steps.lost:
                await self._steps.report_lost()
