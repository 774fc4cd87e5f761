"""Ctrl-C and SIGTERM: one line and the status that a shell knows (128 and the signal's number), never a traceback.

While Python imports and arguments are parsed nothing is half done, and the process ends where it is. While a command
runs, the first signal is a KeyboardInterrupt, so that it can clean up. Imports nothing that takes time.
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
"""Cleaning up takes less; who presses Ctrl-C after that wants the end, whatever is left behind."""


class Interrupted(KeyboardInterrupt):
    """`number`: the signal."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


def end_at_once() -> None:
    """From here on a signal ends the process with its line. One that is ignored (nohup, a job of a script) stays so."""
    for number in _heeded():
        signal.signal(number, lambda number, _frame: _end(number))
    sys.unraisablehook = _unraisable
    release()


@contextlib.contextmanager
def cleaning_up() -> Iterator[None]:
    """Within, the first signal raises Interrupted, and those that follow do not disturb what cleans up."""
    first: float | None = None

    def on_signal(number: int, _frame: FrameType | None) -> None:
        nonlocal first
        if first is None:
            first = time.monotonic()
            raise Interrupted(number)
        if time.monotonic() - first > _CLEANING_S:
            _end(number)

    before = {number: signal.signal(number, on_signal) for number in _heeded()}
    try:
        yield
    finally:
        for number, handler in before.items() if first is None else ():  # else the process ends, and is not disturbed
            signal.signal(number, handler)


def leave_to_python() -> None:
    """As in any program of Python, for what has an event loop: that takes its own measures."""
    for number in _heeded():
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def words(number: int) -> str:
    """What is said of it."""
    return "dfs: interrupted" if number == signal.SIGINT else "dfs: terminated"


def status_of(number: int) -> int:
    return 128 + number


def _heeded() -> list[signal.Signals]:
    return [number for number in SIGNALS if signal.getsignal(number) != signal.SIG_IGN]


def _end(number: int) -> NoReturn:
    with contextlib.suppress(OSError):  # nobody is there to read it
        os.write(2, f"{words(number)}\n".encode())
    os._exit(status_of(number))


def _unraisable(unraisable: sys.UnraisableHookArgs) -> None:
    """An interruption in a finalizer would be printed, and lost."""
    if isinstance(unraisable.exc_value, KeyboardInterrupt):
        _end(getattr(unraisable.exc_value, "number", signal.SIGINT))
    sys.__unraisablehook__(unraisable)
