"""Opens that were sent, and whose callers have stopped waiting: those that the namenode has done are closed.

The namenode keeps an open file, also a deleted one, until it is told of the close. The answer to such an open may be
late or lost, and sending it again could make a file long after the program has had its error. So a request that does
nothing takes its number: the namenode repeats its answer to a number that it has had.
"""

from __future__ import annotations

from collections.abc import Callable

from dfslib.mount.outbox import Pending
from dfslib.wire import session as wire


class AbandonedOpens:
    """`pending`: the session's requests by number, which it sends over each new connection. `new` adds one to them;
    `send` sends one if there is a connection."""

    def __init__(
        self,
        pending: dict[int, Pending],
        new: Callable[[wire.Operation], tuple[int, Pending]],
        send: Callable[[Pending], None],
    ) -> None:
        self._pending = pending
        self._new = new
        self._send = send
        self.numbers: set[int] = set()
        """Of those opens and their closes. They stay pending until they are settled or dropped."""

    def given_up(self, seq: int, operation: wire.Operation) -> None:
        """The caller of a pending request waits no longer."""
        pending = self._pending[seq]
        opens = isinstance(operation, wire.Open) or (isinstance(operation, wire.Create) and operation.open)
        if opens and pending.sent:
            pending.ask_instead(wire.encode(wire.Request(seq, wire.Forget([]))))
            self._follow(seq, pending)

    def settle(self, message: wire.Answer | wire.Failure) -> None:
        """One of `numbers` is answered."""
        self.numbers.remove(message.seq)
        self._pending.pop(message.seq).answer.cancel()
        if isinstance(message, wire.Answer) and isinstance(message.result, wire.Attributes):
            self._follow(*self._new(wire.Close(message.result.attr.ino)))

    def drop(self) -> None:
        """The namenode has forgotten these opens: a close would end one that a program needs."""
        while self.numbers:
            del self._pending[self.numbers.pop()]

    def _follow(self, seq: int, pending: Pending) -> None:
        self.numbers.add(seq)
        self._send(pending)
