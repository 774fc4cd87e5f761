"""Where the files of exports are: the kernel names them by numbers, and an exporter is asked by paths.

The numbers are this mount's own. An exporter may be anybody's machine: by those that it says it could have the kernel
take its files for others' ones.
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
    """Whether it is an inode, or a handle, of an export; but for the directory that the tree has for it."""
    return number >= FIRST_EXPORT_INODE


class ExportedInode:
    """A file or a directory, by the name that led to it last. `theirs`: the inode that the exporter says. `version`: of
    the content that this mount knows of."""

    __slots__ = (
        "_turn",
        "ahead",
        "asked",
        "cached",
        "contents",
        "cuts",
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
        "root",
        "shown",
        "theirs",
        "unsynced",
        "until_s",
        "version",
    )

    def __init__(self, root: InodeId, parent: ExportedInode | None, name: bytes, theirs: InodeId) -> None:
        """`root`: the directory that the tree has for the export; its own place has no `parent`."""
        self.root = root
        self.ino = root
        """By which the kernel knows it. `Places` sets it for what lies in the export."""
        self.parent = parent
        self.name = name
        self.theirs = theirs
        self.version = 0
        self.until_s = 0.0
        """What was last said of it may be believed for so long."""
        self.shown = 0
        """The oldest version of which the kernel may have the attributes: it is not given all that this mount hears."""
        self.asked = b""
        """The last name in it that was looked up."""
        self.ahead = 0
        """As many behind it were asked for together."""
        self.locked_until_s = 0.0
        """Programs here lock files that are in it: until then none of its names is remembered."""
        self.opened = 0
        """As many handles of it are there."""
        self.unsynced: UnsyncedWrites | None = None
        """Which they share."""
        self.gets_locked = False
        """A program here has had a lock on it, or it is a database of SQLite."""
        self.contents = 0
        """How often others have been found to have changed it."""
        self.cached = 0
        """`contents` when the kernel's pages were right."""
        self.cuts = 0
        """How often this mount has set its size."""
        self.hidden: list[tuple[ExportedInode, bytes]] = []
        """Names that it has until it is closed, in place of those that were removed."""
        self.is_read = False
        """Some of the present content has been given to the kernel."""
        self.is_written = False
        """By this mount, since others last did: the kernel may have pages that nobody has read."""
        self.last_read = -1
        """`contents` of the last one before that of which some was."""
        self._turn: asyncio.Lock | None = None

    @property
    def turn(self) -> asyncio.Lock:
        """Changes of a content come one after the other, so that the last answer tells its version."""
        if self._turn is None:
            self._turn = asyncio.Lock()
        return self._turn

    @property
    def has_pages(self) -> bool:
        """Whether what the kernel has of it may stay when it is opened. Not of a database: SQLite reads its beginning
        before it locks, which has to count as a first read."""
        return 0 < self.cached == self.contents and not self.gets_locked

    def found(self, version: int) -> None:
        """It has this version, whoever has written that."""
        if version != self.version:
            self.version = version
            if self.is_read:
                self.last_read, self.is_read = self.contents, False
            self.is_written = False
            self.contents += 1

    def changed(self, before: int, after: int) -> None:
        """This mount has changed it. `before`: see wire.Found."""
        if before and self.version != after:
            self.found(before)
        self.version = after

    @property
    def meant(self) -> int:
        """For a change, as wire/exports.py has it. The folder itself is whichever the exporter has."""
        return 0 if self.parent is None else self.theirs

    @property
    def path(self) -> bytes:
        """Below the folder."""
        names: list[bytes] = []
        place = self
        while place.parent is not None:
            names.append(place.name)
            place = place.parent
        return b"/".join(reversed(names))

    def is_within(self, other: ExportedInode) -> bool:
        """Whether it is the other one, or lies somewhere below it."""
        place: ExportedInode | None = self
        while place is not None and place is not other:
            place = place.parent
        return place is not None

    def beneath(self, name: bytes) -> bytes:
        path = self.path
        return path + b"/" + name if path else name


class Places:
    def __init__(self, chance: Random, is_known: Callable[[InodeId], bool]) -> None:
        """`is_known`: to the kernel."""
        self._key = chance.randbytes(16)
        self._is_known = is_known
        self._places: dict[InodeId, ExportedInode] = {}
        self._most = _KNOWN_MIN

    def get(self, ino: InodeId) -> ExportedInode:
        """Raises Stale."""
        if (place := self._places.get(ino)) is None:
            raise Stale
        return place

    def find(self, ino: InodeId) -> ExportedInode | None:
        return self._places.get(ino)

    def is_same(self, place: ExportedInode, attr: Attr) -> bool:
        """Whether the exporter says this of that very file."""
        return self._number(place.root, attr) == place.ino

    def forget(self, ino: InodeId) -> None:
        """The kernel has nothing of it any more. It may soon ask again."""
        if (place := self._places.get(ino)) is not None:
            place.cached = place.shown = 0

    def enter(self, parent: ExportedInode, name: bytes, attr: Attr, until_s: float) -> Attr:
        """What an exporter says of a name, with the number that it has here. `until_s`: see ExportedInode."""
        ino = self._number(parent.root, attr)
        place = self._places.get(ino)
        if place is None:
            place = self._places[ino] = ExportedInode(parent.root, parent, name, attr.ino)
            place.ino = ino
            if len(self._places) > self._most:
                self._drop_unknown()
        elif place.parent is parent or not parent.is_within(place):  # what is said to lie in itself stays where it is
            place.parent, place.name = parent, name
        place.until_s = until_s
        place.shown = place.shown or attr.version
        return replace(attr, ino=ino, parent=parent.ino if attr.is_dir else InodeId(0))

    def _number(self, root: InodeId, attr: Attr) -> InodeId:
        """The exporter's disk uses a number again, and the kernel keeps the type and the target of each of ours."""
        digest = blake2b(
            b"%d %d %d %b" % (root, attr.ino, attr.type, attr.target), digest_size=8, key=self._key
        ).digest()
        return InodeId(FIRST_EXPORT_INODE | int.from_bytes(digest, "big") >> 2)

    def _drop_unknown(self) -> None:
        """Of a directory that is listed the kernel takes only some into its memory; the last ones it may be given in a
        moment."""
        late = len(self._places) - _LATEST
        items = enumerate(self._places.items())
        self._places = {
            ino: place for count, (ino, place) in items if count >= late or place.opened or self._is_known(ino)
        }
        self._most = max(_KNOWN_MIN, 2 * len(self._places))
