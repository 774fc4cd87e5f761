"""SIGTERM and SIGINT take a mount off. SIGTERM never ends one that still writes what is left."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def stopped_by_signals(stop: Callable[[], None]) -> Iterator[None]:
    """Within, both call `stop` in the running loop. From then until the loop's end SIGTERM does nothing: a machine that
    shuts down sends it right behind umount(8), and the mount is ending already. Ctrl-C interrupts that end."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop)
    try:
        yield
    finally:
        loop.add_signal_handler(signal.SIGTERM, lambda: None)
        loop.remove_signal_handler(signal.SIGINT)
