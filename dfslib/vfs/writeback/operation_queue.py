"""What this mount has done itself and is still to tell the namenode: in its order, many steps at a time."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from dfslib.errors import DfsError, InputOutput, NoSpace, SessionLost
from dfslib.model import Attr, InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.session.client import SessionClient
from dfslib.vfs.writeback.replay import Replay, located, paths_of
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegation")

UNTOLD_MAX: Final = 1024
"""Behind so many programs wait."""
_UNTOLD_BYTES_MAX: Final = 8 << 20
_TOLD_BYTES_MAX: Final = 1 << 20
"""At a time."""
_REST_S: Final = 0.05
"""For so long steps are collected, unless somebody waits for them."""
_RETRY_FIRST_S: Final = 0.05
_RETRY_MOST_S: Final = 5.0
_RETRIES_UNFORESEEN: Final = 12
"""For errors of which nobody knows whether they pass: half a minute."""
_LAST_MAX: Final = 8 * UNTOLD_MAX
"""More inodes than untold steps can touch."""


class UntoldSteps:
    """Implements `replay.Channel`. `mount`: its name."""

    def __init__(self, session: SessionClient, tasks: Tasks, path_to: Callable[[InodeId], str], mount: str) -> None:
        self._mount = mount
        self._session = session
        self._tasks = tasks
        self._path_to = path_to
        self._lost: OrderedDict[InodeId, DfsError] = OrderedDict()
        """Why something that was done to these is not so, until somebody is told."""
        self._steps: deque[wire.Step] = deque()
        self._bytes = 0
        """That files are given by them."""
        self._opened: Counter[InodeId] = Counter()
        self._count = 0
        """Of all that there ever were."""
        self._last_change = 0
        """The last one that did more than open or close."""
        self._last: OrderedDict[InodeId, int] = OrderedDict()
        """The last one that touched an inode."""
        self._floor = 0
        """Of those up to this one nothing is known any more."""
        self._waited_for = 0
        """The last one of which somebody waits until it is told."""
        self._urged = asyncio.Event()
        self._telling: asyncio.Task[None] | None = None
        self._told: asyncio.Event = asyncio.Event()
        self._delay: DfsError | None = None
        """Why the namenode does not take them at the moment."""
        self._refusals = 0
        """How often that was so."""
        self._is_replaying = False
        """The namenode has refused some of them. Nothing counts as flushed until the replay is over."""
        self._paths: dict[InodeId, str] = {}
        """Where the steps took place, noted when the connection ended: the mount forgets its names then."""
        self._written: dict[InodeId, Attr] = {}
        """The files that they write."""
        self._unmade: dict[InodeId, DfsError] = {}
        """Why these are not what later steps of the replay take them for."""
        self._loss: DfsError | None = None
        """Why the last step was lost that the replay could not even store elsewhere."""
        self._made_behind: set[InodeId] = set()
        """By those behind that loss."""
        self._unforeseen = 0
        """Errors since all went well."""
        self.losses = 0
        """Steps that have conflicted or were lost, of all time."""
        self.may_write = False
        """Whether steps may have bytes with them."""

    def __len__(self) -> int:
        return len(self._steps)

    @property
    def has_room(self) -> bool:
        """Whether more is to be completed: not behind what the namenode does not take."""
        return self._delay is None and len(self._steps) < UNTOLD_MAX and self._bytes < _UNTOLD_BYTES_MAX

    @property
    def opens(self) -> Mapping[InodeId, int]:
        """How much more often files are open behind them than before."""
        return self._opened

    def made(self) -> set[InodeId]:
        """What is not there before them."""
        return {one.ino for one in self._steps if isinstance(one.operation, wire.Create)}

    def removed(self) -> set[InodeId]:
        """What they may leave without a name."""
        return {_destroyed(one) for one in self._steps if not isinstance(one.operation, wire.Write)} - {wire.NOTHING}

    def raise_lost(self, ino: InodeId) -> None:
        """Raises why something that was done to it is lost, once."""
        if (error := self._lost.pop(ino, None)) is not None:
            self._tasks.spawn(self.tell_lost(), "tell errors")
            raise error.again()

    @property
    def lost(self) -> int:
        """Files with errors that nobody has been told of."""
        return len(self._lost)

    async def tell_lost(self) -> None:
        """How many there are."""
        with suppress(DfsError):  # it is for operators to see
            await self._session.ask(wire.Follow([], lost=self.lost))

    def mark(self) -> int:
        """To be taken before the namenode is asked for something."""
        return self._count

    def have_touched(self, ino: InodeId, mark: int) -> bool:
        """Whether something may have been done to it since, or the namenode did not know it then."""
        return self._floor > mark or self._last.get(ino, 0) > min(mark, self._count_told)

    def note_paths(self) -> None:
        """Remember where the steps took place, for a replay."""
        for step in self._steps:
            for ino in located(step):
                if ino not in self._paths:
                    self._paths[ino] = self._path_to(ino)

    def add_write(self, step: wire.Step, file: Attr) -> None:
        self._written[step.ino] = file
        self.add(step)

    def add(self, step: wire.Step) -> None:
        self._steps.append(step)
        self._count_opens(step.ino, step.opens)
        self._bytes += _size_of(step)
        self._count += 1
        replaced = () if step.replaced == wire.NOTHING else (step.replaced,)  # it may have another name, or be open
        for ino in (*_touched(step), *replaced):
            self._last[ino] = self._last_change = self._count
            self._last.move_to_end(ino)
        while len(self._last) > _LAST_MAX:
            self._floor = self._last.popitem(last=False)[1]
        if self._telling is None:
            self._telling = self._tasks.spawn(self._tell(), "tell steps")
        elif self._are_enough:
            self._urged.set()

    async def told(self, inodes: Iterable[InodeId] | None = None, *, needs_room: bool = False) -> None:
        """Return when the namenode knows what was done to these up to now, or it is lost; None: of all. `needs_room`:
        raise NoSpace where its disk is full, instead of waiting for that."""
        last = self._count
        if inodes is not None:
            last = max((self._last.get(ino, 0) for ino in inodes), default=0)
        await self._until(last, needs_room=needs_room)

    async def changes_told(self) -> None:
        """As `told`, of all but what is open: that matters to nobody when this mount has ended. Raises NoSpace."""
        await self._until(self._last_change, needs_room=True)

    async def _until(self, last: int, *, needs_room: bool) -> None:
        refusals = self._refusals
        if self._count_told < last:
            self._waited_for = max(self._waited_for, last)
            self._urged.set()
        while self._count_told < last or self._is_replaying:
            if needs_room and self._refusals > refusals and isinstance(self._delay, NoSpace):
                raise self._delay.again()
            await self._told.wait()

    @property
    def _count_told(self) -> int:
        return self._count - len(self._steps)

    @property
    def _is_urgent(self) -> bool:
        return self._waited_for > self._count_told or self._are_enough

    @property
    def _are_enough(self) -> bool:
        """To be told at a time."""
        return len(self._steps) >= wire.STEPS_MAX or self._bytes >= _TOLD_BYTES_MAX

    async def _tell(self) -> None:
        try:
            while self._steps:
                if not self._is_urgent:
                    await self._rest(_REST_S)
                some = self._first()
                try:
                    await self.follow(some)
                except DfsError as error:
                    log.warning(event("replaying unflushed changes", changes=len(self._steps), reason=error))
                    await self._replay()
                else:
                    for _ in some:
                        self._remove_first()
                self._unforeseen = 0
                self._look_again()
            self._paths.clear()
        finally:
            self._telling = None

    async def _replay(self) -> None:
        """Apply all steps one by one. What the mount has cached is wrong before that, and again after it, since the
        namenode does not notify a mount of its own changes."""
        self._is_replaying = True
        self.note_paths()
        self._session.begin_anew()
        replay = Replay(self, self._mount, self._paths, self._written, self._note_error)
        try:
            for left in reversed(range(len(self._steps))):
                step = self._steps[0]
                try:
                    if (error := self._unmade_by(step)) is not None:
                        raise error.again()
                    await replay.apply(step)
                except DfsError as error:
                    self._lose(step, error)
                if not left:  # callers wait only while there are steps
                    await replay.finish()
                    await self.tell_lost()
                self._remove_first()
        finally:
            self._unmade.clear()
            self._loss, self._is_replaying = None, False
        self._session.begin_anew()

    async def _rest(self, most_s: float) -> None:
        """Until somebody else waits."""
        self._urged.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(most_s):
                await self._urged.wait()

    def _look_again(self) -> None:
        """Whoever waits."""
        self._told.set()
        self._told = asyncio.Event()

    def _unmade_by(self, step: wire.Step) -> DfsError | None:
        """Why it must not be done. A file without its bytes takes no other one's name, and nothing from before a loss
        is destroyed behind it: what is lost may have been its copy."""
        if self._loss is None:
            return None
        if (destroyed := _destroyed(step)) != wire.NOTHING and destroyed not in self._made_behind:
            return self._loss
        return next((self._unmade[ino] for ino in _touched(step) if ino in self._unmade), None)

    def _lose(self, step: wire.Step, error: DfsError) -> None:
        """The others are told without it, and without what builds on it."""
        operation = step.operation
        kind = type(operation).__name__
        log.error(
            event("what was done is lost", step=kind, **paths_of(step, self._paths), inode=step.ino, reason=error)
        )
        if self._unmade_by(step) is None:  # it does not follow from another loss
            self._loss = error
            self._made_behind = self.made()
        if isinstance(operation, wire.Create | wire.Write | wire.SetAttr):
            self._unmade[step.ino] = error
        self._note_error(step, error)

    def _note_error(self, step: wire.Step, error: DfsError) -> None:
        """The next fsync of what the step touches fails."""
        self.losses += 1
        for ino in _touched(step):
            self._lost[ino] = error
        while len(self._lost) > _LAST_MAX:
            self._lost.popitem(last=False)

    def _first(self) -> list[wire.Step]:
        """As many as are told at a time."""
        some: list[wire.Step] = []
        size = 0
        for step in self._steps:
            size += _size_of(step)
            if len(some) == wire.STEPS_MAX or (some and size > _TOLD_BYTES_MAX):
                break
            some.append(step)
        return some

    def _remove_first(self) -> None:
        done = self._steps.popleft()
        self._bytes -= _size_of(done)
        self._count_opens(done.ino, -done.opens)
        if done.ino in self._written and self._last.get(done.ino, 0) <= self._count_told:
            del self._written[done.ino]

    def _count_opens(self, ino: InodeId, more: int) -> None:
        if more:
            self._opened[ino] += more
            if not self._opened[ino]:
                del self._opened[ino]

    async def follow(self, steps: list[wire.Step]) -> None:
        """Have the namenode apply all of these, once. Raises why it applies none."""
        answer = await self._insist(
            lambda repeats: wire.Follow(steps, repeats, len(self._steps) - len(steps), self.lost)
        )
        assert isinstance(answer, wire.Followed)
        self.may_write = answer.has_room

    async def request(self, operation: wire.Operation) -> wire.Result:
        return await self._insist(lambda _: operation)

    async def _insist(self, make: Callable[[list[str]], wire.Operation]) -> wire.Result:
        """Send a request until it is answered or refused for good. `make` is given its attempts in lost sessions."""
        repeats: list[str] = []
        delay_s = _RETRY_FIRST_S
        while True:
            try:
                answer = await self._session.ask(make(repeats), patient=True)
            except SessionLost as error:
                repeats.append(error.request)
            except DfsError as error:
                self._unforeseen += isinstance(error, InputOutput)
                may_pass = isinstance(error, InputOutput) and self._unforeseen <= _RETRIES_UNFORESEEN
                # what programs have closed waits for a namenode whose disk is full
                if not (error.retryable or isinstance(error, NoSpace) or may_pass):
                    self._delay = None
                    raise
                self._delay = error
                self._refusals += 1
                self._look_again()
                log.warning(event("steps are told later", steps=len(self._steps), reason=error, again_in_s=delay_s))
                await (asyncio.sleep if may_pass else self._rest)(delay_s)  # who waits uses up no attempts
                delay_s = min(_RETRY_MOST_S, delay_s * 2)
            else:
                self._delay = None
                return answer


def _touched(step: wire.Step) -> tuple[InodeId, ...]:
    """What it changes."""
    operation = step.operation
    if isinstance(operation, wire.Rename):
        return step.ino, operation.parent, operation.new_parent
    if isinstance(operation, (wire.SetAttr, wire.Write)):
        return (step.ino,)
    if isinstance(operation, (wire.Open, wire.Close)):
        return ()
    return step.ino, operation.parent


def _destroyed(step: wire.Step) -> InodeId:
    """The file whose bytes may be gone behind it, or NOTHING."""
    if isinstance(step.operation, wire.Rename) and step.operation.exchange:
        return wire.NOTHING
    return step.ino if isinstance(step.operation, wire.Unlink) else step.replaced


def _size_of(step: wire.Step) -> int:
    """Bytes that it gives a file."""
    return step.operation.size if isinstance(step.operation, wire.Write) else 0
