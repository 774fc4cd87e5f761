"""The names that inodes had at the commit whose events are being derived, so that each event has the path of its time.

The metadata's index of names (the `m` keys) shows the last commit, which may be later. Each change of an entry adds or
removes one name. So a name existed at the earlier commit if it exists now and has changed an even number of times
since, or if it is absent now and has changed an odd number of times.
"""

from __future__ import annotations

from typing import Final

from dfslib.model import ROOT, InodeId
from dfslib.namenode.api.events.changes import Commit
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn

_PATHS_MAX: Final = 10_000
"""The most directory paths that are cached."""
_PATH_BYTES_MAX: Final = 4096
"""Paths below a longer one are not cached, because renames can nest directories without limit."""

Place = tuple[InodeId, bytes]
"""A directory and a name in it."""


class Names:
    """Starts at commit `number`. Each later commit is first passed to `look_ahead`, and then replayed with `add` and
    `remove`. While names are looked up, `txn` must be a snapshot of the commit `seen`.
    """

    def __init__(self, number: int) -> None:
        self.seen = number
        self.txn: ReadTxn
        self._flipped: dict[InodeId, set[Place]] = {}
        """The names that exist either in `txn` or at the replayed change, but not in both."""
        self._paths: dict[InodeId, bytes] = {}

    def look_ahead(self, commit: Commit) -> None:
        """Take note of the commit after `seen`, which the snapshot has but the replay has not reached."""
        for changes in commit.transactions:
            for key, old, new in changes:
                if key[:1] == keys.DENTRIES:
                    for value in filter(None, (old, new)):
                        self._flip(records.decode_dentry(value).ino, (keys.parent_of(key), keys.name_of(key)))
        self.seen = commit.number

    def add(self, ino: InodeId, place: Place) -> None:
        self._flip(ino, place)

    def remove(self, ino: InodeId, place: Place, *, is_dir: bool) -> None:
        self._flip(ino, place)
        if is_dir:  # this invalidates the paths of everything below it
            self._paths.clear()

    def _flip(self, ino: InodeId, place: Place) -> None:
        places = self._flipped.setdefault(ino, set())
        places ^= {place}
        if not places:
            del self._flipped[ino]

    def of(self, ino: InodeId) -> list[Place]:
        """Return all names of an inode, sorted by directory."""
        return sorted(set(records.scan_names(self.txn, ino)).symmetric_difference(self._flipped.get(ino, ())))

    def path(self, place: Place) -> bytes | None:
        """Return the absolute path of a name, or None if its directory is detached from the tree."""
        directory = self.directory(place[0])
        return None if directory is None else b"%b/%b" % (directory, place[1])

    def directory(self, ino: InodeId) -> bytes | None:
        """Return the path of a directory (empty for the root), or None if it is detached from the tree."""
        passed: list[Place] = []
        path = b""
        while ino != ROOT:
            if (known := self._paths.get(ino)) is not None:
                path = known
                break
            if not (places := self.of(ino)):
                return None
            passed.append((ino, places[0][1]))
            ino = places[0][0]
        if len(self._paths) + len(passed) > _PATHS_MAX:
            self._paths.clear()
        while passed and len(path) < _PATH_BYTES_MAX:
            below, name = passed.pop()
            path = self._paths[below] = b"%b/%b" % (path, name)
        return b"/".join([path, *(name for _, name in reversed(passed))])
