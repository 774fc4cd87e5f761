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
from typing import Final, NamedTuple, Protocol, TypeVar

from dfslib.errors import DfsError, InputOutput, NoSpace, Stale
from dfslib.model import Attr, InodeId
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.once import Remembered, find_remembered, once
from dfslib.namenode.operations.operation import Done, Operation, Query
from dfslib.namenode.operations.recalls import Change, Held, Recalls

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
    ) -> None:
        """`now_ns`: nanoseconds since the epoch. `stamp` gives those by which the age of remembered requests is told
        (runtime.stamps). Without a gate everybody may do everything."""
        self._engine = engine
        self.now_ns: Final = now_ns
        self._stamp = stamp
        self._gate = gate
        self._recalls = recalls
        self._programs = programs
        self._settling: set[asyncio.Task[None]] = set()

    async def run(self, operation: Operation, context: Context) -> Outcome:
        """What it came to, once that is durable. Raises what the operation does, Stale, RequestIdReused, and what
        MetadataEngine.transact does."""
        gate = self._gate
        programs = None if context.session else self._programs
        identity = context.identity if context.session else None

        def authorise(txn: ReadTxn) -> None:
            """What a session has had done was allowed then, and nobody else's request has its id."""
            if gate is not None and (identity is None or find_remembered(txn, identity.id) is None):
                gate.authorise(txn, operation, context)

        def change(txn: Txn) -> Outcome:
            authorise(txn)
            if context.session and txn.get(keys.session(context.session)) is None:
                raise Stale("the session has ended")

            def run() -> Done:
                with context.holding(txn):
                    if gate is None:
                        return operation.run(txn, self.now_ns())
                    return gate.run(txn, operation, context, self.now_ns())

            done, repeated = once(txn, context.identity, run, self._stamp)
            if programs is not None and (running := programs.overwritten(txn)):
                raise _MayBeRunning(running)
            told = () if repeated else context.directories
            return Outcome(done, repeated, [attr for ino in told if (attr := records.find_attr(txn, ino)) is not None])

        try:
            while True:
                try:
                    return await self.transact(change, context.by)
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

    async def _free(self, run: Callable[[Txn], T], by: object, recalls: Recalls) -> T:
        """`transact`, once nobody else relies on what is changed."""
        change = Change(by)

        def attempt(txn: Txn) -> T:
            result = run(txn)
            recalls.require_free(txn, change)
            return result

        try:
            while True:
                try:
                    result = await self._engine.transact(attempt, by)
                    break
                except Held as held:
                    await recalls.recall(held, change)
        except asyncio.CancelledError:  # it may be committed all the same
            settling = asyncio.create_task(self._settle(change, recalls), name="settle")
            self._settling.add(settling)
            settling.add_done_callback(self._settling.discard)
            raise
        except BaseException:
            recalls.over(change)
            raise
        recalls.over(change)
        return result

    async def _settle(self, change: Change, recalls: Recalls) -> None:
        """It is over when a transaction is that was begun behind it."""
        try:
            await self._engine.transact(lambda _: None)
        except DfsError:  # there are none any more
            pass
        finally:
            recalls.over(change)

    def look(self, query: Query[T], context: Context) -> T:
        """The answer, in one snapshot. Raises what the query does."""
        gate = self._gate
        if gate is None:
            return self._engine.read(query.read)

        def read(txn: ReadTxn) -> T:
            gate.authorise(txn, query, context)
            return gate.read(txn, query, context)

        return self._engine.read(read)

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
