"""A mount's lease table: decides which replies enter the inode cache, and removes what the namenode recalls.

What the cache holds is leased (wire/leases.py): attributes at NOTIFY, and names, listings and layouts at READ. A reply
grants those leases, but a recall may overtake it. So every event that ends a lease begins a new epoch. A caller notes
the `epoch` before its request and passes it with the reply, which is cached only if its lease has not ended since.

The table does no I/O and reads no clock. Read leases expire all together, by `SessionClient.has_lease`. Exclusive
leases come with their own state and operation queue (writeback/), and snapshots have their own cache (snapshots.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from dfslib.model import Attr, Entry, InodeId, is_in_snapshot
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.wire.session import ALL_OF_THEM, Content, Level, Recall

_KEPT: Final = 1 << 13
"""At least this many ends of leases of each kind are remembered. An older reply is not cached."""


class _Log:
    """The epochs in which this mount last changed each item, lost its lease on it, and released that lease by itself.

    Those up to the epoch `floor` may no longer be recorded.
    """

    def __init__(self, floor: int = 0) -> None:
        self.floor = floor
        self.changed_here: dict[InodeId | Name, int] = {}
        self.lost: dict[InodeId | Name, int] = {}
        self.released: dict[InodeId | Name, int] = {}

    def note(self, epochs: dict[InodeId | Name, int], item: InodeId | Name, epoch: int) -> None:
        """Enter the current epoch in one of the three tables."""
        epochs[item] = epoch
        if len(epochs) > 2 * _KEPT:
            self.floor = max(self.floor, sorted(epochs.values())[-_KEPT - 1])
            for old in [one for one, noted in epochs.items() if noted <= self.floor]:
                del epochs[old]


class _NameChanges:
    """A context for this mount's name changes. A reply that overlaps one may predate it."""

    def __init__(self, leases: LeaseTable) -> None:
        self._leases = leases
        self._in_progress = 0
        self.ended = 0

    def __enter__(self) -> None:
        self._in_progress += 1

    def __exit__(self, *_: object) -> None:
        self._in_progress -= 1
        self.ended = self._leases.advance()

    def since(self, epoch: int) -> bool:
        return self._in_progress > 0 or self.ended > epoch


class LeaseTable:
    def __init__(self, cache: InodeCache) -> None:
        self.cache: Final = cache
        self.epoch = 0
        self.changes = 0
        """Counts all known changes by any client. Open directories refetch their entries when it grows."""
        self.changing_names: Final = _NameChanges(self)
        self._inodes, self._names = _Log(), _Log()
        """Separate, so that releasing many inodes at once does not make the names in flight look changed."""
        self._disconnected = 0
        self._read_recalled = 0
        """The last epoch in which read leases were recalled. Such a recall ends those of all replies in flight."""
        self._name_lost = 0
        self._released = 0

    def advance(self) -> int:
        """Begin a new epoch and return it."""
        self.epoch += 1
        return self.epoch

    # Events that end leases.

    def recall(self, recall: Recall) -> Collection[InodeId | None]:
        """Lower leases to NOTIFY or NONE, and drop what they covered.

        Return the files whose opens must be reported before the recall is confirmed. A None stands for all files.
        """
        if recall.to is Level.NOTIFY:
            return self._recall_read(recall)
        for ino in (*recall.inodes, *recall.contents, *recall.directories):
            self._lose(ino)
        for name in recall.names:
            self._name_lost = self.advance()
            self._names.note(self._names.lost, name, self.epoch)
            self.cache.name_changed(*name)
        for directory in recall.directories:
            self._read_recalled = self.epoch
            self.cache.forget_names(directory)
        return ()

    def _recall_read(self, recall: Recall) -> Collection[InodeId | None]:
        self._read_recalled = self.advance()
        moves_directory = ALL_OF_THEM in recall.inodes
        for ino in recall.inodes:
            self.cache.forget_layout(ino)
        for parent, name in recall.names:
            led_to = self.cache.find(parent, name)
            if led_to not in recall.inodes:  # a name that is no longer cached may have been a directory's
                attr = None if led_to is None else self.cache.attr(led_to)
                moves_directory |= attr is None or attr.is_dir
            self.cache.name_changed(parent, name)
            self.cache.forget_listing(parent)
        return [None] if moves_directory else recall.inodes

    def _lose(self, ino: InodeId) -> None:
        self.cache.changed(ino)
        self._inodes.note(self._inodes.lost, ino, self.advance())

    def release(self, ino: InodeId) -> None:
        """Record that this mount is releasing its leases on an inode and its entries, which are no longer cached."""
        self._lose(ino)
        self._released = self.epoch
        self._inodes.note(self._inodes.released, ino, self.epoch)

    def changed_here(self, ino: InodeId) -> None:
        """Record a change of the inode by this mount."""
        self.cache.changed(ino)
        self.outdate_answers(ino)

    def outdate_answers(self, ino: InodeId) -> None:
        """Treat replies in flight about the inode as outdated, but keep what is cached."""
        self._inodes.note(self._inodes.changed_here, ino, self.advance())

    def renamed(self, name: Name) -> None:
        """Record that this mount has renamed something from or to the name."""
        self._names.note(self._names.changed_here, name, self.advance())

    def applied_here(self, directories: Iterable[Attr], names: Mapping[Name, InodeId | None]) -> None:
        """Cache the result of a name change under an exclusive lease. It sent no request, so nothing overtook it."""
        self.changes += 1
        self.changing_names.ended = self.advance()
        for attr in directories:
            self._inodes.note(self._inodes.changed_here, attr.ino, self.epoch)
            self.cache.learn(attr)
        for (parent, name), ino in names.items():
            if ino is None:
                self.cache.name_changed(parent, name)
            self.cache.enter(parent, name, ino)

    def disconnected(self) -> None:
        """End all leases, including those of replies in flight."""
        self._disconnected = self.advance()
        self._inodes, self._names = _Log(self.epoch), _Log(self.epoch)
        self.cache.clear()

    # Replies. `epoch` is the one in which the request was made.

    def learn(self, attr: Attr, epoch: int, content: Content | None = None) -> None:
        """Cache attributes, and the file's layout if given."""
        if self.has_changed(attr.ino, epoch):
            self.cache.changed(attr.ino)  # the order of the reply and the change is unknown
        elif not is_in_snapshot(attr.ino):
            self.cache.learn(attr, content if self._read_recalled <= epoch else None)

    def learn_name(self, name: Name, ino: InodeId | None, epoch: int) -> None:
        """Cache the result of a lookup. `ino` is None if the name does not exist."""
        if not self.changing_names.since(epoch):
            self.learn_own_name(name, ino, epoch)

    def learn_entries(self, directory: InodeId, entries: Iterable[Entry], epoch: int) -> None:
        """Like `learn_name`, for a page of a listing."""
        if not self.changing_names.since(epoch) and self._covers_entries(directory, epoch):
            for entry in entries:
                if self._name_lost <= epoch or not self.name_has_changed((directory, entry.name), epoch):
                    self.cache.enter(directory, entry.name, None if is_in_snapshot(entry.attr.ino) else entry.attr.ino)

    def learn_own_name(self, name: Name, ino: InodeId | None, epoch: int) -> None:
        """Like `learn_name`, for a name that this mount has created or removed."""
        if self._covers_entries(name[0], epoch) and not self.name_has_changed(name, epoch):
            self.cache.enter(*name, None if ino is None or is_in_snapshot(ino) else ino)

    def learn_listing(self, directory: InodeId, names: Collection[bytes], epoch: int) -> None:
        """Record that these are all names of the directory. Each must have been learned before."""
        if self._covers_entries(directory, epoch) and self._name_lost <= epoch and not self.changing_names.since(epoch):
            self.cache.listed(directory, names)

    def _covers_entries(self, directory: InodeId, epoch: int) -> bool:
        if is_in_snapshot(directory):
            return False
        return max(self._names.floor, self._read_recalled) <= epoch and not self.was_any_released([directory], epoch)

    # What has happened since an epoch.

    def is_too_old(self, epoch: int) -> bool:
        """Return whether any name may have changed unnoticed, for example because the connection was lost."""
        return self._names.floor > epoch

    def has_changed(self, ino: InodeId, epoch: int) -> bool:
        """Return whether any client, including this mount, may have changed the inode."""
        log = self._inodes
        return log.floor > epoch or log.changed_here.get(ino, 0) > epoch or log.lost.get(ino, 0) > epoch

    def others_have_changed(self, ino: InodeId, epoch: int) -> bool:
        """Return whether another client is known to have changed the inode, or could do so unnoticed."""
        return self._disconnected > epoch or self._inodes.lost.get(ino, 0) > epoch

    def may_have_changed_elsewhere(self, ino: InodeId, epoch: int) -> bool:
        """Like `has_changed`, without this mount's own changes."""
        return self._inodes.floor > epoch or self.others_have_changed(ino, epoch)

    def name_has_changed(self, name: Name, epoch: int) -> bool:
        """Return whether another client may have changed the name."""
        return self._names.floor > epoch or self._names.lost.get(name, 0) > epoch

    def was_renamed(self, name: Name, epoch: int) -> bool:
        """Return whether this mount has renamed from or to it. If that is unknown, `name_has_changed` is true."""
        return self._names.changed_here.get(name, 0) > epoch

    def was_any_released(self, inodes: Iterable[InodeId], epoch: int) -> bool:
        """Return whether any of the inodes may have been passed to `release`."""
        if self._released <= epoch:
            return False
        return self._inodes.floor > epoch or any(self._inodes.released.get(ino, 0) > epoch for ino in inodes)
