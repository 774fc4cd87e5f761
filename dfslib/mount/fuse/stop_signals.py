"""Makes SIGTERM and SIGINT unmount. SIGTERM never interrupts the final flush."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def stopped_by_signals(stop: Callable[[], None]) -> Iterator[None]:
    """Call `stop` in the running loop on SIGTERM or SIGINT while the block runs.

    Afterwards SIGTERM is ignored until the loop ends: a system shutdown sends it right after umount(8), while the mount
    is still flushing. Ctrl-C does interrupt the flush.
    """
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop)
    try:
        yield
    finally:
        loop.add_signal_handler(signal.SIGTERM, lambda: None)
        loop.remove_signal_handler(signal.SIGINT)
