"""One mount's session: what it holds on the namenode, and what the mount has cached."""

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

LEASE_S: Final = 1.0
"""For this long after a request that was answered, a mount may rely on its read leases and apply changes under its
exclusive ones. A mount that hangs delays a change to what it has read for as long."""
LEASE_WAIT_S: Final = LEASE_S * 1.25
"""`LEASE_S` with a margin, because the clock of the mount may run slower than this one."""
_ANSWERS_BYTES: Final = 32 << 20
"""The limit on answers kept for retries. The oldest go first: so much was sent after them that they have arrived."""
_OVERHEAD_BYTES: Final = 200
"""The memory overhead of a kept answer, in addition to its frame."""

_CHANGES_MAX: Final = 1 << 10
"""At this many changes in progress, no further requests are read. Real workloads have a few dozen."""
_LOCKS_MAX: Final = 1 << 12
"""The limit on waiting lock requests, each of which blocks a program. Releasing a lock examines all of them."""
_RESERVED_MAX: Final = 16
_LOOKED_UP_MAX: Final = 1 << 16
"""The limit on `looked_up`, at about 200 bytes each. Beyond it, the mount is sent an invalidation of the oldest."""

NameFilter = Callable[[Principal, Sequence[Name], Container[Name]], Sequence[Name]]
"""Filters changed entries down to those that a client may learn of, given the entries that it has looked up."""


@dataclass(slots=True)
class Tally:
    """The counts of one client's requests and transferred bytes (http/traffic.py)."""

    requests: int = 0
    read_bytes: int = 0
    written_bytes: int = 0


class Session:
    """The state of one mount.

    `gone_s` is the monotonic time since which it has had no connection. `known_before` means that it predates this
    process and has not finished reclaiming its files and locks.
    """

    def __init__(self, session_id: str, name: str, now_s: float, *, known_before: bool = False) -> None:
        self.id = session_id
        self.name = name
        self.since_s = now_s
        self.gone_s: float | None = now_s
        self.known_before = known_before
        self.is_old: Final = known_before
        """Whether it may hold blocks that an earlier process granted, which this one does not know."""
        self.recovering = known_before
        """Whether it may reopen unlinked files."""
        self.version = ""
        """The release that the mount stated when it last connected."""
        self.clock: Final = ClockOffset()
        self.who = ANYBODY
        """The client, as authenticated on the latest connection."""
        self.payer = ""
        """The key under which its requests are rate-limited (access/limits.py)."""
        self.address = ""
        """The address of the latest connection."""
        self.connection: Connection | None = None
        self.opens: Counter[InodeId] = Counter()
        self.learned: Final = Learned(self.opens.__contains__)
        """The inodes that it may use by number, if it is scoped to a directory."""
        self.blocks: dict[BlockId, Sequence[NodeId]] = {}
        """Granted blocks that are neither committed nor abandoned, with their datanodes."""
        self.running: dict[int, asyncio.Task[None]] = {}
        self._changes = 0
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        self._throttled_until_s = 0.0
        self._answers: OrderedDict[int, bytes] = OrderedDict()
        """Encoded answers, oldest first, kept until the mount acknowledges them."""
        self._answers_bytes = 0
        self.last_request_s = now_s
        """The monotonic time of its last request."""
        self.may_rely = known_before
        """Whether it may hold read leases (read_leases.py)."""
        self._has_unknown_leases = known_before
        """Whether it may hold leases from an earlier process, in which case they may cover anything."""
        self.files: set[InodeId] = set()
        """The files whose attributes and layout it was sent."""
        self.pages: set[InodeId] = set()
        """The directories that it has listed, so that it also knows which names are absent."""
        self.reserved: Final[deque[range]] = deque(maxlen=_RESERVED_MAX)
        """The latest ranges of inode numbers reserved for files that it creates locally."""
        self.tally: Final = Tally()
        self.recalls = 0
        """The number of exclusive leases recalled from it."""
        self.is_evicted = False
        """It is about to end, and cannot be resumed."""
        self.unflushed = self.lost = 0
        """Its unflushed operations, and its files with errors that no program has received, as last reported."""
        self.flushing = 0
        """The number of its flushes that are being applied."""
        self._recalls: dict[int, asyncio.Future[bool]] = {}
        """By number. The result is False if the mount refused."""
        self._recalled = 0
        self.inodes: set[InodeId] = set()
        """The inodes that the mount may have cached."""
        self.directories: set[InodeId] = set()
        """The directories in which it may have cached entries."""
        self.listed: set[InodeId] = set()
        """Those of `directories` that it has listed. Kept only for a user's mount."""
        self.looked_up: dict[Name, None] = {}
        """The entries that a user's mount has looked up, oldest first. It gets their invalidations even if the user may
        not list the directory.
        """
        self._forgetting: list[InodeId] = []
        """The directories that it was asked to forget, once per request. They count as cached until it acknowledges."""
        self._forgetting_listed: list[InodeId] = []
        """Those of `_forgetting` that were in `listed`."""

    @property
    def relies_until_s(self) -> float:
        """The monotonic time by which all of the mount's current read leases will have expired."""
        return self.last_request_s + LEASE_WAIT_S

    @property
    def looking(self) -> Context:
        """The context in which this session's read-only queries run."""
        return Context(who=self.who, by=self, session=self.id, learned=self.learned)

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """Record a lookup by a path-scoped mount, which allows it to refer to the inode by number."""
        if self.who.is_bound:
            self.learned.learn(parent, name, ino)

    def follow(self, writes: Writes) -> None:
        """Update a path-scoped mount's record of known inodes after other clients' writes, which may rename them."""
        for key, value in writes.items() if self.who.is_bound else ():
            if key[:1] == keys.DENTRIES and value is not None:
                self.learned.follow(keys.parent_of(key), keys.name_of(key), records.decode_dentry(value).ino)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Count a mutating request as in progress during the block. Too many of them pause reading from the mount."""
        self._count_changes(1)
        try:
            yield
        finally:
            self._count_changes(-1)

    def _count_changes(self, more: int) -> None:
        self._changes += more
        (self._has_capacity.set if self._changes < _CHANGES_MAX else self._has_capacity.clear)()

    def throttle(self, seconds: float) -> None:
        """Read no further requests for this long."""
        if seconds > 0:
            self._throttled_until_s = asyncio.get_running_loop().time() + seconds

    async def wait_for_capacity(self, within_s: float) -> bool:
        """Return True as soon as another request may be read, or False after `within_s`."""
        delay_s = self._throttled_until_s - asyncio.get_running_loop().time()
        if delay_s <= 0 and self._has_capacity.is_set():
            return True  # the usual case, which needs no timer
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                if delay_s > 0:
                    await asyncio.sleep(delay_s)
                await self._has_capacity.wait()
                return True
        return False

    @property
    def may_ask_for_locks(self) -> bool:
        return len(self.running) - self._changes < _LOCKS_MAX

    def send(self, message: Answer | Failure | Invalidate | Nodes | Recall | Waiting) -> None:
        if self.connection is not None:
            self.connection.send(message)

    def answer(self, message: Answer | Failure) -> None:
        """Send an answer, and cache it for a retry in case the connection is lost before it arrives."""
        frame = encode(message)
        if self.connection is not None:
            self.connection.send_frame(frame)
        short = _without_content(message)
        kept = frame if short is message else encode(short)
        if message.seq in self._answers:
            self._forget_answer(message.seq)
        self._answers[message.seq] = kept
        self._answers_bytes += len(kept) + _OVERHEAD_BYTES
        while self._answers_bytes > _ANSWERS_BYTES:
            self._forget_answer(next(iter(self._answers)))

    def answer_again(self, seq: int) -> bool:
        """Resend the cached answer to a retried request. Return False if there is none."""
        frame = self._answers.get(seq)
        if frame is not None and self.connection is not None:
            self.connection.send_frame(frame)
        return frame is not None

    def forget_answers(self, below: int) -> None:
        """Forget the answers to requests numbered lower than `below`, which the mount has received.

        This stops at the first answer that is still needed, because a full scan would let one mount delay all clients.
        """
        while self._answers and (oldest := next(iter(self._answers))) < below:
            self._forget_answer(oldest)

    def _forget_answer(self, seq: int) -> None:
        self._answers_bytes -= len(self._answers.pop(seq)) + _OVERHEAD_BYTES

    def note_lookup(self, parent: InodeId, name: bytes) -> None:
        """Record that the mount may cache this entry or its absence."""
        self.directories.add(parent)
        if self.who.user is None:
            return
        self.looked_up[parent, name] = None
        if len(self.looked_up) > _LOOKED_UP_MAX:
            first = next(iter(self.looked_up))
            del self.looked_up[first]
            self.send(Invalidate([], [], [first]))

    def note_listing(self, directory: InodeId) -> None:
        """Record that the mount may cache all entries of a directory."""
        self.directories.add(directory)
        if self.who.user is not None:
            self.listed.add(directory)

    def attach(self, connection: Connection) -> None:
        """Attach a new connection. The mount has dropped all of its caches."""
        self.connection, self.gone_s = connection, None
        for cached in (self.inodes, self.directories, self.listed, self.looked_up, self.files, self.pages):
            cached.clear()
        self._has_unknown_leases = False
        for recall in self._recalls.values():
            if not recall.done():
                recall.set_result(True)

    def relies_on(self, leased: Leased, *, is_new: bool) -> bool:
        """Return whether the mount may hold a read lease on a file or directory entry.

        With `is_new` the entry is being created, so the lease in question is on its absence.
        """
        if self._has_unknown_leases:
            return True
        if isinstance(leased, tuple):
            # The order matters: this runs in another thread, and a directory is added to `_forgetting` before it is
            # removed from the other sets.
            return leased[0] in (self.pages if is_new else self.directories) or leased[0] in self._forgetting
        return leased in self.files

    async def forget_directory(self, directory: InodeId) -> None:
        """Ask the mount to drop a directory and its entries from its cache, and wait for its reply.

        The directory still counts as cached if the mount refuses, or if a later answer includes it.
        """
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
        """Return whether the mount may have cached the directory or entries in it."""
        if self.connection is None:
            return self._has_unknown_leases
        return any(directory in cached for cached in (self.inodes, self.directories, self.pages, self._forgetting))

    async def recall(self, files: list[InodeId], names: list[Name], within_s: float) -> bool:
        """Recall read leases, and return whether the mount acknowledged within `within_s`.

        After a timeout, `acknowledge` returns False for the late reply. Do not wrap this call in a timeout: that could
        cancel it after `acknowledge` has returned True.
        """
        try:
            async with self._recalling() as (number, acknowledged):
                self.send(Recall(number, files, names))
                await asyncio.wait([acknowledged], timeout=within_s)
                return acknowledged.done()
        finally:
            self.pages.difference_update(parent for parent, _ in names)

    @asynccontextmanager
    async def _recalling(self) -> AsyncIterator[tuple[int, asyncio.Future[bool]]]:
        """Yield a number for a `Recall`, and a future for the mount's reply."""
        self._recalled = number = self._recalled + 1
        self._recalls[number] = reply = asyncio.get_running_loop().create_future()
        try:
            yield number, reply
        finally:
            del self._recalls[number]

    def acknowledge(self, number: int, *, refused: bool = False) -> bool:
        """Record the mount's reply to a recall. Return False if nothing waits for it any more."""
        if (recall := self._recalls.get(number)) is None:
            return False
        if not recall.done():
            recall.set_result(not refused)
        return True

    def changed_itself(self, writes: Writes) -> None:
        """Record the inodes and entries that the mount itself has written as possibly cached by it."""
        for key, value in writes.items():
            kind = key[:1]
            if kind == keys.INODES and value is not None:
                self.inodes.add(keys.inode_of(key))
            elif kind == keys.DENTRIES:
                self.note_lookup(keys.parent_of(key), keys.name_of(key))

    def others_changed(self, writes: Writes, name_filter: NameFilter) -> None:
        """Send invalidations for the changes that affect the mount's cache, and mark those items as no longer cached.

        `name_filter` removes the entries that the client may not learn of: it may have looked up a name outside its
        scope, or the directory may have been moved out of it.
        """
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
        visible = list(name_filter(self.who, names, self.looked_up)) if names else []
        if attributes or contents or visible:
            # The kernel keeps an open file's pages after an attribute change, without requesting them again.
            closed = [ino for ino in attributes if ino not in self.opens and ino not in self.files]
            self.inodes.difference_update(closed, contents)
            self.files.difference_update(attributes, contents)
            self.send(Invalidate([ino for ino in attributes if ino not in contents], contents, visible))

    def _may_have_names_of(self, directory: InodeId) -> bool:
        return directory in self.directories or directory in self._forgetting

    def _require_list(self, directory: Attr) -> None:
        """Disconnect the mount, so that it drops its caches, if its user may no longer list the directory.

        It would get no further invalidations for those entries.
        """
        if self.connection is not None and not may(self.who.user, directory, LIST):
            self.connection.abort(b"it has cached entries that its user may no longer list")


def _without_content(message: Answer | Failure) -> Answer | Failure:
    """Return the answer to keep for retries. It omits an opened file's layout, which the mount can request again."""
    if isinstance(message, Answer) and isinstance(message.result, Attributes) and message.result.extents:
        return Answer(message.seq, replace(message.result, extents=None, holders={}, deferred={}, passes=[]))
    return message
