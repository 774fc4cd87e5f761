"""Files of exports that programs have open: which content each reads, and whether it may go on."""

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
from dfslib.vfs.filesystem import Handle
from dfslib.wire.exports import WATCHED_S

_SQLITE: Final = b"SQLite format 3\0"
"""How a database begins. Each program reads that before its first lock, and gives up at an error."""


class OpenFile:
    def __init__(self, place: ExportedInode, reading: Reading, *, shares_pages: bool, syncs_writes: bool) -> None:
        """`shares_pages`: the kernel may give it what others have read, without asking. `syncs_writes`: each one is to
        be synced, and the kernel does not ask for that."""
        self.place = place
        self.version = place.version
        """Of the content that is read through it."""
        self._contents = self._opened_at = place.contents
        self.reading = reading
        self._shares_pages = shares_pages
        self.syncs_writes: Final = syncs_writes
        self._was_read = False
        self.has_lost = False
        """A lock on it: what it would write may be somebody else's turn."""
        if not place.opened or place.unsynced is None:
            place.unsynced = UnsyncedWrites()
        self.unsynced: Final = place.unsynced
        self._losses_heard = self.unsynced.losses_told

    def note_use(self) -> None:
        """Only now is it known that open(2) has returned, and so has dropped older pages (see KernelCache.opened)."""
        self.place.cached = max(self.place.cached, self._opened_at)

    def note_read(self, data: bytes) -> None:
        self.note_use()
        if data.startswith(_SQLITE):
            self.place.gets_locked = True
        self._was_read = self.place.is_read = True

    @property
    def would_mix(self) -> bool:
        """Whether something may have been read through it that others have changed since."""
        place = self.place
        if self._contents == place.contents:
            return False
        return self._was_read or (self._shares_pages and not place.gets_locked and self._contents <= place.last_read)

    def catch_up(self) -> None:
        """The present content is read from now on."""
        place = self.place
        self._contents = place.contents
        if self.version != place.version:
            self.version = place.version
            self.reading.forget()

    def tell_losses(self) -> None:
        """Raises InputOutput, once for each time that writes to the file may have been lost."""
        if self._losses_heard != self.unsynced.losses:
            self._losses_heard = self.unsynced.losses_told = self.unsynced.losses
            raise InputOutput("the machine that has this file may have lost what was written to it, and not synced")

    def require_usable(self) -> None:
        if self.has_lost:
            raise LockLost("the machine that has this file has given up the lock on it: it is to be opened again")


class OpenFiles:
    """By their handles."""

    def __init__(self, is_locked: Callable[[ExportedInode], bool], monotonic_s: Callable[[], float]) -> None:
        """`is_locked`: now, by a program of this mount."""
        self._is_locked = is_locked
        self._monotonic_s = monotonic_s
        self._numbers = itertools.count(FIRST_EXPORT_INODE)
        self._files: dict[Handle, OpenFile] = {}
        self._lockers: dict[OpenFile, ExportedInode] = {}
        """Those through which a lock was had, each with its directory of then."""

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
        """Raises BadHandle."""
        if (file := self._files.get(handle)) is None:
            raise BadHandle(f"no open file has the handle {handle}")
        return file

    def remove(self, handle: Handle) -> None:
        file = self._files.pop(handle)
        file.reading.forget()
        file.place.opened -= 1
        self._leave(self._lockers.pop(file, None))

    def locked(self, file: OpenFile, directory: ExportedInode) -> None:
        """A program has got a lock through it."""
        before, self._lockers[file] = self._lockers.get(file), directory
        self._leave(before)
        file.place.gets_locked = True
        directory.locked_until_s = math.inf

    def _leave(self, directory: ExportedInode | None) -> None:
        """Not at once: programs that open a database for each query come again."""
        if directory is not None and directory not in self._lockers.values():
            directory.locked_until_s = self._monotonic_s() + WATCHED_S

    def is_behind(self, file: OpenFile) -> bool:
        """Whether it must not read on. Programs that lock a file see to that themselves."""
        if not file.would_mix or file in self._lockers or self._is_locked(file.place):
            return False
        return not any(_is_journal(file.place, one.place) and self._is_locked(one.place) for one in self._lockers)

    def are_behind(self, place: ExportedInode) -> bool:
        """Whether any that has it open is."""
        return place.last_read >= 0 and any(file.place is place and self.is_behind(file) for file in self)


def _is_journal(place: ExportedInode, database: ExportedInode) -> bool:
    """Under a shared lock on a database, SQLite looks into the journal that another program is writing."""
    return place.parent is database.parent and place.name == database.name + b"-journal"
