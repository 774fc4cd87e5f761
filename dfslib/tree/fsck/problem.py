"""The result type of the metadata checks."""

from __future__ import annotations

from typing import NamedTuple

from dfslib.model import BlockId, InodeId


class Problem(NamedTuple):
    """A violated invariant, with the inode or block that it concerns."""

    detail: str
    ino: InodeId | None = None
    block: BlockId | None = None
