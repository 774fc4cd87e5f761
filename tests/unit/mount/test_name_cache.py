"""What a mount believes of names on another machine's disk, and for how long."""

from __future__ import annotations

import pytest

from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.mount.exports.name_cache import CachedName, Dropped, NameCache
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.clocks import Clock
from dfslib.wire.exports import CACHED_S, WATCHED_S, Entries

ROOT = InodeId(5)


class Mount:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.dropped: list[Dropped] = []
        self.told = NameCache(Clock(int, lambda: self.now_s), self.dropped.extend)
        self.place = ExportedInode(ROOT, None, b"", ROOT)

    def list(self, *names: bytes, meanwhile: tuple[bytes, ...] | None = (), nlink: int = 1, version: int = 0) -> None:
        """All that there are. `meanwhile`: what the exporter tells before its answer comes."""
        entries = [
            Entry(name, Attr(InodeId(number), FileType.FILE, 0o644, nlink=nlink, version=version))
            for number, name in enumerate(names, 1)
        ]
        with self.told.listing(self.place) as listing:
            if meanwhile != ():
                self.told.changed(ROOT, ROOT, meanwhile)
            told = [
                CachedName(entry.attr, entry.attr.ino, *listing.validity(entry, is_watched=True)) for entry in entries
            ]
            self.told.add(self.place, b"", Entries(entries, False, ROOT, is_watched=True), told, listing)

    def knows(self, name: bytes) -> bool:
        return self.told.find(self.place, name) is not None


@pytest.fixture
def mount() -> Mount:
    return Mount()


def test_what_is_watched_is_believed_until_something_is_told(mount: Mount) -> None:
    mount.list(b"a", b"b")
    mount.now_s = 2 * CACHED_S
    assert mount.knows(b"a")
    assert mount.told.is_missing(mount.place, b"c")
    mount.told.changed(ROOT, ROOT, [b"a", b"c"])
    assert not mount.knows(b"a")
    assert mount.knows(b"b")
    assert not mount.told.is_missing(mount.place, b"c")
    assert mount.dropped == [Dropped(ROOT, b"a", InodeId(1))]
    mount.now_s = WATCHED_S
    assert not mount.knows(b"b")


def test_a_change_overtakes_a_listing(mount: Mount) -> None:
    mount.list(b"a", b"b", meanwhile=(b"a",))
    assert mount.knows(b"a")
    assert not mount.told.is_missing(mount.place, b"c"), "it may have been made since"
    mount.now_s = CACHED_S
    assert not mount.knows(b"a")
    assert mount.knows(b"b")
    mount.list(b"a", b"b", meanwhile=None)
    mount.now_s += CACHED_S
    assert not mount.knows(b"b")


def test_files_with_other_names_are_believed_for_a_second(mount: Mount) -> None:
    mount.list(b"a", nlink=2)
    assert mount.knows(b"a")
    mount.told.forget()
    assert not mount.knows(b"a"), "this mount may have changed it by the other name"
    mount.list(b"a", nlink=2)
    mount.now_s = CACHED_S
    assert not mount.knows(b"a")


def test_what_is_found_to_be_otherwise_is_not_believed(mount: Mount) -> None:
    """The exporter's kernel does not tell it everything."""
    mount.list(b"a", b"b")
    mount.told.validate(mount.place, b"a", Attr(InodeId(1), FileType.FILE, 0o644, version=2))
    assert not mount.knows(b"a")
    mount.list(b"a", b"b", version=3)
    assert mount.dropped == [Dropped(ROOT, b"a", InodeId(1)), Dropped(ROOT, b"b", InodeId(2))]


def test_nobody_tells_any_more(mount: Mount) -> None:
    mount.list(b"a")
    mount.told.changed(ROOT, InodeId(0), None)
    assert not mount.knows(b"a")
    assert mount.dropped == [Dropped(ROOT, b"a", InodeId(1))]
