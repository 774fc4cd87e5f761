"""Files that the kernel is to have in memory no more."""

from __future__ import annotations

import ctypes
import mmap
import os
import subprocess
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import wait_until

_libc = ctypes.CDLL(None, use_errno=True)


def evict(path: Path) -> None:
    """Have the file on disk alone. Pages that somebody uses at the moment stay, and go the next time. Skips the test
    where files lie in memory anyhow."""
    if subprocess.check_output(["stat", "-f", "-c", "%T", path], text=True).strip() in ("tmpfs", "ramfs"):
        pytest.skip("a file system in memory")
    with path.open("r+b") as file:
        os.fsync(file.fileno())

        def is_gone() -> bool:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return not bytes_in_memory(path)

        wait_until(is_gone, "the pages are given up")


def bytes_in_memory(path: Path) -> int:
    """Of a file: mincore(2). A read with RWF_NOWAIT is no way to tell, since a fast disk may answer it as well."""
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        pages = ctypes.create_string_buffer(-(-len(mapped) // mmap.PAGESIZE))
        start = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
        if _libc.mincore(ctypes.c_void_p(start), ctypes.c_size_t(len(mapped)), pages):
            raise OSError(ctypes.get_errno(), "mincore")
        return pages.raw.count(b"\1") * mmap.PAGESIZE
