"""An inode that this mount has open: what is known of it, and who has it open."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.errors import DfsError
from dfslib.model import Attr, InodeId
from dfslib.vfs.cache.layout import Layouts
from dfslib.wire.open_modes import OpenMode

_RETRIED_S: Final = 10.0
"""Buffered writers, as Python's and C's, write once more at their close what was refused: well within this."""
_FMODE_EXEC: Final = 0x20
"""Linux sets this among the open flags of execve(2) (`do_open_execat` in fs/exec.c), and FUSE passes it on."""


def open_mode(flags: int) -> OpenMode:
    """Return the mode that open(2) with these flags asks for."""
    access = flags & os.O_ACCMODE
    if access == os.O_RDWR:
        return OpenMode.MAP
    if access != os.O_RDONLY or flags & os.O_TRUNC:
        return OpenMode.WRITE
    return OpenMode.EXECUTE if flags & _FMODE_EXEC and sys.platform == "linux" else OpenMode.READ


class Loss(NamedTuple):
    """Bytes that had been taken, up to `end`, were lost by `error`, at this time of the monotonic clock."""

    error: DfsError
    end: int
    at_s: float


class OpenFile:
    """What one open(2) made. `mode`: as it was granted. `is_told`: it is one of those
    that the namenode counts. `error`: what became of writes
    that had been taken, told once. `wrote`: whether some of them came through this. `fenced`: why nothing goes through
    it any more, told each time."""

    def __init__(self, file: File, *, mode: OpenMode = OpenMode.READ, is_told: bool = True) -> None:
        self.file = file
        self.mode = mode
        self.is_descriptor = True
        """False if the mount opened it for itself, to keep the file for a path lookup."""
        self.is_told = is_told
        self.error: DfsError | None = None
        self.fenced: DfsError | None = None
        self.loss: Loss | None = None
        """The last one that it was open at."""
        self.wrote = False
        self.drops_before: int | None = None
        """The version of the file, where the kernel was told to drop the pages of those before as it opens this."""
        self.notes_access = True
        self.read_from = False
        self.next_offset = 0
        self.window = 0
        """Bytes to read ahead; grows while it is read in order."""
        self.ahead = 0
        """Up to where this host's disk was told to."""

    def check(self) -> None:
        """Raise why nothing goes through it any more, where that is so."""
        if self.fenced is not None:
            self.raise_error()

    def check_behind_loss(self, offset: int | None, size: int, now_s: float) -> None:
        """Raise once more what bytes were lost by, where those that are to be written now come behind them: past the
        end of a file that lacks them still, or, for a while, appended (`offset` None). `size`: of the file now."""
        loss = self.loss
        if loss is None:
            return
        if now_s - loss.at_s < _RETRIED_S if offset is None else size < min(offset, loss.end):
            raise loss.error.again()

    def check_growth(self, wanted: int, size: int) -> None:
        """Raise once more what bytes were lost by, where zeros are to take their place. The kernel asks for that by
        itself when a direct write past the end has failed: it sets the size that it believes the file to have."""
        if self.loss is not None and size < wanted <= self.loss.end:
            raise self.loss.error.again()

    def knows_loss(self) -> None:
        """The program has asked what became of its writes: what it appends from here on is meant to be there."""
        if self.loss is not None:
            self.loss = self.loss._replace(at_s=float("-inf"))

    def raise_error(self, waited_for: DfsError | None = None, *, is_heard: bool = True) -> None:
        """Raise what is to be told, and has been told then if it `is_heard`; else what was lost while the caller waited
        for it, which another call through this handle may have been told."""
        error = self.fenced or self.error or waited_for
        if is_heard:
            self.error = None
        if error is not None:
            raise error.again()


class File:
    """`attr`: as the namenode had it last; `fresh` False where it may have changed since then. `watched` False: the
    namenode has told of a change, or the connection was lost, and it tells of no change, not even of the content, until
    it is asked again. `opens`: how often the namenode counts it as open for us; `closing`: how many more it is just
    told to count no longer. `receipt`: the last one that it gave, see wire.Open, and when. `next_mark`: as
    `Invalidations.advance`."""

    def __init__(self, ino: InodeId, attr: Attr, next_mark: Callable[[], int]) -> None:
        self.ino = ino
        self.receipt = ""
        self.receipt_s = 0.0
        self.attr = attr
        self._next_mark = next_mark
        self._version_mark = next_mark()
        """When the version in `attr` was learned."""
        self.fresh = True
        self.watched = True
        self.layouts = Layouts()
        self.handles: set[OpenFile] = set()
        self.opens = 0
        self.closing = 0
        self._unsynced = 1
        self._synced = 0
        self.losses = 0
        """How often something that had been taken was lost."""
        self.last_loss: DfsError | None = None
        self.was_fenced = False
        self.has_closed_writer = False
        """A handle that could write was released. What it wrote may not be committed yet."""

    def is_overtaken(self, version: int, mark: int) -> bool:
        """Whether a later content was learned while an answer with this version, asked for at the mark, was on its way.

        One that was known before is gone: the namenode was restored, or has refused what this mount had completed.
        """
        return self.attr.version > version and self._version_mark > mark

    def learn(self, attr: Attr, mark: int, *, fresh: bool) -> None:
        """`fresh` False: it may have changed since the mark. Then attributes that have overtaken these stay, since a
        read that has waited for them finds the end of the file by their size."""
        if fresh or not self.is_overtaken(attr.version, mark):
            if attr.version != self.attr.version:
                self._version_mark = self._next_mark()
            self.attr = attr
        self.fresh = fresh
        self.watched = self.watched or fresh

    def keep_receipt(self, text: str, now_s: float) -> None:
        """The one before may expire, or the secret from which it comes be taken away next."""
        if text:
            self.receipt, self.receipt_s = text, now_s

    @property
    def unsynced(self) -> bool:
        """Whether something of it may be in the datanodes' memory only, also of what others have written untold."""
        return self._synced < self._unsynced or not self.watched

    @property
    def may_be_mapped(self) -> bool:
        """Whether programs may write it in memory; a mapping keeps its open file open."""
        return any(handle.mode is OpenMode.MAP for handle in self.handles)

    @property
    def modes(self) -> list[OpenMode]:
        """The modes of its usable handles, other than READ."""
        return sorted({handle.mode for handle in self.handles if handle.fenced is None} - {OpenMode.READ})

    def pass_on(self) -> bool:
        """Have one of the namenode's opens stand for a handle of which it has not been told; False without one."""
        untold = next((one for one in self.handles if not one.is_told), None)
        if untold is not None:
            untold.is_told = True
        return untold is not None

    def committed_unsynced(self) -> None:
        self._unsynced += 1

    def begin_sync(self) -> int:
        """What `synced` is to be told when all that is committed now is on disks."""
        return self._unsynced

    def synced(self, begun: int) -> None:
        self._synced = max(self._synced, begun)

    def lose(self, loss: Loss) -> None:
        """Something that had been taken is lost."""
        self.fail(loss.error)
        for handle in self.handles:
            before = handle.loss.end if handle.loss is not None else 0
            handle.loss = loss._replace(end=max(before, loss.end))

    def fail(self, error: DfsError) -> None:
        """Everybody who has the file open is to hear of it. What the namenode has is all there is."""
        self.losses += 1
        self.last_loss = error
        self.fresh = False
        self.layouts.forget()
        for handle in self.handles:
            handle.error = error

    def fence(self, error: DfsError) -> None:
        """Nothing goes through those who have it open now any more."""
        self.fail(error)
        self.was_fenced = True
        for handle in self.handles:
            handle.fenced = error

    @property
    def untold(self) -> DfsError | None:
        """What was lost, as long as somebody who wrote has not heard of it."""
        return next((handle.error for handle in self.handles if handle.wrote and handle.error is not None), None)
