"""The door: whatever a client changes goes through `Service.run`, and what it looks at through `Service.look`.

    authorise   whether the client may; asked in the transaction, since others may move things until then
    once        a repetition is answered as the first time, and does nothing
    run         the operation, in the transaction that remembers its outcome
    recall      what others rely on of that which it changes is given back first, and then it is run again (recalls.py)

What is refused at any of them has changed nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol, TypeVar

from dfslib.errors import DfsError, InputOutput, NoSpace, Stale
from dfslib.model import Attr, Entry, InodeId
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.once import Remembered, find_remembered, once
from dfslib.namenode.operations.operation import Done, Operation, Query
from dfslib.namenode.operations.recalls import Change, Held, Recalls
from dfslib.runtime.logs import Event

T = TypeVar("T")


class Outcome(NamedTuple):
    """`repeated`: the request was done before, and nothing of this attempt is used, least of all bytes that came with
    it. `directories`: see Context; none of a repetition."""

    done: Done
    repeated: bool
    directories: list[Attr]


class Gate(Protocol):
    """Who may do what, and as whom it is done."""

    def authorise(self, txn: ReadTxn, what: Operation | Query[object], context: Context) -> None:
        """Raises DfsError."""
        ...

    def run(self, txn: Txn, operation: Operation, context: Context, now_ns: int) -> Done:
        """`operation.run`, as whoever asks. Raises DfsError."""
        ...

    def read(self, txn: ReadTxn, query: Query[T], context: Context) -> T:
        """`query.read`, as whoever asks. Raises DfsError."""
        ...


class Programs(Protocol):
    """The files that run as programs on mounts. A mount is refused when it opens one for writing. Other clients open
    nothing, so their transactions are checked."""

    def overwritten(self, txn: Txn) -> list[InodeId]:
        """Return the possibly running files whose content the transaction has changed. Called in its thread."""
        ...

    async def require_stopped(self, inodes: Sequence[InodeId]) -> None:
        """Find out whether they really run. Raises InUse."""
        ...


class Audit(Protocol):
    """Logs the changes that clients make."""

    def observe(self, query: Query[object], answer: object) -> None:
        """Learn the names that a mount has seen, because it changes files by number."""
        ...

    def observe_listing(self, directory: InodeId, entries: Sequence[Entry]) -> None:
        """As `observe`, for a listing that was not read by a query."""
        ...

    def recording(self, txn: ReadTxn, operation: Operation, context: Context, lines: list[Event]) -> Operation:
        """Return an equivalent operation that adds to `lines` what it changes."""
        ...

    def write(self, lines: Sequence[Event], *, is_confirmed: bool) -> None:
        """Log the lines. Without `is_confirmed` the change was applied, but its commit may have failed."""
        ...


class _Trail:
    """The audit lines of one request. Its transaction may run several times; only the last run can be committed."""

    def __init__(self, audit: Audit) -> None:
        self._audit = audit
        self._lines: list[Event] = []
        self._is_applied = False

    def begin(self) -> None:
        self._lines, self._is_applied = [], False

    def recording(self, txn: ReadTxn, operation: Operation, context: Context) -> Operation:
        return self._audit.recording(txn, operation, context, self._lines)

    def applied(self) -> None:
        self._is_applied = True

    def write(self, *, is_confirmed: bool) -> None:
        if self._is_applied:
            self._audit.write(self._lines, is_confirmed=is_confirmed)


class _MayBeRunning(Exception):
    """Undoes a transaction that has changed these files."""

    def __init__(self, inodes: Sequence[InodeId]) -> None:
        super().__init__("the file may be running as a program")
        self.inodes = inodes


class Service:
    def __init__(
        self,
        engine: MetadataEngine,
        now_ns: Callable[[], int],
        stamp: Callable[[], int],
        gate: Gate | None = None,
        recalls: Recalls | None = None,
        programs: Programs | None = None,
        audit: Audit | None = None,
    ) -> None:
        """`now_ns`: nanoseconds since the epoch. `stamp` gives those by which the age of remembered requests is told
        (runtime.stamps). Without a gate everybody may do everything."""
        self._engine = engine
        self.now_ns: Final = now_ns
        self._stamp = stamp
        self._gate = gate
        self._recalls = recalls
        self._programs = programs
        self.audit: Final = audit
        self._settling: set[asyncio.Task[None]] = set()

    async def run(self, operation: Operation, context: Context) -> Outcome:
        """What it came to, once that is durable. Raises what the operation does, Stale, RequestIdReused, and what
        MetadataEngine.transact does."""
        gate = self._gate
        programs = None if context.session else self._programs
        identity = context.identity if context.session else None
        trail = None if self.audit is None else _Trail(self.audit)

        def authorise(txn: ReadTxn) -> None:
            """What a session has had done was allowed then, and nobody else's request has its id."""
            if gate is not None and (identity is None or find_remembered(txn, identity.id) is None):
                gate.authorise(txn, operation, context)

        def change(txn: Txn) -> Outcome:
            authorise(txn)
            if context.session and txn.get(keys.session(context.session)) is None:
                raise Stale("the session has ended")

            def run() -> Done:
                recorded = operation if trail is None else trail.recording(txn, operation, context)
                with context.holding(txn):
                    if gate is None:
                        return recorded.run(txn, self.now_ns())
                    return gate.run(txn, recorded, context, self.now_ns())

            done, repeated = once(txn, context.identity, run, self._stamp)
            if programs is not None and (running := programs.overwritten(txn)):
                raise _MayBeRunning(running)
            told = () if repeated else context.directories
            return Outcome(done, repeated, [attr for ino in told if (attr := records.find_attr(txn, ino)) is not None])

        try:
            while True:
                try:
                    if trail is None:
                        return await self.transact(change, context.by)
                    return await self._audited(change, context.by, trail)
                except _MayBeRunning as refused:
                    assert programs is not None
                    await programs.require_stopped(refused.inodes)
        except (NoSpace, InputOutput):  # all of a commit fail together: neither a refusal nor a repetition is told so
            if gate is not None:
                self._engine.read(authorise)
            if context.identity is None or (before := self.remembered(context)) is None:
                raise
            context.identity.check(before.asked)
            return Outcome(before.done, True, [])

    def transact(self, run: Callable[[Txn], T], by: object = None) -> Awaitable[T]:
        """The last step alone, for a change of the tree that no client asks for."""
        return self._engine.transact(run, by) if self._recalls is None else self._free(run, by, self._recalls)

    async def _audited(self, run: Callable[[Txn], T], by: object, trail: _Trail) -> T:
        """`transact`, and log the change. A client that disconnects during the commit does not escape the log."""

        def attempt(txn: Txn) -> T:
            trail.begin()
            result = run(txn)
            if self._recalls is None:
                trail.applied()
            return result

        recalls = self._recalls
        try:
            result = await (
                self._engine.transact(attempt, by) if recalls is None else self._free(attempt, by, recalls, trail)
            )
        except asyncio.CancelledError:
            self._after_commit(partial(trail.write, is_confirmed=False))
            raise
        except (NoSpace, InputOutput):  # the commit failed
            raise
        except DfsError:
            trail.write(is_confirmed=False)
            raise
        trail.write(is_confirmed=True)
        return result

    async def _free(self, run: Callable[[Txn], T], by: object, recalls: Recalls, trail: _Trail | None = None) -> T:
        """`transact`, once nobody else relies on what is changed."""
        change = Change(by)

        def attempt(txn: Txn) -> T:
            result = run(txn)
            recalls.require_free(txn, change)
            if trail is not None:
                trail.applied()
            return result

        try:
            while True:
                try:
                    result = await self._engine.transact(attempt, by)
                    break
                except Held as held:
                    await recalls.recall(held, change)
        except asyncio.CancelledError:  # it may be committed all the same
            self._after_commit(partial(recalls.over, change))
            raise
        except BaseException:
            recalls.over(change)
            raise
        recalls.over(change)
        return result

    def _after_commit(self, then: Callable[[], None]) -> None:
        """Call `then` once the transaction of a cancelled request has been committed or dropped."""
        settling = asyncio.create_task(self._settle(then), name="settle")
        self._settling.add(settling)
        settling.add_done_callback(self._settling.discard)

    async def _settle(self, then: Callable[[], None]) -> None:
        """Transactions run in order, so an empty one ends after all earlier ones."""
        try:
            await self._engine.transact(lambda _: None)
        except DfsError:  # there are none any more
            pass
        finally:
            then()

    def look(self, query: Query[T], context: Context) -> T:
        """The answer, in one snapshot. Raises what the query does."""
        gate = self._gate
        if gate is None:
            return self._engine.read(query.read)

        def read(txn: ReadTxn) -> T:
            gate.authorise(txn, query, context)
            return gate.read(txn, query, context)

        answer = self._engine.read(read)
        if self.audit is not None and context.session:
            self.audit.observe(query, answer)
        return answer

    def remembered(self, context: Context) -> Remembered | None:
        """What was done under the request's id, by it or by another one. It is told behind `until_copied`."""
        identity = context.identity
        return None if identity is None else self._engine.read(lambda txn: find_remembered(txn, identity.id))

    async def until_copied(self) -> None:
        """Return when all that reads have shown may be acknowledged: they see a commit before the datanode that follows
        the log has it. Raises Unavailable."""
        with suppress(NoSpace, InputOutput):  # of others in the same commit, and told no sooner
            await self._engine.transact(lambda _: None)

    def unless_done(self, context: Context, check: Callable[[], T]) -> T | Remembered:
        """What `check` finds or raises before a body is read; what is remembered, where it was done already."""
        if (before := self.remembered(context)) is not None:
            return before
        try:
            return check()
        except DfsError:
            if (before := self.remembered(context)) is not None:  # only just now, by an attempt that was at work
                return before
            raise
