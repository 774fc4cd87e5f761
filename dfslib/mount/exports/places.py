"""Maps the kernel's inode numbers of exported files to the paths that an exporter needs.

The mount assigns its own numbers. An exporter is not trusted: with numbers of its choice, it could make the kernel
confuse its files with other files.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from hashlib import blake2b
from random import Random
from typing import Final

from msgspec.structs import replace

from dfslib.errors import Stale
from dfslib.model import FIRST_EXPORT_INODE, Attr, InodeId
from dfslib.mount.exports.unsynced import UnsyncedWrites

_KNOWN_MIN: Final = 1 << 14
_LATEST: Final = 1 << 12


def is_exported(number: int) -> bool:
    """Return whether an inode or handle number belongs to an export. False for the export's own directory."""
    return number >= FIRST_EXPORT_INODE


class ExportedInode:
    """An exported file or directory, identified by the name under which it was last seen.

    `remote_ino` is the exporter's inode number, and `version` is the latest content version known to this mount.
    """

    __slots__ = (
        "_change_lock",
        "ahead",
        "asked",
        "cached",
        "contents",
        "gets_locked",
        "hidden",
        "ino",
        "is_read",
        "is_written",
        "last_read",
        "locked_until_s",
        "name",
        "opened",
        "parent",
        "remote_ino",
        "root",
        "shown",
        "truncations",
        "unsynced",
        "until_s",
        "version",
    )

    def __init__(self, root: InodeId, parent: ExportedInode | None, name: bytes, remote_ino: InodeId) -> None:
        """`root` is the DFS inode of the export's directory. The record of that directory has no `parent`."""
        self.root = root
        self.ino = root
        """The kernel's inode number. The inode table sets it for files inside the export."""
        self.parent = parent
        self.name = name
        self.remote_ino = remote_ino
        self.version = 0
        self.until_s = 0.0
        """The time at which the cached attributes expire."""
        self.shown = 0
        """The oldest version whose attributes the kernel may have. It does not receive every update."""
        self.asked = b""
        """The name last looked up in this directory."""
        self.ahead = 0
        """The number of entries last prefetched in this directory."""
        self.locked_until_s = 0.0
        """The time until which names in this directory are not cached, because local programs lock files in it."""
        self.opened = 0
        """The number of open handles."""
        self.unsynced: UnsyncedWrites | None = None
        """Shared by all open handles."""
        self.gets_locked = False
        """Whether a local program has ever locked the file, or it is an SQLite database."""
        self.contents = 0
        """The content generation. It increases whenever a change by another client is detected."""
        self.cached = 0
        """The content generation of the kernel's cached pages."""
        self.truncations = 0
        """How often this mount has set the file's size."""
        self.hidden: list[tuple[ExportedInode, bytes]] = []
        """The temporary names that replace removed names until the file is closed."""
        self.is_read = False
        """Whether the kernel has received any of the current content."""
        self.is_written = False
        """Whether this mount wrote last. The kernel may then have pages that were never read."""
        self.last_read = -1
        """The latest earlier content generation that the kernel read from, or -1."""
        self._change_lock: asyncio.Lock | None = None

    @property
    def change_lock(self) -> asyncio.Lock:
        """The lock that serializes changes of the content, so that the last reply has the current version."""
        if self._change_lock is None:
            self._change_lock = asyncio.Lock()
        return self._change_lock

    @property
    def has_pages(self) -> bool:
        """Whether an open may keep the kernel's cached pages.

        Never for a database: SQLite reads the header before it locks, and that must count as a first read.
        """
        return 0 < self.cached == self.contents and not self.gets_locked

    def found(self, version: int) -> None:
        """Record the version that the exporter reports. A different one starts a new content generation."""
        if version != self.version:
            self.version = version
            if self.is_read:
                self.last_read, self.is_read = self.contents, False
            self.is_written = False
            self.contents += 1

    def changed(self, before: int, after: int) -> None:
        """Record a change by this mount, from version `before` (see `wire.Found`) to `after`."""
        if before and self.version != after:
            self.found(before)
        self.version = after

    @property
    def expected_ino(self) -> int:
        """The inode number that a change expects at this path (wire/exports.py). 0, meaning any, for the root."""
        return 0 if self.parent is None else self.remote_ino

    @property
    def path(self) -> bytes:
        """The path relative to the exported directory."""
        names: list[bytes] = []
        place = self
        while place.parent is not None:
            names.append(place.name)
            place = place.parent
        return b"/".join(reversed(names))

    def is_within(self, other: ExportedInode) -> bool:
        """Return whether this is `other` or one of its descendants."""
        place: ExportedInode | None = self
        while place is not None and place is not other:
            place = place.parent
        return place is not None

    def beneath(self, name: bytes) -> bytes:
        path = self.path
        return path + b"/" + name if path else name


class InodeTable:
    def __init__(self, chance: Random, is_known: Callable[[InodeId], bool]) -> None:
        """`is_known` returns whether the kernel references an inode."""
        self._key = chance.randbytes(16)
        self._is_known = is_known
        self._inodes: dict[InodeId, ExportedInode] = {}
        self._limit = _KNOWN_MIN

    def get(self, ino: InodeId) -> ExportedInode:
        """Return the record of an inode. Raises Stale if it is unknown."""
        if (place := self._inodes.get(ino)) is None:
            raise Stale
        return place

    def find(self, ino: InodeId) -> ExportedInode | None:
        return self._inodes.get(ino)

    def is_same(self, place: ExportedInode, attr: Attr) -> bool:
        """Return whether the exporter's attributes `attr` describe the file `place`."""
        return self._number(place.root, attr) == place.ino

    def forget(self, ino: InodeId) -> None:
        """Record that the kernel has dropped its cache of an inode. The record stays, for a later lookup."""
        if (place := self._inodes.get(ino)) is not None:
            place.cached = place.shown = 0

    def enter(self, parent: ExportedInode, name: bytes, attr: Attr, until_s: float) -> Attr:
        """Record a name's attributes, valid until `until_s`, and return them with this mount's inode number."""
        ino = self._number(parent.root, attr)
        place = self._inodes.get(ino)
        if place is None:
            place = self._inodes[ino] = ExportedInode(parent.root, parent, name, attr.ino)
            place.ino = ino
            if len(self._inodes) > self._limit:
                self._drop_unknown()
        elif place.parent is parent or not parent.is_within(place):  # never move a directory into itself
            place.parent, place.name = parent, name
        place.until_s = until_s
        place.shown = place.shown or attr.version
        return replace(attr, ino=ino, parent=parent.ino if attr.is_dir else InodeId(0))

    def _number(self, root: InodeId, attr: Attr) -> InodeId:
        """Derive the local inode number.

        It includes the type and link target, because the exporter's disk reuses numbers and the kernel caches both.
        """
        digest = blake2b(
            b"%d %d %d %b" % (root, attr.ino, attr.type, attr.target), digest_size=8, key=self._key
        ).digest()
        return InodeId(FIRST_EXPORT_INODE | int.from_bytes(digest, "big") >> 2)

    def _drop_unknown(self) -> None:
        """Drop the records that the kernel does not reference, except the newest, which it may be about to receive."""
        late = len(self._inodes) - _LATEST
        items = enumerate(self._inodes.items())
        self._inodes = {
            ino: place for count, (ino, place) in items if count >= late or place.opened or self._is_known(ino)
        }
        self._limit = max(_KNOWN_MIN, 2 * len(self._inodes))
