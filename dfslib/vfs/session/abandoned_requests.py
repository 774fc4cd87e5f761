"""Requests that were sent, and whose programs were killed or whose time was up: the namenode may do them all the same.

It tells a mount nothing of its own changes: who asks corrects what is cached, by the answer. So an abandoned change is
taken for somebody else's. And it keeps an open file until it is told of the close, so an abandoned open is closed.

It does requests in any order, and the kernel's locks on the file or directory have gone with the call. So later calls
wait here instead: else a late truncate or unlink would take along what they have synced.

The answer may be late or lost, and sending the request again could make a file long after the program has had its
error. So a request that does nothing takes its number: the namenode repeats its answer to a number that it has had.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.vfs.session.deadlines import Deadlines
from dfslib.vfs.session.outbox import Pending
from dfslib.wire import session as wire

_ORDERED: Final = (wire.Write, wire.Commit, wire.SetLock, wire.Lookup, wire.ReadDirectory)
"""Wait as changes do. Opens do not: other mounts' changes may be waiting for them."""


class AbandonedRequests:
    """`pending`: the session's requests by number, which it sends over each new connection. `new` adds one to them;
    `send` sends one if there is a connection. `invalidate` drops what is cached."""

    def __init__(
        self,
        pending: dict[int, Pending],
        new: Callable[[wire.Operation], tuple[int, Pending]],
        send: Callable[[Pending], None],
        invalidate: Callable[[wire.Invalidate], None],
        deadlines: Deadlines,
    ) -> None:
        self._deadlines = deadlines
        self._pending = pending
        self._new = new
        self._send = send
        self._invalidate = invalidate
        self.followed: dict[int, wire.Operation] = {}
        """By number, with the closes of what they have opened. They stay pending until they are settled or dropped."""

    def given_up(self, seq: int, operation: wire.Operation) -> None:
        """The caller of a pending request waits no longer."""
        pending = self._pending[seq]
        if pending.is_answered:  # just now: others may have seen the change
            self._disregard(operation)
        if pending.sent and (_opens(operation) or _changed_by(operation) is not None):
            pending.ask_instead(wire.encode(wire.Request(seq, wire.Forget([]))))
            self._follow(operation, seq, pending)

    async def before(self, operation: wire.Operation, limit_s: float | None) -> None:
        """Return when a request cannot overtake an abandoned change. Raises Unavailable after the time."""
        if isinstance(operation, _ORDERED) or _changed_by(operation) is not None:
            await self.until_over(wire.named_in(operation), limit_s)

    async def until_over(self, inodes: Sequence[InodeId], limit_s: float | None) -> None:
        """Wait for the changes that name one of these. Raises Unavailable after the time."""
        if answers := [
            self._pending[seq].answer
            for seq, one in self.followed.items()
            if _changed_by(one) is not None and any(ino in inodes for ino in wire.named_in(one))
        ]:
            try:
                async with self._deadlines.within(limit_s):
                    await asyncio.wait(answers)
            except TimeoutError:
                raise Unavailable(f"no answer from the namenode for {limit_s:g} s to an earlier change") from None

    def settle(self, message: wire.Answer | wire.Failure) -> None:
        """One of those that are `followed` is answered."""
        operation = self.followed.pop(message.seq)
        self._pending.pop(message.seq).answer.cancel()
        self._disregard(operation)
        if _opens(operation) and isinstance(message, wire.Answer) and isinstance(message.result, wire.Attributes):
            close = wire.Close(message.result.attr.ino)
            self._follow(close, *self._new(close))

    def drop(self) -> None:
        """The namenode has forgotten these requests: a close would end an open that a program needs. What was cached
        has gone with the connection."""
        for seq in self.followed:
            self._pending.pop(seq).answer.cancel()
        self.followed.clear()

    def _follow(self, operation: wire.Operation, seq: int, pending: Pending) -> None:
        self.followed[seq] = operation
        self._send(pending)

    def _disregard(self, operation: wire.Operation) -> None:
        if (changed := _changed_by(operation)) is not None:
            self._invalidate(changed)


def _opens(operation: wire.Operation) -> bool:
    return isinstance(operation, wire.Open) or (isinstance(operation, wire.Create) and operation.open)


def _changed_by(operation: wire.Operation) -> wire.Invalidate | None:
    """As the namenode tells it to others; None for what changes nothing, and for writes, which are sent again."""
    match operation:
        case wire.Create() | wire.Link() | wire.Unlink() | wire.Rmdir():
            return wire.Invalidate(wire.named_in(operation), [], [(operation.parent, operation.name)])
        case wire.Rename():
            names = [(operation.parent, operation.name), (operation.new_parent, operation.new_name)]
            return wire.Invalidate(wire.named_in(operation), [], names)
        case wire.CopyRange():
            return wire.Invalidate([], [operation.target], [])
        case wire.Punch() | wire.SetAttr(size=int()):
            return wire.Invalidate([], [operation.ino], [])
        case wire.SetAttr() | wire.SetXattr() | wire.RemoveXattr():
            return wire.Invalidate([operation.ino], [], [])
    return None
