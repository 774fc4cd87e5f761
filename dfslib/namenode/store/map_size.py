"""How much address space an LMDB store maps: a multiple of its size, so that it fits machines with 39 address bits.

Growing a map replaces it and ends every transaction of this process. So the writer grows it between commits, under the
lock that keeps readers out, and starts trying long before the map is full. Other processes have maps of their own.
"""

from __future__ import annotations

import logging
import mmap
from pathlib import Path
from typing import Any, Final, NamedTuple

from dfslib.runtime.logs import event

log = logging.getLogger("dfs.metadata")

SPARE_BYTES: Final = 1 << 30
"""Covers commits whose size is not known in advance, and pages that cannot be reused while a reader is open."""
_STEP_BYTES: Final = 1 << 16
"""A multiple of every page size."""


class Growth(NamedTuple):
    """A planned new size for LMDB's memory map.

    `is_urgent` means that the next commit may not fit, so it is worth waiting for readers.
    """

    map_bytes: int
    is_urgent: bool


def initial_map_bytes(store: Path) -> int:
    """Return the map size with which to open the file `store`, which need not exist. Raises OSError."""
    try:
        file_bytes = store.stat().st_size
    except FileNotFoundError:
        file_bytes = 0
    return _map_bytes(_needed_bytes(file_bytes, 0))


def due_growth(env: Any, write_bytes: int = 0) -> Growth | None:
    """Return how the map should grow before a commit that writes `write_bytes`, or None if it is large enough."""
    info = env.info()
    needed = _needed_bytes((info["last_pgno"] + 1) * env.stat()["psize"], write_bytes)
    if needed <= info["map_size"] * 3 // 4:
        return None
    return Growth(_map_bytes(needed), is_urgent=needed > info["map_size"])


def grow(env: Any, growth: Growth) -> None:
    """Enlarge LMDB's memory map, unless address space is short. No transaction may be open. Raises lmdb.Error."""
    try:
        # LMDB unmaps first, and is unusable if the new map then fails.
        mmap.mmap(-1, growth.map_bytes, flags=mmap.MAP_PRIVATE, prot=0).close()
    except (OSError, OverflowError) as error:
        if growth.is_urgent:
            action = "raise the limit on address space (ulimit -v)"
            log.warning(event("cannot grow the metadata map", size=growth.map_bytes, reason=error, action=action))
        return
    env.set_mapsize(growth.map_bytes)


def _needed_bytes(used_bytes: int, write_bytes: int) -> int:
    """Return the map size that a commit of `write_bytes` needs in the worst case.

    At worst it copies and splits every page, and fills only a quarter of each page that it adds.
    """
    return 3 * used_bytes + 4 * write_bytes + SPARE_BYTES


def _map_bytes(needed_bytes: int) -> int:
    return -(-2 * needed_bytes // _STEP_BYTES) * _STEP_BYTES
