"""Direct socket access for a worker thread, bypassing the event loop while the transport's reading is paused."""

from __future__ import annotations

import os
import select
from typing import Final

from dfslib.runtime.executor import Executor

_RECEIVE_BYTES: Final = 64 << 10


class LentSocket:
    """Lets a worker thread send and receive directly on the socket of an asyncio transport.

    Only `receive` blocks. Socket errors are ignored here; the transport detects them later.
    """

    def __init__(self, fd: int, executor: Executor) -> None:
        self._fd = fd
        # Once the transport closes the socket, another connection may reuse its descriptor number.
        self._lock = executor.lock()
        self._poll = select.poll()
        self._poll.register(fd, select.POLLIN)

    def end(self) -> None:
        """Stop using the socket. Call on the event loop before the transport closes it."""
        with self._lock:
            self._fd = -1

    def send(self, data: bytes) -> int:
        """Send without blocking and return the number of bytes written."""
        with self._lock:
            try:
                return os.write(self._fd, data) if self._fd >= 0 else 0
            except OSError:
                return 0

    def receive(self, timeout_s: float) -> bytes:
        """Return the data that arrives within the timeout, or b"" on timeout, error or end of stream."""
        # Polling a reused descriptor is harmless: `_fd` is checked before reading.
        if not self._poll.poll(timeout_s * 1000):
            return b""
        with self._lock:
            try:
                return os.read(self._fd, _RECEIVE_BYTES) if self._fd >= 0 else b""
            except OSError:
                return b""
