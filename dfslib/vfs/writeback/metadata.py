"""Completes in the mount what programs do in directories that are this mount's alone, and tells the namenode after.

The namenode gives such a directory, with all that is in it, to a mount that changes it again and again. Then the rules
of the namespace run here, on what was given (writeback/delegated_keys.py), and the answer is the one that
the namenode would give.
What they need to know and was not given is asked for as ever, once the namenode knows all that was done before it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Any, Final

from msgspec.structs import replace

from dfslib.errors import DfsError, InputOutput, NoSpace, NotFound, Unavailable
from dfslib.model import Attr, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.session.client import Call, SessionClient
from dfslib.vfs.writeback.delegated_keys import GivenKeys, NotGiven
from dfslib.vfs.writeback.delegations import OwnDirectories
from dfslib.vfs.writeback.operation_queue import UNTOLD_MAX, UntoldSteps
from dfslib.vfs.writeback.small_files import OwnContents
from dfslib.vfs.writeback.unclaimed_opens import LooseOpens
from dfslib.wire import session as wire
from dfslib.wire.answers import attrs_in
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.delegation")

_OF_MORE: Final = (wire.Lookup, wire.ReadDirectory, wire.Rmdir, wire.Rename)
"""Tell of more inodes than they name, or depend on what is in them."""
_OF_FILES: Final = (
    wire.SetAttr, wire.Write, wire.Commit, wire.Punch, wire.CopyRange, wire.SetXattr, wire.RemoveXattr,
)  # fmt: skip
"""Change what they name."""
_CHANGES: Final = (*_OF_FILES, wire.Create, wire.Link, wire.Unlink)
"""Wait for all changes before them, as those of `_OF_MORE` do anyway."""
_FREE: Final = (wire.GaveBack, wire.Forget, wire.Abandon, wire.GetSpace)
"""Ask for nothing that was done here."""
_Naming = wire.Create | wire.Link | wire.Unlink | wire.Rmdir | wire.Rename


class Completing:
    def __init__(
        self,
        session: SessionClient,
        clock: Clock,
        tasks: Tasks,
        loose: LooseOpens,
        forget: Callable[[InodeId], object],
        path_to: Callable[[InodeId], str],
        mount: str,
    ) -> None:
        self._session = session
        self._clock = clock
        self._loose = loose
        self._given = GivenKeys(UNTOLD_MAX)
        self._contents = OwnContents()
        self._steps = UntoldSteps(session, tasks, path_to, mount)
        self._directories = OwnDirectories(session, clock, tasks, self._given, self._steps, forget)
        self.completed = 0
        """Changes that the namenode was told of afterwards."""
        self.give_back: Final = self._directories.give_back
        self.others_changed: Final = self._directories.others_changed
        self.downgrade_idle: Final = self._directories.downgrade_idle
        self.connected: Final = self._directories.connected
        self._completers: dict[type, Callable[[Any], wire.Result]] = {
            wire.Lookup: self._look,
            wire.ReadDirectory: self._list,
            wire.GetAttr: self._get_attributes,
            wire.SetAttr: self._set_attributes,
            wire.Open: self._open,
            wire.Write: self._write_bytes,
            wire.Link: self._link,
            wire.Create: self._create,
            wire.Unlink: self._take_name,
            wire.Rmdir: self._take_name,
            wire.Rename: self._take_name,
        }
        """Each raises NotGiven where it is for the namenode."""

    # What the session's calls pass through.

    async def call(self, operation: wire.Operation, ask: Call, limit_s: float | None) -> wire.Result:
        """See session.Completing."""
        losses = self._steps.losses
        if isinstance(operation, _Naming) and not self._session.has_leave and self._given.has_names(operation.parent):
            await ask(wire.Forget([]))  # any answer renews the lease, and this one waits for no disk
            if (answer := self.at_once(operation)) is not None:
                return answer
        if isinstance(operation, _Naming):
            self._directories.expect(operation)
            self._directories.resume(self._leases_for(operation))
        if isinstance(operation, wire.Forget):  # what is this mount's, and still there, is known here
            operation = wire.Forget(self._directories.forgotten(operation.inodes))
        if isinstance(operation, wire.NoteAccess):
            return await self._note_access(operation, ask, limit_s)
        if isinstance(operation, _FREE):
            return await ask(operation)
        if isinstance(operation, wire.Lookup) and self._given.is_unknown(operation.parent, operation.name):
            return await self._find_out(operation, ask, limit_s)
        if isinstance(operation, wire.ReadDirectory) and (entries := await self._list_beside(operation, ask)):
            return entries
        if isinstance(operation, _Naming) and await self._prepare(operation, ask, limit_s):
            self._require_no_loss(operation, losses)
            if (answer := self.at_once(operation)) is not None:
                return answer
        if self._directories.asking or self._steps:
            await self._until_heard(operation, limit_s)
        self._require_no_loss(operation, losses)
        if (answer := self.at_once(operation)) is not None:  # there was no room, or no leave
            return answer
        if isinstance(operation, _Naming):
            return await self._change(operation, ask, limit_s)
        files = wire.named_in(operation) if isinstance(operation, _OF_FILES) else []
        with self._directories.being_written(files):
            if files and self._steps:  # meanwhile more may have been done to them
                await self._until_heard(operation, limit_s)
            mark = self._steps.mark()
            with self._disowning_in_doubt(files):
                answer = await ask(operation)
        if isinstance(operation, wire.Write | wire.Commit):
            self._steps.may_write = True  # there was room
        for attr in attrs_in(answer):
            self._given.learn_version(attr)
        if isinstance(answer, wire.Attributes) and self._steps.have_touched(answer.attr.ino, mark):
            with self._loose.holding(operation.ino) if isinstance(operation, wire.Open) else nullcontext():
                return replace(answer, attr=await self._now(answer.attr, ask, limit_s), extents=None)
        if isinstance(answer, wire.Attributes):
            if self._directories.is_quiet(answer.attr.ino):
                self._given.learn(answer.attr)
            else:  # which of the answers is the later one is not known
                self._given.forget(answer.attr.ino)
        if isinstance(operation, wire.SetXattr | wire.RemoveXattr):
            self._given.forget(operation.ino)  # its time of change is another one
        return answer

    @contextmanager
    def _disowning_in_doubt(self, files: Sequence[InodeId]) -> Iterator[None]:
        """A change whose program is killed, or whose answer is late, may be done all the same: later steps would name a
        version that is none any more, and be refused."""
        try:
            yield
        except BaseException as error:
            if not isinstance(error, DfsError) or error.retryable:
                for ino in files:
                    self._given.disown(ino)
                    self._given.forget(ino)
            raise

    def _require_no_loss(self, operation: wire.Operation, losses: int) -> None:
        """Raises InputOutput where it may destroy something, and a step was lost since `losses` was counted."""
        if self._steps.losses != losses and _may_destroy(operation):
            raise InputOutput("something that was done before is lost, and may have been a copy of this")

    def _leases_for(self, operation: _Naming) -> list[InodeId]:
        """Return the directories that must be held to complete it here: the parents, and any that it moves or removes.
        If the namenode has to move one instead, the mount must first return every lease below the parents."""
        directories = _directories(operation)
        if isinstance(operation, wire.Rmdir | wire.Rename) and all(map(self._given.has_names, directories)):
            with suppress(NotGiven):
                named = [self._given.find(*name) for name in _names(operation)]
                directories += [ino for ino in named if ino is not None and self._given.has_names(ino)]
        return directories

    async def _prepare(self, operation: _Naming, ask: Call, limit_s: float | None) -> bool:
        """Get what it takes to complete it here, as far as that is to be had. Whether anything was waited for."""
        has_waited = await self._until_given(self._leases_for(operation), limit_s)
        unknown = [one for one in _names(operation) if self._given.is_unknown(*one)]
        for parent, name in unknown:
            with suppress(NotFound):
                await self._find_out(wire.Lookup(parent, name), ask, limit_s)
        return has_waited or bool(unknown)

    async def _list_beside(self, operation: wire.ReadDirectory, ask: Call) -> wire.Result | None:
        """List a directory without waiting for the untold steps. None where they touch it or one of its entries: then
        it is to be listed behind them."""
        mark = self._steps.mark() - len(self._steps)
        if not self._steps or self._given.has_names(operation.ino) or self._steps.have_touched(operation.ino, mark):
            return None
        answer = await ask(operation)
        assert isinstance(answer, wire.Entries)
        told = (operation.ino, *(entry.attr.ino for entry in answer.entries))
        return None if any(self._steps.have_touched(ino, mark) for ino in told) else answer

    async def _find_out(self, operation: wire.Lookup, ask: Call, limit_s: float | None) -> wire.Result:
        """Where a name leads to which this mount has done nothing, in a directory of its own."""
        doubts, mark = self._directories.doubts, self._steps.mark()
        is_quiet = self._directories.is_quiet(operation.parent)

        def found_out(attr: Attr | None) -> None:
            is_sure = is_quiet and doubts == self._directories.doubts
            if is_sure and self._given.is_unknown(operation.parent, operation.name):
                self._given.find_out(operation.parent, operation.name, attr)
                self._directories.keep_small()

        try:
            answer = await ask(operation)
        except NotFound:
            found_out(None)
            raise
        assert isinstance(answer, wire.Attributes)
        found_out(answer.attr)
        if self._steps.have_touched(answer.attr.ino, mark):  # it has another name, too
            return wire.Attributes(await self._now(answer.attr, ask, limit_s))
        return answer

    async def _note_access(self, operation: wire.NoteAccess, ask: Call, limit_s: float | None) -> wire.Result:
        async with self._within(limit_s):
            await self._steps.told([ino for ino, _ in operation.times])
        answer = await ask(operation)
        for ino, atime_ns in operation.times:
            self._given.accessed(ino, atime_ns)
        return answer

    async def _now(self, attr: Attr, ask: Call, limit_s: float | None) -> Attr:
        """Attributes of something to which this mount has done more since they were asked for, or just before."""
        if self._given.has_names(attr.ino):  # of a directory all is known here
            with suppress(NotGiven):
                return self._given.attr(attr.ino)
        self._given.forget(attr.ino)
        async with self._within(limit_s):
            await self._steps.told([attr.ino])
        with suppress(NotFound):
            answer = await ask(wire.GetAttr(attr.ino))
            assert isinstance(answer, wire.Attributes)
            return answer.attr
        return attr

    async def _until_heard(self, operation: wire.Operation, limit_s: float | None) -> None:
        """Return when the namenode knows what was done to what the request is about; before a change, all that was
        done. Raises Unavailable, and for names NoSpace."""
        named = wire.named_in(operation)
        async with self._within(limit_s):
            await self._until_given(named, None)
            needs_room = isinstance(operation, _Naming)  # what was written waits, since its program may have closed it
            await self._steps.told(None if isinstance(operation, _OF_MORE) else named, needs_room=needs_room)
            if isinstance(operation, _CHANGES):  # else it could outlive what was done before it
                with suppress(NoSpace):  # it may make room
                    await self._steps.changes_told()

    async def _until_given(self, directories: Sequence[InodeId], limit_s: float | None) -> bool:
        """Wait until those that are being asked for are given or refused. Whether there were any. Raises
        Unavailable."""
        if asking := [task for ino in directories if (task := self._directories.asking.get(ino)) is not None]:
            async with self._within(limit_s):
                await asyncio.wait(asking)
        return bool(asking)

    async def _change(self, operation: _Naming, ask: Call, limit_s: float | None) -> wire.Result:
        """Names, by the namenode. Meanwhile nothing is completed in their directories."""
        if isinstance(operation, wire.Link) and self._given.is_own(operation.ino):  # others see it by that name
            self._given.disown(operation.ino)
        directories = _directories(operation)
        moves = isinstance(operation, wire.Rmdir | wire.Rename)
        is_known = False
        try:
            with self._directories.being_changed(directories, moves=moves):
                if self._steps:  # meanwhile more may have been done there
                    await self._until_heard(operation, limit_s)
                if moves:
                    async with self._within(limit_s):
                        await self._directories.free_below(directories)
                answer = await ask(operation)
                is_known = self._repeat(operation, answer)
        except DfsError as error:
            is_known = not error.retryable  # it has changed nothing
            raise
        finally:
            given = [one for one in directories if self._given.has_names(one)]
            if given and not is_known:
                self._directories.let_go(given)
        for one in directories:
            self._directories.want(one)
        if isinstance(answer, wire.Attributes) and answer.created and answer.attr.is_dir:
            self._directories.will_change(answer.attr.ino)
        return answer

    def _repeat(self, operation: _Naming, answer: wire.Result) -> bool:
        """Do here what the namenode has done to names that are this mount's. False where that cannot be."""
        directories = [one for one in _directories(operation) if self._given.has_names(one)]
        if not directories:
            return True
        if isinstance(operation, wire.Create):
            assert isinstance(answer, wire.Attributes)
            if not answer.created:
                return True
            self._given.enter(operation.parent, operation.name, answer.attr)
            after, is_known = answer.directories, True
        elif isinstance(operation, wire.Unlink | wire.Rmdir):
            assert isinstance(answer, wire.Done)
            is_known = self._given.is_unknown(operation.parent, operation.name)
            is_known |= self._given.remove(operation.parent, operation.name)
            after = answer.directories
        else:
            return False
        for attr in after:
            self._given.learn(attr)
        return is_known and {attr.ino for attr in after} >= set(directories)

    # What is completed here.

    async def told(self, ino: InodeId | None = None, limit_s: float | None = None) -> None:
        """Return when the namenode knows all that was done up to now, or it is lost. Of an inode that is to be synced
        raises why that is; what was only opened or closed matters then to nobody. Raises Unavailable after the time."""
        if self._steps:  # most fsyncs find none, and need no timer
            async with self._within(limit_s):
                await (self._steps.told() if ino is None else self._steps.changes_told())
        if ino is not None:
            self._steps.raise_lost(ino)

    async def flush(self, limit_s: float) -> bool:
        """Whether the namenode knows within the time of all that was changed up to now, or it is lost."""
        with suppress(TimeoutError, NoSpace):
            async with asyncio.timeout(limit_s):
                await self._steps.changes_told()
                return True
        return False

    @property
    def lost(self) -> int:
        """How many files have lost something that no program has been told of."""
        return self._steps.lost

    @property
    def losses(self) -> int:
        """How many steps were lost, of all time."""
        return self._steps.losses

    @property
    def untold_opens(self) -> Mapping[InodeId, int]:
        """How much more often files are open than the namenode knows; below 0: less often."""
        return self._steps.opens

    def untold_files(self) -> set[InodeId]:
        """Those that were made here, and that the namenode may not have."""
        return self._steps.made()

    async def keep_removed(self, call: Call) -> None:
        """Have a namenode that does not know what is open keep files without a name for the steps that it has still to
        be told, or told again."""
        for ino in self._steps.removed():
            with suppress(DfsError):  # what removes it was not done yet, nor what made it; or it is a directory
                await call(wire.Open(ino))
                self._close(wire.Close(ino))

    async def close(self, limit_s: float) -> int:
        """How many steps the namenode could not be told of in time, and how many files have lost something that no
        program has been told of."""
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._steps.told()
        return len(self._steps) + self._steps.lost

    def at_once(self, operation: wire.Operation) -> wire.Result | None:
        """See session.Completing."""
        if isinstance(operation, wire.Close):
            return self._close(operation)
        complete = self._completers.get(type(operation))
        if complete is None or not self._session.has_leave or not self._steps.has_room:
            return None
        try:
            return complete(operation)
        except NotGiven:
            return None

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """See session.Completing."""
        return self._given.lacks(parent, name) and self._directories.is_quiet(parent) and self._session.has_leave

    def lacks(self, parent: InodeId, name: bytes) -> bool:
        """Whether the directory is this mount's, and it would have to ask where the name leads."""
        return self._given.is_unknown(parent, name) and self._directories.is_quiet(parent)

    def learn(self, parent: InodeId, name: bytes, attr: Attr) -> None:
        """Take a name that it `lacks` from a listing. Nobody may have changed the name since."""
        self._given.find_out(parent, name, attr)
        self._directories.keep_small()

    def _close(self, request: wire.Close) -> wire.Result | None:
        """Behind what was done to the file."""
        if not self._steps:
            return None
        self._steps.add(wire.Step(request, self._clock.wall_ns(), request.ino))
        return wire.Done()

    def _look(self, request: wire.Lookup) -> wire.Result:
        self._directories.require_quiet([request.parent])
        if (ino := self._given.find(request.parent, request.name)) is None:
            raise NotFound
        return wire.Attributes(self._given.attr(ino))

    def _list(self, request: wire.ReadDirectory) -> wire.Result:
        self._directories.require_quiet([request.ino])
        return wire.Entries(*self._given.list(request.ino, request.after, request.limit))

    def _get_attributes(self, request: wire.GetAttr) -> wire.Result:
        return wire.Attributes(self._given.attr(request.ino))

    def _set_attributes(self, request: wire.SetAttr) -> wire.Result:
        self._directories.require_quiet([request.ino])
        if request.size is not None:
            raise NotGiven
        self._given.require_changeable(request.ino)
        done = self._run(request, request.ino, self._clock.wall_ns())
        assert done is not None
        return wire.Attributes(done)

    def _write_bytes(self, request: wire.Write) -> wire.Result:
        """They are told with the names."""
        self._directories.require_quiet([request.ino])
        self._given.require_changeable(request.ino)
        if (
            not self._steps.may_write
            or not 0 < request.size <= wire.STEP_BYTES_MAX
            or request.generation or request.repeats or request.version
        ):  # fmt: skip
            raise NotGiven
        before, now_ns = self._given.attr(request.ino), self._clock.wall_ns()
        attr = self._given.write(request, now_ns)
        overwrites = not request.append and request.pieces[0].offset < before.size
        replaced = attr.ino if overwrites else wire.NOTHING
        step = wire.Step(replace(request, version=before.version), now_ns, attr.ino, replaced, named=attr.nlink > 0)
        self._steps.add_write(step, attr)
        self.completed += 1
        offset = before.size if request.append else 0
        self._contents.written(before, offset, request.pieces, attr)
        return wire.Attributes(attr, offset=offset, synced=True)

    def is_asking_for(self, directory: InodeId) -> bool:
        """Whether the namenode is still to answer if it is this mount's."""
        return directory in self._directories.asking

    def is_own(self, ino: InodeId) -> bool:
        """Whether nobody else has seen it, nor sees it before this mount has told all that was done to it."""
        return self._given.is_own(ino) and self._session.has_leave

    def find(self, ino: InodeId) -> wire.Attributes | None:
        """A file that nobody else has seen, with what it has; None where that is not known here."""
        if not self.is_own(ino):
            return None
        with suppress(NotGiven):
            attr = self._given.attr(ino)
            if (content := self._contents.find(attr)) is not None:
                return wire.Attributes(attr, extents=content.extents, deferred=content.deferred)
        return None

    def _open(self, request: wire.Open) -> wire.Result:
        """Without what it consists of, where that is not known here: who reads it asks for that."""
        self._directories.require_quiet([request.ino])
        if not self.is_own(request.ino):
            raise NotGiven
        if request.open_mode is not OpenMode.READ:  # others must not open it in a conflicting mode meanwhile
            self._given.require_changeable(request.ino)
        found = self.find(request.ino) or wire.Attributes(self._given.attr(request.ino))
        self._note(request, request.ino, self._clock.wall_ns())
        return found

    def _link(self, request: wire.Link) -> wire.Result:
        self._directories.require_quiet([request.parent])
        self._given.require_exclusive([request.parent])
        self._given.require_changeable(request.ino)
        attr = self._run(request, request.ino, self._now_ns([request.parent]))
        assert attr is not None
        return wire.Attributes(attr, directories=[self._given.attr(request.parent)])

    def _now_ns(self, directories: Sequence[InodeId]) -> int:
        """Not before they were changed last."""
        now_ns = self._clock.wall_ns()
        for one in directories:
            now_ns = max(now_ns, self._given.attr(one).mtime_ns)
        return now_ns

    def _take_name(self, request: wire.Unlink | wire.Rmdir | wire.Rename) -> wire.Result:
        directories = _directories(request)
        self._directories.require_quiet(directories)
        self._given.require_exclusive(directories)
        if (ino := self._given.find(request.parent, request.name)) is None:
            raise NotFound
        replaced = self._given.find(request.new_parent, request.new_name) if isinstance(request, wire.Rename) else None
        removed: InodeId | None = ino
        if isinstance(request, wire.Rename):
            removed = None if request.exchange or replaced == ino else replaced
            self._given.require_movable(ino)
            if replaced is not None:
                self._given.require_movable(replaced)
        elif isinstance(request, wire.Rmdir):
            self._given.require_movable(ino)
        version = 0
        if removed is not None:
            self._directories.require_quiet([removed])  # a write on its way gives it a version that is not known yet
            version = self._given.version(removed)
        self._run(request, ino, self._now_ns(directories), replaced or wire.NOTHING, version)
        if removed is not None:
            self._given.lost_name(removed)
        return wire.Done(list(map(self._given.attr, directories)))

    def _create(self, request: wire.Create) -> wire.Result:
        self._directories.require_quiet([request.parent])
        self._given.require_exclusive([request.parent])
        if self._given.find(request.parent, request.name) is not None and not request.exclusive:
            raise NotGiven  # what it consists of is to be told
        attr = self._run(request, self._given.next_number(), self._now_ns([request.parent]))
        assert attr is not None
        self._given.made(request.parent, attr)
        after = [self._given.attr(request.parent)]
        self._directories.keep_numbers()
        return wire.Attributes(attr, created=True, extents=[] if request.open else None, directories=after)

    def _run(
        self, request: _Naming | wire.SetAttr, ino: InodeId, now_ns: int, replaced: InodeId = wire.NOTHING,
        version: int = 0,
    ) -> Attr | None:  # fmt: skip
        attr = self._given.run(request, ino, now_ns)
        if isinstance(request, _Naming):
            self._directories.expect(request)
        self._note(request, ino, now_ns, replaced, version)
        return attr

    def _note(
        self, request: _Naming | wire.SetAttr | wire.Open, ino: InodeId, now_ns: int,
        replaced: InodeId = wire.NOTHING, version: int = 0,
    ) -> None:  # fmt: skip
        self._steps.add(wire.Step(request, now_ns, ino, replaced, version))
        self.completed += 1

    def disconnected(self) -> None:
        """Nothing more is completed locally. The leases are returned after reconnecting, behind the steps."""
        self._steps.note_paths()
        self._directories.disconnected()
        self._contents.clear()

    @asynccontextmanager
    async def _within(self, limit_s: float | None) -> AsyncIterator[None]:
        """Raises Unavailable after the time."""
        try:
            async with self._session.deadlines.within(limit_s):
                yield
        except TimeoutError:
            raise Unavailable(f"the namenode has not heard for {limit_s:g} s what was done before") from None


def _may_destroy(operation: wire.Operation) -> bool:
    """Whether a file's bytes may be gone by it."""
    is_cut = isinstance(operation, wire.SetAttr) and operation.size is not None
    return is_cut or isinstance(operation, wire.Unlink | wire.Rename)


def _directories(operation: _Naming) -> list[InodeId]:
    """Those whose names it changes."""
    if isinstance(operation, wire.Rename) and operation.new_parent != operation.parent:
        return [operation.parent, operation.new_parent]
    return [operation.parent]


def _names(operation: _Naming) -> list[tuple[InodeId, bytes]]:
    """Those that it changes."""
    names = [(operation.parent, operation.name)]
    return [*names, (operation.new_parent, operation.new_name)] if isinstance(operation, wire.Rename) else names
