"""Signal handling that stays consistent while a server starts, serves, stops and restarts itself.

The event loop's own handlers are not enough: it drops a signal that arrives in its last iteration, and has no handler
before or after it runs. Without a handler, a signal does not even end a container's first process (pid_namespaces(7)).
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable
from types import FrameType

from dfslib.runtime.held_signals import SIGNALS, hold


class ServerSignals:
    """A context manager, for the main thread, that owns a server's SIGINT, SIGTERM and SIGHUP.

    Until `at_stop` is called, SIGINT and SIGTERM end the process immediately with status 0. SIGHUP is blocked until
    `at_hangup` is called.
    """

    def __init__(self) -> None:
        self._received: set[int] = set()
        self._before = {number: signal.getsignal(number) for number in (*SIGNALS, signal.SIGHUP)}

    def __enter__(self) -> ServerSignals:
        hold(signal.SIGHUP)
        for number in SIGNALS:
            signal.signal(number, lambda *_: os._exit(0))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, self._before)

    async def at_stop(self, action: Callable[[], None]) -> None:
        """Have the running loop call `action` on SIGINT and SIGTERM. Call this before the loop resolves any address."""
        loop = asyncio.get_running_loop()
        if not isinstance(loop, asyncio.BaseEventLoop):
            # The first lookup starts uvloop's permanent threads, which inherit the signal mask: see `restart`.
            hold()
            await loop.getaddrinfo("127.0.0.1", None, flags=socket.AI_NUMERICHOST)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        for number in SIGNALS:
            self._forward(number, action)

    def at_hangup(self, action: Callable[[], None] | None) -> None:
        """Have the running loop call `action` on SIGHUP. With None, SIGHUP ends the process as usual."""
        if action is not None:
            self._forward(signal.SIGHUP, action)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])

    def restart(self) -> None:
        """Restart the process by executing its command line again. Pending signals carry over to the new program.

        If SIGINT or SIGTERM has already been received, return without restarting.
        """
        hold(signal.SIGHUP)
        for number in SIGNALS:
            signal.signal(number, signal.SIG_DFL)  # a remaining thread that does not block it must not swallow it
        if self._received.isdisjoint(SIGNALS):
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])

    def _forward(self, number: int, action: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()

        def on_signal(_number: int, _frame: FrameType | None) -> None:
            self._received.add(number)
            if not loop.is_closed():
                loop.call_soon_threadsafe(action)

        # A signal delivered to another thread wakes the loop only if the loop has a handler for some signal.
        loop.add_signal_handler(signal.SIGURG, lambda: None)
        signal.signal(number, on_signal)
        signal.siginterrupt(number, False)  # C libraries must not see EINTR
