"""Memory for O_DIRECT. A disk takes a huge page as one piece, and else each 4 KiB as one, at half of the speed."""

from __future__ import annotations

import mmap
from contextlib import suppress
from typing import Final

HUGE_PAGE_BYTES: Final = 2 << 20


def huge_page() -> mmap.mmap:
    """HUGE_PAGE_BYTES of aligned memory; of ordinary pages where the kernel has no other (madvise(2))."""
    memory = mmap.mmap(-1, HUGE_PAGE_BYTES, flags=mmap.MAP_PRIVATE)
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory
