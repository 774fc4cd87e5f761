"""Caches the names and attributes of exported files: for a second, or longer if the exporter reports changes.

Programs often look up a directory's names in order, so the following names are prefetched. Every name that the kernel
may cache for more than a second is also in this cache, and dropping it here expires it in the kernel.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from dfslib.model import Attr, Entry, InodeId
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.clocks import Clock
from dfslib.wire.exports import CACHED_S, ENTRIES_MAX, WATCHED_S, Entries

_NAMES_MAX: Final = 50_000
"""The limit on cached names, of about half a kilobyte each."""
_WATCHED_MAX: Final = 10_000
"""The limit on names of one directory that are cached for more than a second. Dropping each needs a notification."""
_FIRST: Final = 32
_GROWTH: Final = 8


class CachedName(NamedTuple):
    """A cached name, valid until `until_s`. `remote_ino` is the exporter's inode number.

    It is also valid only during its `generation` of the cache, which ends when this mount changes anything. Generation
    0 never ends: it marks names whose changes the exporter reports.
    """

    attr: Attr
    remote_ino: InodeId
    until_s: float
    generation: int


class Dropped(NamedTuple):
    """A dropped name that the kernel may still have cached. Both inode numbers are the kernel's."""

    directory: InodeId
    name: bytes
    ino: InodeId


class Listing:
    """A listing request in flight. `changed` holds the names reported as changed meanwhile; None means all."""

    def __init__(self, began_s: float, generation: int, *, may_last: bool) -> None:
        self.began_s = began_s
        self.generation = generation
        self.may_last = may_last
        """Whether its entries may be cached for more than a second."""
        self.changed: set[bytes] | None = set()

    def validity(self, entry: Entry, *, is_watched: bool) -> tuple[float, int]:
        """Return the expiry time and the cache generation for an entry of this listing."""
        attr = entry.attr
        is_reported = is_watched and not attr.is_dir and attr.nlink == 1
        if is_reported and self.may_last and self.changed is not None and entry.name not in self.changed:
            return self.began_s + WATCHED_S, 0
        return self.began_s + CACHED_S, self.generation


class _Directory:
    def __init__(self, ino: InodeId) -> None:
        self.ino = ino
        self.names: dict[bytes, CachedName] = {}
        self.order: list[bytes] = []
        """The directory's first names, in order and without gaps."""
        self.is_whole = False
        """Whether `order` is the complete listing."""
        self.until_s = 0.0
        """The time at which `order` expires."""


_Key = tuple[InodeId, InodeId]
"""The export's inode, and the exporter's inode number of a directory."""


class NameCache:
    def __init__(self, clock: Clock, drop: Callable[[Sequence[Dropped]], None]) -> None:
        self._monotonic_s = clock.monotonic_s
        self._drop = drop
        self._directories: OrderedDict[_Key, _Directory] = OrderedDict()
        """Least recently listed first."""
        self._count = 0
        self._listings: dict[_Key, list[Listing]] = {}
        self._generation = 1

    def find(self, directory: ExportedInode, name: bytes) -> CachedName | None:
        known = self._directories.get((directory.root, directory.remote_ino))
        cached = None if known is None else known.names.get(name)
        return cached if cached is not None and not self.has_locks(directory) and self._is_valid(cached) else None

    def has_locks(self, directory: ExportedInode) -> bool:
        return directory.locked_until_s > 0 and self._monotonic_s() < directory.locked_until_s

    def _is_valid(self, cached: CachedName) -> bool:
        return cached.generation in (0, self._generation) and self._monotonic_s() < cached.until_s

    def is_missing(self, directory: ExportedInode, name: bytes) -> bool:
        known = self._listed(directory)
        return known is not None and known.is_whole and name not in known.names

    def entries(
        self, directory: ExportedInode, after: bytes, limit: int
    ) -> tuple[list[tuple[bytes, CachedName, bool]], bool] | None:
        """Return up to `limit` cached names after `after` and whether there are more, or None on a miss.

        Each name comes with its cache entry and whether that entry is still valid.
        """
        known = self._listed(directory)
        if known is None:
            return None
        start = bisect_right(known.order, after) if after else 0
        names = known.order[start : start + limit]
        if not names and not known.is_whole:
            return None
        found = [(name, cached := known.names[name], self._is_valid(cached)) for name in names]
        return found, len(known.order) > start + limit or not known.is_whole

    def _listed(self, directory: ExportedInode) -> _Directory | None:
        known = self._directories.get((directory.root, directory.remote_ino))
        if known is None or self.has_locks(directory) or self._monotonic_s() >= known.until_s:
            return None
        return known

    def ahead(self, directory: ExportedInode, name: bytes) -> int:
        """Return how many entries to prefetch for a lookup of `name`. The count grows while lookups are in order."""
        if self.has_locks(directory) or not directory.asked or name <= directory.asked:
            directory.ahead = 0
        else:
            directory.ahead = min(ENTRIES_MAX, directory.ahead * _GROWTH or _FIRST)
        return directory.ahead

    @contextmanager
    def listing(self, directory: ExportedInode) -> Iterator[Listing]:
        """Track changes to a directory while a listing request for it is in flight."""
        key = directory.root, directory.remote_ino
        known = self._directories.get(key)
        may_last = known is None or len(known.names) < _WATCHED_MAX
        listing = Listing(self._monotonic_s(), self._generation, may_last=may_last)
        self._listings.setdefault(key, []).append(listing)
        try:
            yield listing
        finally:
            self._listings[key].remove(listing)
            if not self._listings[key]:
                del self._listings[key]

    def add(
        self, directory: ExportedInode, after: bytes, found: Entries, cached: Sequence[CachedName], listing: Listing
    ) -> None:
        """Cache the listing `found`, which starts after the name `after`. `cached` has a cache entry for each name."""
        key = directory.root, directory.remote_ino
        known = self._directories.setdefault(key, _Directory(directory.ino))
        self._directories.move_to_end(key)
        self._count -= len(known.names)
        names, dropped = [entry.name for entry in found.entries], list[Dropped]()
        for name, new in zip(names, cached, strict=True):
            old = known.names.get(name)
            if old is not None and not old.generation and (new.generation or not _are_alike(old.attr, new.attr)):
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
        while self._count > _NAMES_MAX:
            self._forget(next(iter(self._directories)))

    def validate(self, directory: ExportedInode, name: bytes, attr: Attr) -> None:
        """Drop a cached name if a lookup returned other attributes. The exporter may not have been notified yet."""
        known = self._directories.get((directory.root, directory.remote_ino))
        cached = None if known is None else known.names.get(name)
        if cached is not None and not _are_alike(cached.attr, attr):
            self.changed(directory.root, directory.remote_ino, [name])

    @staticmethod
    def _unlist(known: _Directory) -> None:
        known.order, known.is_whole, known.until_s = [], False, 0.0

    def _forget(self, key: _Key) -> None:
        known = self._directories.pop(key)
        self._count -= len(known.names)
        self._drop(list(_relied_on(known, known.names)))

    def changed(self, export: InodeId, number: InodeId, names: Iterable[bytes] | None) -> None:
        """Apply a `wire.Changed` notification. `number` 0 means all directories, and `names` None all names."""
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

    def invalidate_path(self, place: ExportedInode) -> None:
        """Drop every name on the path to `place`, because that path no longer leads to it."""
        while place.parent is not None:
            self.changed(place.root, place.parent.remote_ino, [place.name])
            place = place.parent
        self.forget()

    def forget(self) -> None:
        """Start a new generation after a change by this mount. Names whose changes the exporter reports stay."""
        self._generation += 1


def _are_alike(one: Attr, other: Attr) -> bool:
    return one.ino == other.ino and one.version == other.version


def _relied_on(known: _Directory, names: Iterable[bytes]) -> Iterator[Dropped]:
    for name in names:
        attr, _, _, generation = known.names[name]
        if not generation:
            yield Dropped(known.ino, name, attr.ino)
