"""Makes a child process end when its parent does."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1  # linux/prctl.h
_prctl: Final = ctypes.CDLL(None).prctl if sys.platform == "linux" else None
"""Resolved at import, because between fork and exec the dynamic loader's lock may be held forever."""


def die_with_parent(*, gracefully: bool = False) -> None:
    """Have the kernel kill this process when the thread that started it ends (prctl(2); Linux only).

    The caller must then check that the parent has not already exited. The default signal is SIGKILL, because
    acknowledged data is on disk and a graceful stop may hang. `gracefully` selects SIGTERM, for a process that must
    clean up.
    """
    if _prctl is not None:
        _prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM if gracefully else signal.SIGKILL), 0, 0, 0)


def die_with(parent: int, *, gracefully: bool) -> None:
    """Arrange for a child to die with the process `parent`. Runs between fork and exec."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the handler inherited from the parent would swallow the signal
    die_with_parent(gracefully=gracefully)
    if os.getppid() != parent:  # the parent died before the call above
        os._exit(1)
