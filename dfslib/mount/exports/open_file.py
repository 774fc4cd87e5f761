"""Open exported files: which version each handle reads, and whether it may keep reading."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator
from typing import Final

from dfslib.errors import BadHandle, InputOutput, LockLost
from dfslib.model import FIRST_EXPORT_INODE
from dfslib.mount.exports.places import ExportedInode
from dfslib.mount.exports.reading import Reading
from dfslib.mount.exports.unsynced import UnsyncedWrites
from dfslib.runtime.clocks import Clock
from dfslib.vfs.filesystem import Handle
from dfslib.wire.exports import WATCHED_S

_SQLITE: Final = b"SQLite format 3\0"
"""The header of an SQLite database. SQLite reads it before taking a lock, and does not retry after an error."""


class OpenFile:
    def __init__(self, place: ExportedInode, reading: Reading, *, shares_pages: bool, syncs_writes: bool) -> None:
        """Create a handle's state.

        With `shares_pages`, the kernel may serve it from pages that other handles read. With `syncs_writes`, the mount
        must sync each write, because the kernel will not request that.
        """
        self.place = place
        self.version = place.version
        """The version of the content that this handle reads."""
        self._contents = self._opened_at = place.contents
        self.reading = reading
        self._shares_pages = shares_pages
        self.syncs_writes: Final = syncs_writes
        self._was_read = False
        self.has_lost = False
        """Whether a lock on the file was lost. Further writes could conflict with the next lock holder."""
        if not place.opened or place.unsynced is None:
            place.unsynced = UnsyncedWrites()
        self.unsynced: Final = place.unsynced
        self._losses_seen = self.unsynced.losses_reported

    def note_use(self) -> None:
        """Record that open(2) has returned and so has dropped older pages, which only the first I/O proves."""
        self.place.cached = max(self.place.cached, self._opened_at)

    def note_read(self, data: bytes) -> None:
        self.note_use()
        if data.startswith(_SQLITE):
            self.place.gets_locked = True
        self._was_read = self.place.is_read = True

    @property
    def would_mix(self) -> bool:
        """Return whether this handle may have read data that another client has changed since."""
        place = self.place
        if self._contents == place.contents:
            return False
        return self._was_read or (self._shares_pages and not place.gets_locked and self._contents <= place.last_read)

    def catch_up(self) -> None:
        """Switch to reading the current content."""
        place = self.place
        self._contents = place.contents
        if self.version != place.version:
            self.version = place.version
            self.reading.forget()

    def report_losses(self) -> None:
        """Raise InputOutput once for each time that unsynced writes may have been lost."""
        if self._losses_seen != self.unsynced.losses:
            self._losses_seen = self.unsynced.losses_reported = self.unsynced.losses
            raise InputOutput("the exporter may have lost unsynced writes to this file")

    def require_usable(self) -> None:
        if self.has_lost:
            raise LockLost("the exporter has released the lock on this file: open the file again")


class OpenFiles:
    """The open exported files, by handle."""

    def __init__(self, is_locked: Callable[[ExportedInode], bool], clock: Clock) -> None:
        """`is_locked` returns whether a program on this mount currently holds a lock on a file."""
        self._is_locked = is_locked
        self._monotonic_s = clock.monotonic_s
        self._numbers = itertools.count(FIRST_EXPORT_INODE)
        self._files: dict[Handle, OpenFile] = {}
        self._lockers: dict[OpenFile, ExportedInode] = {}
        """The handles that have ever held a lock, each with the file's directory at that time."""

    def __iter__(self) -> Iterator[OpenFile]:
        return iter(self._files.values())

    def add(self, file: OpenFile) -> Handle:
        handle = Handle(next(self._numbers))
        self._files[handle] = file
        file.place.opened += 1
        return handle

    def find(self, handle: Handle) -> OpenFile | None:
        return self._files.get(handle)

    def get(self, handle: Handle) -> OpenFile:
        """Return the open file. Raises BadHandle."""
        if (file := self._files.get(handle)) is None:
            raise BadHandle(f"no open file has the handle {handle}")
        return file

    def remove(self, handle: Handle) -> None:
        file = self._files.pop(handle)
        file.reading.forget()
        file.place.opened -= 1
        self._leave(self._lockers.pop(file, None))

    def locked(self, file: OpenFile, directory: ExportedInode) -> None:
        """Record that a lock was granted through this handle, and disable name caching in its directory."""
        before, self._lockers[file] = self._lockers.get(file), directory
        self._leave(before)
        file.place.gets_locked = True
        directory.locked_until_s = math.inf

    def _leave(self, directory: ExportedInode | None) -> None:
        """Re-enable name caching after the last locker closes, with a delay: some programs reopen for every query."""
        if directory is not None and directory not in self._lockers.values():
            directory.locked_until_s = self._monotonic_s() + WATCHED_S

    def is_behind(self, file: OpenFile) -> bool:
        """Return whether reading on would mix two versions. Programs that lock the file handle that themselves."""
        if not file.would_mix or file in self._lockers or self._is_locked(file.place):
            return False
        return not any(_is_journal(file.place, one.place) and self._is_locked(one.place) for one in self._lockers)

    def are_behind(self, place: ExportedInode) -> bool:
        """Return whether `is_behind` holds for any handle of the file."""
        return place.last_read >= 0 and any(file.place is place and self.is_behind(file) for file in self)


def _is_journal(place: ExportedInode, database: ExportedInode) -> bool:
    """Return whether `place` is the database's journal, which SQLite reads while another program writes it."""
    return place.parent is database.parent and place.name == database.name + b"-journal"
