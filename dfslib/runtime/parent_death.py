"""A child process that does not outlive its parent."""

from __future__ import annotations

import ctypes
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1  # linux/prctl.h
_prctl: Final = ctypes.CDLL(None).prctl if sys.platform == "linux" else None
"""Looked up here, since the loader's lock may be held for ever between fork and exec."""


def die_with_parent(*, gracefully: bool = False) -> None:
    """From now on the kernel kills this process when the thread that started it ends (prctl(2); Linux only).

    The parent may have gone before: the caller looks for that afterwards. SIGKILL, because what is acknowledged is on
    disk, and a process that stops in its own time may not stop. `gracefully`: SIGTERM, for one that has to clean up.
    """
    if _prctl is not None:
        _prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM if gracefully else signal.SIGKILL), 0, 0, 0)
