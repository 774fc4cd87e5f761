"""Handle Ctrl-C and SIGTERM: print one line and exit with 128 plus the signal number, without a traceback.

During imports and argument parsing there is nothing to clean up, so the process exits at once. While a command runs,
the first signal raises KeyboardInterrupt so that it can clean up. This module must stay quick to import.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Iterator
from types import FrameType
from typing import Final, NoReturn

from dfslib.runtime.held_signals import SIGNALS, release

_CLEANING_S: Final = 5.0
"""Time allowed for cleanup. A second signal after this exits at once, even if that leaves partial files."""


class Interrupted(KeyboardInterrupt):
    """Raised on SIGINT or SIGTERM. `number` is the signal."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


def exit_on_signal() -> None:
    """Install handlers that print one line and exit. Signals that are ignored (nohup, background jobs) stay ignored."""
    for number in _handled_signals():
        signal.signal(number, lambda number, _frame: _end(number))
    sys.unraisablehook = _unraisable
    release()


@contextlib.contextmanager
def cleaning_up() -> Iterator[None]:
    """Within this context, raise Interrupted on the first signal and ignore further ones while cleanup runs."""
    first: float | None = None

    def on_signal(number: int, _frame: FrameType | None) -> None:
        nonlocal first
        if first is None:
            first = time.monotonic()
            raise Interrupted(number)
        if time.monotonic() - first > _CLEANING_S:
            _end(number)

    before = {number: signal.signal(number, on_signal) for number in _handled_signals()}
    try:
        yield
    finally:
        for number, handler in before.items() if first is None else ():  # after a signal, keep the handler until exit
            signal.signal(number, handler)


def restore_default_handlers() -> None:
    """Restore Python's default signal handlers, for commands whose event loop installs its own."""
    for number in _handled_signals():
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def message_for(number: int) -> str:
    """Return the message to print for a signal."""
    return "dfs: interrupted" if number == signal.SIGINT else "dfs: terminated"


def status_of(number: int) -> int:
    return 128 + number


def _handled_signals() -> list[signal.Signals]:
    return [number for number in SIGNALS if signal.getsignal(number) != signal.SIG_IGN]


def _end(number: int) -> NoReturn:
    with contextlib.suppress(OSError):  # standard error may be closed
        os.write(2, f"{message_for(number)}\n".encode())
    os._exit(status_of(number))


def _unraisable(unraisable: sys.UnraisableHookArgs) -> None:
    """Exit on an interruption raised in a finalizer, which Python would otherwise print and discard."""
    if isinstance(unraisable.exc_value, KeyboardInterrupt):
        _end(getattr(unraisable.exc_value, "number", signal.SIGINT))
    sys.__unraisablehook__(unraisable)
