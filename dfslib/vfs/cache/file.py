"""The state of an inode that is open on this mount, and of each of its handles."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.errors import DfsError, Stale
from dfslib.model import Attr, InodeId, is_in_snapshot
from dfslib.peer.blocks.layout import Layouts
from dfslib.wire.open_modes import OpenMode

SNAPSHOT_GONE: Final = "the snapshot was deleted, or the file was purged from it"
_RETRIED_S: Final = 10.0
"""Buffered writers, such as Python's and C's, retry a failed write on close. That happens well within this time."""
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
    """A loss of buffered writes up to the offset `end`, caused by `error` at the monotonic time `at_s`."""

    error: DfsError
    end: int
    at_s: float


class OpenFile:
    """One open file description.

    `mode` is the granted mode. `is_reported`: the namenode counts this open. `wrote`: it has buffered writes. `error`
    is a write error, which is reported once. `fenced` is an error that every later call reports.
    """

    def __init__(self, file: File, *, mode: OpenMode = OpenMode.READ, is_reported: bool = True) -> None:
        self.file = file
        self.mode = mode
        self.uid: int | None = None
        """The uid of the process that opened it, if known."""
        self.is_descriptor = True
        """False if the mount opened it for itself, to keep the file for a path lookup."""
        self.is_reported = is_reported
        self.error: DfsError | None = None
        self.fenced: DfsError | None = None
        self.loss: Loss | None = None
        """The last loss that happened while this handle was open."""
        self.wrote = False
        self.drops_before: int | None = None
        """The file's version, if this open makes the kernel drop the pages of earlier versions."""
        self.notes_access = True
        self.read_from = False
        self.next_offset = 0
        self.window = 0
        """Bytes to read ahead. It grows during sequential reads."""
        self.ahead = 0
        """The offset up to which read-ahead from this host's disk has been requested."""

    def check(self) -> None:
        """Raise the error if the handle is fenced."""
        if self.fenced is not None:
            self.raise_error()

    def check_write_after_loss(self, offset: int | None, size: int, now_s: float) -> None:
        """Raise the error of a loss again if this write would land after the lost bytes.

        That applies to a write past the end of a file that still lacks them and, for _RETRIED_S, to an append (`offset`
        None). `size` is the file's current size.
        """
        loss = self.loss
        if loss is None:
            return
        if now_s - loss.at_s < _RETRIED_S if offset is None else size < min(offset, loss.end):
            raise loss.error.again()

    def check_growth(self, wanted: int, size: int) -> None:
        """Raise the error of a loss again if growing the file would put zeros in place of the lost bytes.

        The kernel does that by itself after a direct write past the end fails: it sets the size that it expects.
        """
        if self.loss is not None and size < wanted <= self.loss.end:
            raise self.loss.error.again()

    def acknowledge_loss(self) -> None:
        """Allow appends again: the program has synced, so it has learned of the loss."""
        if self.loss is not None:
            self.loss = self.loss._replace(at_s=float("-inf"))

    def raise_error(self, waited_for: DfsError | None = None, *, consume: bool = True) -> None:
        """Raise the handle's pending error, and clear it if `consume`.

        Without one, raise `waited_for`: a loss that happened during the caller's wait, which another call on this
        handle may have consumed.
        """
        error = self.fenced or self.error or waited_for
        if consume:
            self.error = None
        if error is not None:
            raise error.again()


class File:
    """An open inode.

    `attr` holds the namenode's latest attributes; `fresh` is False if they may have changed since. `watched` is False
    after an invalidation or a disconnect: the namenode reports no further change, even of the content, until the next
    request. `opens` is the number of opens that the namenode counts, and `closing` the number of closes in flight.
    `receipt` is the latest reclaim token (see wire.Open), received at `receipt_s`. `next_epoch` is
    `LeaseTable.advance`.
    """

    def __init__(self, ino: InodeId, attr: Attr, next_epoch: Callable[[], int]) -> None:
        self.ino = ino
        self.receipt = ""
        self.receipt_s = 0.0
        self.attr = attr
        self._next_epoch = next_epoch
        self._version_epoch = next_epoch()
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
        """How many times buffered writes were lost."""
        self.last_loss: DfsError | None = None
        self.was_fenced = False
        self.has_closed_writer = False
        """A handle that could write was released. What it wrote may not be committed yet."""

    def is_overtaken(self, version: int, epoch: int) -> bool:
        """Return whether a later version was learned while a reply with this one, requested in `epoch`, was in flight.

        A later version that was known before the request no longer exists: the namenode was restored, or rejected this
        mount's write-back.
        """
        return self.attr.version > version and self._version_epoch > epoch

    def learn(self, attr: Attr, epoch: int, *, fresh: bool) -> None:
        """Store attributes that were requested in `epoch`. `fresh` is False if they may have changed since.

        In that case attributes that have overtaken them are kept, because a read that waited for those takes the end of
        the file from their size.
        """
        if fresh or not self.is_overtaken(attr.version, epoch):
            if attr.version != self.attr.version:
                self._version_epoch = self._next_epoch()
            self.attr = attr
        self.fresh = fresh
        self.watched = self.watched or fresh

    def require_version(self, version: int) -> None:
        """Raise Stale if a reply about a file of a snapshot has another version: a later snapshot has its number."""
        if version != self.attr.version and is_in_snapshot(self.ino):
            raise Stale(SNAPSHOT_GONE)

    def keep_receipt(self, text: str, now_s: float) -> None:
        """Store a new reclaim token. The previous one may expire, or the secret that signed it may be retired."""
        if text:
            self.receipt, self.receipt_s = text, now_s

    @property
    def unsynced(self) -> bool:
        """Whether some content may be only in the datanodes' memory, including unreported writes of other clients."""
        return self._synced < self._unsynced or not self.watched

    @property
    def may_be_mapped(self) -> bool:
        """Whether programs may write the file through a mapping. A mapping keeps its handle open."""
        return any(handle.mode is OpenMode.MAP for handle in self.handles)

    @property
    def mapping_uid(self) -> int | None:
        """The only uid that may have mapped the file for writing, or None. The kernel's write-back names no process."""
        uids = {handle.uid for handle in self.handles if handle.mode is OpenMode.MAP}
        return uids.pop() if len(uids) == 1 else None

    @property
    def modes(self) -> list[OpenMode]:
        """The modes of its usable handles, other than READ."""
        return sorted({handle.mode for handle in self.handles if handle.fenced is None} - {OpenMode.READ})

    def assign_open(self) -> bool:
        """Assign one of the namenode's opens to an unreported handle. Return False if there is no such handle."""
        unreported = next((one for one in self.handles if not one.is_reported), None)
        if unreported is not None:
            unreported.is_reported = True
        return unreported is not None

    def committed_unsynced(self) -> None:
        self._unsynced += 1

    def begin_sync(self) -> int:
        """Return the value to pass to `synced` once everything committed so far is durable."""
        return self._unsynced

    def synced(self, begun: int) -> None:
        self._synced = max(self._synced, begun)

    def lose(self, loss: Loss) -> None:
        """Record a loss of buffered writes on every handle."""
        self.fail(loss.error)
        for handle in self.handles:
            before = handle.loss.end if handle.loss is not None else 0
            handle.loss = loss._replace(end=max(before, loss.end))

    def fail(self, error: DfsError) -> None:
        """Set an error on every handle, and drop cached state: only what the namenode has is left."""
        self.losses += 1
        self.last_loss = error
        self.fresh = False
        self.layouts.forget()
        for handle in self.handles:
            handle.error = error

    def fence(self, error: DfsError) -> None:
        """Make every call on the current handles fail from now on."""
        self.fail(error)
        self.was_fenced = True
        for handle in self.handles:
            handle.fenced = error

    @property
    def unreported_error(self) -> DfsError | None:
        """A write error that has not yet been reported to a handle that wrote."""
        if not self.losses:
            return None
        return next((handle.error for handle in self.handles if handle.wrote and handle.error is not None), None)
