"""Writes to one file that go to the namenode in one commit."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from dfslib.errors import DfsError
from dfslib.model import BlockId, Buffer, Extent
from dfslib.vfs.data.overlay import Overlay
from dfslib.wire.session import INLINE_MAX, STEP_BYTES_MAX, Piece


class Attempts:
    """The attempts to commit an append whose outcome is unknown.

    `lost` holds the request ids of attempts in lost sessions. `since_s` and `since_ns` are the monotonic and wall times
    of the first attempt, or 0, and `version` is the file's version at that time.
    """

    def __init__(self) -> None:
        self.lost: list[str] = []
        self.since_s = 0.0
        self.since_ns = 0
        self.version = 0
        self.refused: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes when it is known that no attempt was applied."""

    def begin(self, now_s: float, now_ns: int, version: int) -> None:
        if not self.since_ns:
            self.since_s, self.since_ns, self.version = now_s, now_ns, version

    def age_s(self, now_s: float, now_ns: int) -> float:
        """Return the age by whichever clock has advanced more: one may have been suspended or set back."""
        return max(now_s - self.since_s, (now_ns - self.since_ns) / 1e9)


class Batch:
    """The buffered writes of one commit.

    For an append, `base` is the expected offset of the first byte; the namenode decides the real one. `born_s` is the
    monotonic time of the first write.
    """

    def __init__(self, *, append: bool, base: int, born_s: float) -> None:
        self.overlay = Overlay()
        self.append = append
        self.base = base if append else 0
        self.born_s = born_s
        self.mtime_ns = 0
        self.kill_privileges = False
        self.caller_uid: int | None = None
        """The uid of the last process that wrote, for the audit log."""
        self.sync = False
        """A caller waits for the batch to be durable."""
        self.first_part_s: float | None = None
        """The time of the last write, if it may be the first half of a split append."""
        self.attempts = Attempts()
        self.epoch: int | None = None
        """The epoch from before the first commit attempt: a retry may get that attempt's reply.
        """
        self.outcome: asyncio.Future[DfsError | None] = asyncio.get_running_loop().create_future()
        """None once committed, or the error by which the batch was lost."""

    @property
    def size_bytes(self) -> int:
        return self.overlay.size_bytes

    @property
    def fits_inline(self) -> bool:
        return self.size_bytes <= INLINE_MAX

    @property
    def fits_step(self) -> bool:
        return self.size_bytes <= STEP_BYTES_MAX

    def move_to(self, base: int) -> None:
        """Move an append to a new expected offset."""
        self.overlay.shift(base - self.base)
        self.base = base

    def inline_pieces(self) -> list[Piece]:
        return [Piece(offset - self.base, b"".join(pieces)) for offset, _, pieces in self.overlay.runs()]

    def buffers(self) -> list[Buffer]:
        """Return all bytes in the order in which they are stored in one block."""
        return [piece for _, _, pieces in self.overlay.runs() for piece in pieces]

    def extents(self, block: BlockId) -> Iterator[Extent]:
        """Yield the extents that map that block into the file."""
        position = 0
        for offset, length, _ in self.overlay.runs():
            yield Extent(offset - self.base, length, block, position)
            position += length
