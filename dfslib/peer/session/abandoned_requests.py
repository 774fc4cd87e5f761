"""Tracks requests whose caller was killed or timed out after they were sent. The namenode may still apply them.

The namenode does not notify a mount of its own changes; normally the caller updates the caches from the reply. So an
abandoned change is handled like another client's. The namenode also keeps a file open until it receives a close, so an
abandoned open is closed.

The namenode runs requests in any order, and the kernel released its locks on the file or directory when the call ended.
So later calls wait here. Otherwise a late truncate or unlink could destroy data that they have synced.

The reply may be late or lost, and resending the request could create a file long after the program received its error.
So a no-op is sent under the same number: the namenode repeats its reply to a number that it has seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.peer.session.deadlines import Deadlines
from dfslib.peer.session.outbox import Pending
from dfslib.wire import session as wire

_ORDERED: Final = (wire.Write, wire.Commit, wire.SetLock, wire.Lookup, wire.ReadDirectory)
"""Requests that wait for abandoned changes, as changes do. Opens do not: other mounts may be waiting for them."""


class AbandonedRequests:
    """The abandoned requests of one session.

    `pending` holds the session's requests by number, which it resends on each new connection. `new` adds a request to
    them, `send` sends one if connected, and `invalidate` drops cached state.
    """

    def __init__(
        self,
        pending: dict[int, Pending],
        new: Callable[[wire.Operation], tuple[int, Pending]],
        send: Callable[[Pending], None],
        invalidate: Callable[[wire.Recall], None],
        deadlines: Deadlines,
    ) -> None:
        self._deadlines = deadlines
        self._pending = pending
        self._new = new
        self._send = send
        self._invalidate = invalidate
        self.followed: dict[int, wire.Operation] = {}
        """Abandoned requests and the closes of abandoned opens, by number. They stay pending until settled or dropped.
        """

    def given_up(self, seq: int, operation: wire.Operation) -> None:
        """Record that the caller of a pending request has stopped waiting."""
        pending = self._pending[seq]
        if pending.is_answered:  # just now, and other clients may have seen the change
            self._disregard(operation)
        if pending.sent and (_opens(operation) or _changed_by(operation) is not None):
            pending.replace_frame(wire.encode(wire.Request(seq, wire.RENEW)))
            self._follow(operation, seq, pending)

    async def before(self, operation: wire.Operation, limit_s: float | None) -> None:
        """Wait until the request cannot overtake an abandoned change. Raises Unavailable after `limit_s`."""
        if isinstance(operation, _ORDERED) or _changed_by(operation) is not None:
            await self.until_over(wire.named_in(operation), limit_s)

    async def until_over(self, inodes: Sequence[InodeId], limit_s: float | None) -> None:
        """Wait for the abandoned changes to any of these inodes. Raises Unavailable after `limit_s`."""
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
        """Handle the reply to a request in `followed`."""
        operation = self.followed.pop(message.seq)
        self._pending.pop(message.seq).answer.cancel()
        self._disregard(operation)
        if _opens(operation) and isinstance(message, wire.Answer) and isinstance(message.result, wire.Attributes):
            close = wire.Close(message.result.attr.ino)
            self._follow(close, *self._new(close))

    def drop(self) -> None:
        """Discard all abandoned requests because the namenode has forgotten them.

        A close would now end an open that a program needs. The caches were already dropped with the connection.
        """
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
    return (
        operation.open if isinstance(operation, wire.Create) else isinstance(operation, wire.Open | wire.CreateUnnamed)
    )


def _changed_by(operation: wire.Operation) -> wire.Recall | None:
    """Return the recall that other clients get for this operation. None for reads, and for writes: those are
    resent.
    """
    match operation:
        case wire.Create() | wire.Link() | wire.Unlink() | wire.Rmdir():
            return wire.Recall(wire.Level.NONE, wire.named_in(operation), [(operation.parent, operation.name)])
        case wire.Rename():
            names = [(operation.parent, operation.name), (operation.new_parent, operation.new_name)]
            return wire.Recall(wire.Level.NONE, wire.named_in(operation), names)
        case wire.CopyRange():
            return wire.Recall(wire.Level.NONE, contents=[operation.target])
        case wire.Punch() | wire.SetAttr(size=int()):
            return wire.Recall(wire.Level.NONE, contents=[operation.ino])
        case wire.SetAttr() | wire.SetXattr() | wire.RemoveXattr():
            return wire.Recall(wire.Level.NONE, [operation.ino])
    return None
