"""The signals of a server's process, which mean the same while it starts, serves, stops and begins anew.

An event loop's own handlers do not do for that: it drops a signal that comes in its last turn, and has no handler
before and behind it. The first process of a container is not even ended by a signal without one (pid_namespaces(7)).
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
    """Entered in the main thread. Until `at_stop` nothing is served, and Ctrl-C and SIGTERM end the process where it
    is, with status 0. SIGHUP waits for `at_hangup`."""

    def __init__(self) -> None:
        self._heard: set[int] = set()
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
        """The event loop that runs calls that at Ctrl-C and SIGTERM. It has not looked up any address yet."""
        loop = asyncio.get_running_loop()
        if not isinstance(loop, asyncio.BaseEventLoop):
            # The first look-up begins uvloop's threads, which never end. They inherit what is held: see `begin_anew`.
            hold()
            await loop.getaddrinfo("127.0.0.1", None, flags=socket.AI_NUMERICHOST)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        for number in SIGNALS:
            self._pass_on(number, action)

    def at_hangup(self, action: Callable[[], None] | None) -> None:
        """The event loop that runs calls that at SIGHUP. None: it ends the process, as where a terminal is closed."""
        if action is not None:
            self._pass_on(signal.SIGHUP, action)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])

    def begin_anew(self) -> None:
        """Replace the process by its own command, to which signals go from now on. Returns if it was told to stop."""
        hold(signal.SIGHUP)
        for number in SIGNALS:
            signal.signal(number, signal.SIG_DFL)  # a thread that is left, and does not hold it, must not swallow it
        if self._heard.isdisjoint(SIGNALS):
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])

    def _pass_on(self, number: int, action: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()

        def on_signal(_number: int, _frame: FrameType | None) -> None:
            self._heard.add(number)
            if not loop.is_closed():
                loop.call_soon_threadsafe(action)

        # A signal that another thread gets wakes the loop only if that has a handler of its own, for whichever signal.
        loop.add_signal_handler(signal.SIGURG, lambda: None)
        signal.signal(number, on_signal)
        signal.siginterrupt(number, False)  # libraries in C are not to meet EINTR
