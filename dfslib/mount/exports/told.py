"""What exporters have said of names, for as long as it may be believed: a second, and longer where they tell of changes
(wire/exports.py).

Programs ask for the names of a directory one after the other: so the next ones are asked for together. Whatever the
kernel may go by for longer than a second is here: what is dropped here it is told of.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from dfslib.model import Attr, Entry, InodeId
from dfslib.mount.exports.places import ExportedInode
from dfslib.wire.exports import CACHED_S, ENTRIES_MAX, WATCHED_S, Entries

_MOST: Final = 50_000
"""Names; some half a kilobyte each."""
_WATCHED_MOST: Final = 10_000
"""Of one directory are believed for longer than a second: the kernel has to be told of each when it is dropped."""
_FIRST: Final = 32
_GROWTH: Final = 8


class Told(NamedTuple):
    """`theirs`: the exporter's number. `until_s`: it may be believed for so long. `turn`: and while this mount changes
    nothing; 0 where the exporter tells of changes."""

    attr: Attr
    theirs: InodeId
    until_s: float
    turn: int


class Dropped(NamedTuple):
    """What the kernel may go by still. `directory`: as it knows it."""

    directory: InodeId
    name: bytes
    ino: InodeId


class Listing:
    """One that is on its way: `changed` is what the exporter has told meanwhile, None where that is all."""

    def __init__(self, began_s: float, turn: int, *, may_last: bool) -> None:
        self.began_s = began_s
        self.turn = turn
        self.may_last = may_last
        """What it has may be believed for longer than a second."""
        self.changed: set[bytes] | None = set()

    def told(self, entry: Entry, *, is_watched: bool) -> tuple[float, int]:
        """How long an entry may be believed, and the turn: as in Told."""
        attr = entry.attr
        is_told_of = is_watched and not attr.is_dir and attr.nlink == 1
        if is_told_of and self.may_last and self.changed is not None and entry.name not in self.changed:
            return self.began_s + WATCHED_S, 0
        return self.began_s + CACHED_S, self.turn


class _Directory:
    def __init__(self, ino: InodeId) -> None:
        self.ino = ino
        self.names: dict[bytes, Told] = {}
        self.order: list[bytes] = []
        """Its first names, none left out."""
        self.is_whole = False
        """`order` has all of them."""
        self.until_s = 0.0
        """So long that may be believed."""


_Key = tuple[InodeId, InodeId]
"""An export, and the exporter's number of a directory."""


class ToldNames:
    def __init__(self, monotonic_s: Callable[[], float], drop: Callable[[Sequence[Dropped]], None]) -> None:
        self._monotonic_s = monotonic_s
        self._drop = drop
        self._directories: OrderedDict[_Key, _Directory] = OrderedDict()
        """The one that was listed last at the end."""
        self._count = 0
        self._listings: dict[_Key, list[Listing]] = {}
        self._turn = 1

    def find(self, directory: ExportedInode, name: bytes) -> Told | None:
        known = self._directories.get((directory.root, directory.theirs))
        told = None if known is None else known.names.get(name)
        return told if told is not None and not self.has_locks(directory) and self._is_right(told) else None

    def has_locks(self, directory: ExportedInode) -> bool:
        return directory.locked_until_s > 0 and self._monotonic_s() < directory.locked_until_s

    def _is_right(self, told: Told) -> bool:
        return told.turn in (0, self._turn) and self._monotonic_s() < told.until_s

    def is_missing(self, directory: ExportedInode, name: bytes) -> bool:
        known = self._listed(directory)
        return known is not None and known.is_whole and name not in known.names

    def entries(
        self, directory: ExportedInode, after: bytes, limit: int
    ) -> tuple[list[tuple[bytes, Told, bool]], bool] | None:
        """Up to `limit` names behind `after`, each with whether what was said of it may still be believed, and whether
        there are more names; None where that is not known."""
        known = self._listed(directory)
        if known is None:
            return None
        start = bisect_right(known.order, after) if after else 0
        names = known.order[start : start + limit]
        if not names and not known.is_whole:
            return None
        found = [(name, told := known.names[name], self._is_right(told)) for name in names]
        return found, len(known.order) > start + limit or not known.is_whole

    def _listed(self, directory: ExportedInode) -> _Directory | None:
        known = self._directories.get((directory.root, directory.theirs))
        if known is None or self.has_locks(directory) or self._monotonic_s() >= known.until_s:
            return None
        return known

    def ahead(self, directory: ExportedInode, name: bytes) -> int:
        """How many names behind the one that was asked for before are to be asked for, and not this one alone."""
        if self.has_locks(directory) or not directory.asked or name <= directory.asked:
            directory.ahead = 0
        else:
            directory.ahead = min(ENTRIES_MAX, directory.ahead * _GROWTH or _FIRST)
        return directory.ahead

    @contextmanager
    def listing(self, directory: ExportedInode) -> Iterator[Listing]:
        """For as long as the exporter is asked for names of a directory."""
        key = directory.root, directory.theirs
        known = self._directories.get(key)
        may_last = known is None or len(known.names) < _WATCHED_MOST
        listing = Listing(self._monotonic_s(), self._turn, may_last=may_last)
        self._listings.setdefault(key, []).append(listing)
        try:
            yield listing
        finally:
            self._listings[key].remove(listing)
            if not self._listings[key]:
                del self._listings[key]

    def add(
        self, directory: ExportedInode, after: bytes, found: Entries, told: Sequence[Told], listing: Listing
    ) -> None:
        """`found`: what is behind the name `after`; `told`: the same."""
        key = directory.root, directory.theirs
        known = self._directories.setdefault(key, _Directory(directory.ino))
        self._directories.move_to_end(key)
        self._count -= len(known.names)
        names, dropped = [entry.name for entry in found.entries], list[Dropped]()
        for name, new in zip(names, told, strict=True):
            old = known.names.get(name)
            if old is not None and not old.turn and (new.turn or not _are_alike(old.attr, new.attr)):
                dropped.append(Dropped(known.ino, name, old.attr.ino))
            known.names[name] = new
        self._count += len(known.names)
        if not found.is_watched or listing.changed != set():
            self._unlist(known)
        elif not after:
            known.order, known.is_whole, known.until_s = names, not found.more, listing.began_s + WATCHED_S
        elif known.order and after == known.order[-1]:
            known.order += names
            known.is_whole = not found.more
        self._drop(dropped)
        while self._count > _MOST:
            self._forget(next(iter(self._directories)))

    def heard(self, directory: ExportedInode, name: bytes, attr: Attr) -> None:
        """The exporter has answered this for a name alone. It may know more than the kernel has told it of."""
        known = self._directories.get((directory.root, directory.theirs))
        told = None if known is None else known.names.get(name)
        if told is not None and not _are_alike(told.attr, attr):
            self.changed(directory.root, directory.theirs, [name])

    @staticmethod
    def _unlist(known: _Directory) -> None:
        known.order, known.is_whole, known.until_s = [], False, 0.0

    def _forget(self, key: _Key) -> None:
        known = self._directories.pop(key)
        self._count -= len(known.names)
        self._drop(list(_relied_on(known, known.names)))

    def changed(self, export: InodeId, number: InodeId, names: Iterable[bytes] | None) -> None:
        """As the exporter says it: wire.Changed."""
        if not number:
            for key in {key for key in (*self._directories, *self._listings) if key[0] == export}:
                self.changed(*key, None)
            return
        for listing in self._listings.get((export, number), ()):
            listing.changed = None if names is None or listing.changed is None else listing.changed.union(names)
        if (known := self._directories.get((export, number))) is None:
            return
        if names is None:
            self._forget((export, number))
            return
        self._unlist(known)
        there = [name for name in names if name in known.names]
        dropped = list(_relied_on(known, there))
        for name in there:
            del known.names[name]
        self._count -= len(there)
        self._drop(dropped)

    def doubt(self, place: ExportedInode) -> None:
        """The way to it does not lead there any more."""
        while place.parent is not None:
            self.changed(place.root, place.parent.theirs, [place.name])
            place = place.parent
        self.forget()

    def forget(self) -> None:
        """This mount has changed something. The exporter tells of it what it tells of others' changes."""
        self._turn += 1


def _are_alike(one: Attr, other: Attr) -> bool:
    return one.ino == other.ino and one.version == other.version


def _relied_on(known: _Directory, names: Iterable[bytes]) -> Iterator[Dropped]:
    for name in names:
        attr, _, _, turn = known.names[name]
        if not turn:
            yield Dropped(known.ino, name, attr.ino)
