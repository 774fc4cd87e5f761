"""One mount's session: what it holds here, and what the mount has cached."""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict, deque
from collections.abc import AsyncIterator, Callable, Container, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, BlockId, InodeId, NodeId
from dfslib.namenode.access.permissions import LIST, may
from dfslib.namenode.metadata.engine import Writes
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.learned import Learned, Name
from dfslib.namenode.operations.principal import ANYBODY, Principal
from dfslib.namenode.operations.recalls import Leased
from dfslib.namenode.sessions.connection import Connection
from dfslib.runtime.clock_offset import ClockOffset
from dfslib.wire.session import Answer, Attributes, Failure, Invalidate, Nodes, Recall, Waiting, encode

LEAVE_S: Final = 1.0
"""For this long after a request that was answered, a mount may rely on its read leases and apply changes under its
exclusive ones. A mount that hangs delays a change to what it has read for as long."""
WAITED_S: Final = LEAVE_S * 1.25
"""Its clock may be slower than this one."""
_ANSWERS_BYTES: Final = 32 << 20
"""Of answers that are kept for a mount. The oldest are forgotten first: so much has been sent behind them that it has
them."""
_KEEPING_BYTES: Final = 200
"""What it takes to keep one, beside its frame."""

_CHANGES_MAX: Final = 1 << 10
"""Requests at work that change something; no more are taken before some are done. Programs have some dozens."""
_LOCKS_MAX: Final = 1 << 12
"""Requests that ask for locks, each of which a program waits for. When a lock is given up, all are looked at."""
_RESERVED_MAX: Final = 16
_ASKED_MAX: Final = 1 << 16
"""Some 200 bytes each. The mount is told to forget the first one where there are more."""

HeardBy = Callable[[Principal, Sequence[Name], Container[Name]], Sequence[Name]]
"""Those of the names that others have changed of which he may be told, who has asked for some."""


@dataclass(slots=True)
class Tally:
    """The traffic of one client (traffic.py)."""

    requests: int = 0
    read_bytes: int = 0
    written_bytes: int = 0


class Session:
    """`gone_s`: since when, on the monotonic clock, it has no connection. `known_before`: it is from before this
    process began, and has not come back yet."""

    def __init__(self, session_id: str, name: str, now_s: float, *, known_before: bool = False) -> None:
        self.id = session_id
        self.name = name
        self.since_s = now_s
        self.gone_s: float | None = now_s
        self.known_before = known_before
        self.is_old: Final = known_before
        """It may have blocks that an earlier process has granted, of which nobody here knows."""
        self.recovering = known_before
        """It may open again what has no name any more."""
        self.version = ""
        """The release that the mount stated when it last connected."""
        self.clock: Final = ClockOffset()
        self.who = ANYBODY
        """Whose mount it is, as he showed when it last came."""
        self.payer = ""
        """Whose limits its requests count for (access/limits.py)."""
        self.address = ""
        """From where it came last."""
        self.connection: Connection | None = None
        self.opens: Counter[InodeId] = Counter()
        self.learned: Final = Learned(self.opens.__contains__)
        """What it may name by numbers, where it is bound to a directory."""
        self.blocks: dict[BlockId, Sequence[NodeId]] = {}
        """Granted, and neither committed nor abandoned, with the datanodes they were granted on."""
        self.running: dict[int, asyncio.Task[None]] = {}
        self._changes = 0
        self._room = asyncio.Event()
        self._room.set()
        self._rests_until_s = 0.0
        self._answers: OrderedDict[int, bytes] = OrderedDict()
        """Frames, the oldest first, kept until the mount says that it has them."""
        self._answers_bytes = 0
        self.heard_s = now_s
        """When it asked for something last."""
        self.may_rely = known_before
        """Whether there may be something that it opens without asking (leaves.py)."""
        self._told_before = known_before
        """By a process before this one: nobody here knows of what."""
        self.files: set[InodeId] = set()
        """Of which it was told all."""
        self.pages: set[InodeId] = set()
        """Directories of which it was told names one behind the other, and so also which are not there."""
        self.reserved: Final[deque[range]] = deque(maxlen=_RESERVED_MAX)
        """Numbers for what it makes itself, the last ones."""
        self.tally: Final = Tally()
        self.recalls = 0
        """Exclusive leases that others had it return."""
        self.is_evicted = False
        """It is about to end, and cannot be resumed."""
        self.untold = self.lost = 0
        """Steps that it is still to tell, and files with errors that nobody there knows of, as it said last."""
        self.following = 0
        """Its flushes that are being applied."""
        self._recalls: dict[int, asyncio.Future[bool]] = {}
        """By number. The result is False if the mount refused."""
        self._recalled = 0
        self.inodes: set[InodeId] = set()
        """Cached by the mount, as far as is known here."""
        self.directories: set[InodeId] = set()
        """Of which it may have names cached."""
        self.listed: set[InodeId] = set()
        """Those of them whose names it was told, where it is a user's."""
        self.asked: dict[Name, None] = {}
        """Names that a user's mount may have cached without that, the first ones first: he hears of them also where he
        may list no others."""
        self._forgetting: list[InodeId] = []
        """Directories that it was told to forget, once for each time. Until it says that it has, it knows them."""
        self._forgetting_listed: list[InodeId] = []
        """Those of them that were `listed`."""

    @property
    def relies_until_s(self) -> float:
        """From then on it relies on nothing that it was told before."""
        return self.heard_s + WAITED_S

    @property
    def looking(self) -> Context:
        """On whose behalf it looks at something."""
        return Context(who=self.who, by=self, session=self.id, learned=self.learned)

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """It was told that this name leads there."""
        if self.who.is_bound:
            self.learned.learn(parent, name, ino)

    def follow(self, writes: Writes) -> None:
        """Others have given names. What it came to may have got another one, and the old one be gone."""
        for key, value in writes.items() if self.who.is_bound else ():
            if key[:1] == keys.DENTRIES and value is not None:
                self.learned.follow(keys.parent_of(key), keys.name_of(key), records.decode_dentry(value).ino)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """A request that changes something is at work."""
        self._count_changes(1)
        try:
            yield
        finally:
            self._count_changes(-1)

    def _count_changes(self, more: int) -> None:
        self._changes += more
        (self._room.set if self._changes < _CHANGES_MAX else self._room.clear)()

    def rest(self, seconds: float) -> None:
        """Have no room for so long."""
        if seconds > 0:
            self._rests_until_s = asyncio.get_running_loop().time() + seconds

    async def has_room(self, within_s: float) -> bool:
        """Return True once more requests may be taken, and False after the time."""
        rest_s = self._rests_until_s - asyncio.get_running_loop().time()
        if rest_s <= 0 and self._room.is_set():
            return True  # as behind most requests, which need no timer then
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                if rest_s > 0:
                    await asyncio.sleep(rest_s)
                await self._room.wait()
                return True
        return False

    @property
    def may_ask_for_locks(self) -> bool:
        return len(self.running) - self._changes < _LOCKS_MAX

    def send(self, message: Answer | Failure | Invalidate | Nodes | Recall | Waiting) -> None:
        if self.connection is not None:
            self.connection.send(message)

    def answer(self, message: Answer | Failure) -> None:
        """Send it, and keep it for a mount that loses the connection before it comes."""
        frame = encode(message)
        if self.connection is not None:
            self.connection.send_frame(frame)
        short = _without_content(message)
        kept = frame if short is message else encode(short)
        if message.seq in self._answers:
            self._forget_answer(message.seq)
        self._answers[message.seq] = kept
        self._answers_bytes += len(kept) + _KEEPING_BYTES
        while self._answers_bytes > _ANSWERS_BYTES:
            self._forget_answer(next(iter(self._answers)))

    def answer_again(self, seq: int) -> bool:
        """Send the answer to a request that comes again; False where there is none."""
        frame = self._answers.get(seq)
        if frame is not None and self.connection is not None:
            self.connection.send_frame(frame)
        return frame is not None

    def forget_answers(self, below: int) -> None:
        """The mount has those to all requests before this one. This stops at the first answer that is still needed: to
        look at all would let one mount hold up everybody."""
        while self._answers and (oldest := next(iter(self._answers))) < below:
            self._forget_answer(oldest)

    def _forget_answer(self, seq: int) -> None:
        self._answers_bytes -= len(self._answers.pop(seq)) + _KEEPING_BYTES

    def asks(self, parent: InodeId, name: bytes) -> None:
        """It may cache where this name leads, also that it is not there."""
        self.directories.add(parent)
        if self.who.user is None:
            return
        self.asked[parent, name] = None
        if len(self.asked) > _ASKED_MAX:
            first = next(iter(self.asked))
            del self.asked[first]
            self.send(Invalidate([], [], [first]))

    def lists(self, directory: InodeId) -> None:
        """It may cache all names there."""
        self.directories.add(directory)
        if self.who.user is not None:
            self.listed.add(directory)

    def begins_anew(self, connection: Connection) -> None:
        """It is there, and whatever it had cached is dropped."""
        self.connection, self.gone_s = connection, None
        for cached in (self.inodes, self.directories, self.listed, self.asked, self.files, self.pages):
            cached.clear()
        self._told_before = False
        for recall in self._recalls.values():
            if not recall.done():
                recall.set_result(True)

    def relies_on(self, told: Leased, *, is_new: bool) -> bool:
        """Whether it may, on what a file is, or where a name leads; `is_new`: or that it is not there."""
        if self._told_before:
            return True
        if isinstance(told, tuple):
            # In this order: another thread asks, and a directory is noted as being forgotten before it is taken out.
            return told[0] in (self.pages if is_new else self.directories) or told[0] in self._forgetting
        return told in self.files

    async def forget_directory(self, directory: InodeId) -> None:
        """Have it know nothing of a directory, nor of names there, but for what it is told from here on; return when it
        has acknowledged or refused. After a refusal it still counts as caching the directory."""
        known = [one for one in (self.inodes, self.directories, self.listed, self.pages) if directory in one]
        pending = [self._forgetting, self._forgetting_listed] if directory in self.listed else [self._forgetting]
        for directories in pending:
            directories.append(directory)
        for cached in known:
            cached.discard(directory)
        is_forgotten = False
        try:
            async with self._recalling() as (number, forgotten):
                self.send(Recall(number, [], [], [directory]))
                is_forgotten = await forgotten
        finally:
            if not is_forgotten:
                for cached in known:
                    cached.add(directory)
            for directories in pending:
                directories.remove(directory)

    def has_reserved(self, ino: InodeId) -> bool:
        return any(ino in numbers for numbers in self.reserved)

    def may_know(self, directory: InodeId) -> bool:
        """Whether it may have the directory cached, or names in it."""
        if self.connection is None:
            return self._told_before
        return any(directory in cached for cached in (self.inodes, self.directories, self.pages, self._forgetting))

    async def give_back(self, files: list[InodeId], names: list[Name], within_s: float) -> bool:
        """Have it rely on these no more; whether it has said so in time. If not, `gave_back` is False when it does: a
        timeout around this could end it although that has said True."""
        try:
            async with self._recalling() as (number, given_back):
                self.send(Recall(number, files, names))
                await asyncio.wait([given_back], timeout=within_s)
                return given_back.done()
        finally:
            self.pages.difference_update(parent for parent, _ in names)

    @asynccontextmanager
    async def _recalling(self) -> AsyncIterator[tuple[int, asyncio.Future[bool]]]:
        """A number for `Recall`, and what is done when the mount has said that it has heard."""
        self._recalled = number = self._recalled + 1
        self._recalls[number] = heard = asyncio.get_running_loop().create_future()
        try:
            yield number, heard
        finally:
            del self._recalls[number]

    def gave_back(self, number: int, *, refused: bool = False) -> bool:
        """It has said so. False where nobody waits for that any more."""
        if (recall := self._recalls.get(number)) is None:
            return False
        if not recall.done():
            recall.set_result(not refused)
        return True

    def changed_itself(self, writes: Writes) -> None:
        """It made these changes; what it is answered, it may cache."""
        for key, value in writes.items():
            kind = key[:1]
            if kind == keys.INODES and value is not None:
                self.inodes.add(keys.inode_of(key))
            elif kind == keys.DENTRIES:
                self.asks(keys.parent_of(key), keys.name_of(key))

    def others_changed(self, writes: Writes, heard_by: HeardBy) -> None:
        """Tell it what of this it has cached; after that it has not. `heard_by`: of which names it may hear. It may
        have asked for one where it has no business, or the directory may have been moved there."""
        attributes: list[InodeId] = []
        contents: list[InodeId] = []
        names: list[Name] = []
        for key, value in writes.items():
            kind = key[:1]
            if kind == keys.INODES:
                if (ino := keys.inode_of(key)) in self.inodes or ino in self._forgetting:
                    attributes.append(ino)
                if (ino in self.listed or ino in self._forgetting_listed) and value is not None:
                    self._require_list(records.decode_attr(value))
            elif kind == keys.CHUNKS:
                if (ino := InodeId(keys.owner(key))) in self.inodes and ino not in contents:
                    contents.append(ino)
            elif kind == keys.DENTRIES and self._may_have_names_of(parent := keys.parent_of(key)):
                names.append((parent, keys.name_of(key)))
        told = list(heard_by(self.who, names, self.asked)) if names else []
        if attributes or contents or told:
            # The kernel keeps the pages of an open file behind a change of attributes, and asks nobody for them.
            closed = [ino for ino in attributes if ino not in self.opens and ino not in self.files]
            self.inodes.difference_update(closed, contents)
            self.files.difference_update(attributes, contents)
            self.send(Invalidate([ino for ino in attributes if ino not in contents], contents, told))

    def _may_have_names_of(self, directory: InodeId) -> bool:
        return directory in self.directories or directory in self._forgetting

    def _require_list(self, directory: Attr) -> None:
        """Else it drops all that it has cached: nobody tells it of these names any more."""
        if self.connection is not None and not may(self.who.user, directory, LIST):
            self.connection.cut_off(b"names that it has are not for it any more")


def _without_content(message: Answer | Failure) -> Answer | Failure:
    """As it is kept: what a file that was opened consists of is asked for again."""
    if isinstance(message, Answer) and isinstance(message.result, Attributes) and message.result.extents:
        return Answer(message.seq, replace(message.result, extents=None, holders={}, deferred={}, passes=[]))
    return message
