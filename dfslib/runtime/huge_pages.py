"""Buffers for O_DIRECT. A huge page goes to the disk as one segment; with 4 KiB pages, throughput is halved."""

from __future__ import annotations

import mmap
from contextlib import suppress
from typing import Final

HUGE_PAGE_BYTES: Final = 2 << 20


def huge_page() -> mmap.mmap:
    """Return HUGE_PAGE_BYTES of aligned memory, backed by a huge page if the kernel has one (madvise(2))."""
    memory = mmap.mmap(-1, HUGE_PAGE_BYTES, flags=mmap.MAP_PRIVATE)
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory
