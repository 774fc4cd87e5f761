"""Decides which versions make up a removed directory.

A recursive delete removes a tree at one instant. `rm -r` on a mount, or an S3 client, removes it entry by entry, which
may take hours. So a directory gets the entries from the run of deletes below it that ended with its own removal. What
was deleted before that run is a version of its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from dfslib.namenode.history.snapshots.shown import is_no_more_open
from dfslib.tree import versions
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.versions import Ancestor, Reason, Version

PAUSE_NS: Final = 60 * 10**9
"""A longer pause ends a run of deletes. It is longer than a failover."""
_EXAMINED_MAX: Final = 20_000
"""Entries that are read to find the start of one run: about 0.1 s of the event loop."""
_SAMPLED_PAUSE_NS: Final = 3600 * 10**9
_SKIPPED_MAX: Final = 8
_STARTS_MAX: Final = 1024
_LIST_BY_ALL: Final = 0o555

_starts: Final[dict[Version, int]] = {}
"""The starts of runs, by removed directory. Every lookup below one needs it, and it does not change."""


class RemovedTree:
    """The entries at and below the version `top`."""

    def __init__(self, txn: ReadTxn, top: Version) -> None:
        self._txn = txn
        self.top: Final = top

    def find(self, directory: Version, name: bytes) -> Version | None:
        """Return an entry of `directory`, which is the top or lies below it."""
        newest = next(versions.scan_name(self._txn, directory.id, name), None)
        return newest if newest is not None and self._has(directory, newest) else None

    def scan(self, directory: Version, after: bytes = b"") -> Iterator[Version]:
        return (one for one in _newest(self._txn, directory, after) if self._has(directory, one))

    def _has(self, directory: Version, entry: Version) -> bool:
        if entry.reason is not Reason.DELETED or not _was_as_open(entry, directory):
            return False
        if directory.is_recursive:
            return entry.time_ns >= directory.time_ns
        return entry.time_ns >= self.top.time_ns - PAUSE_NS or entry.time_ns >= self._start_ns()

    def _start_ns(self) -> int:
        if (start_ns := _starts.get(self.top)) is None:
            start_ns = _find_start_ns(self._txn, self.top)
            if len(_starts) >= _STARTS_MAX:
                _starts.clear()
            _starts[self.top] = start_ns
        return start_ns


def _newest(txn: ReadTxn, directory: Version, after: bytes = b"") -> Iterator[Version]:
    """Yield the newest version of each name. In a versioned bucket a name may have too many to read the others."""
    while True:
        skipped = 0
        for version in versions.scan_directory(txn, directory.id, after):
            if version.name != after:
                after, skipped = version.name, 0
                yield version
            elif (skipped := skipped + 1) > _SKIPPED_MAX:
                break
        else:
            return


def _find_start_ns(txn: ReadTxn, top: Version) -> int:
    """Return the time of the first delete of the run that ended with `top`."""
    waiting, left, start_ns = [(-top.time_ns, top.id, top)], _EXAMINED_MAX, top.time_ns
    while waiting:
        _, _, entry = heappop(waiting)
        if entry.time_ns < start_ns - PAUSE_NS:
            break
        start_ns = min(start_ns, entry.time_ns)
        if entry.attr.is_dir and not entry.is_recursive:
            for below in islice(_newest(txn, entry), left):
                left -= 1
                if below.reason is Reason.DELETED:
                    heappush(waiting, (-below.time_ns, below.id, below))
            if not left:
                return _start_of_sample_ns([one for _, _, one in waiting], start_ns)
    return start_ns


def _start_of_sample_ns(sample: list[Version], start_ns: int) -> int:
    """Return a start for a run of which only `sample` is known, besides the deletes since `start_ns`.

    The entries that were not read may fill a gap. So only a gap of over an hour ends the run, and it includes the hour
    before its earliest known delete.
    """
    for time_ns in sorted((one.time_ns for one in sample), reverse=True):
        if time_ns < start_ns - _SAMPLED_PAUSE_NS:
            break
        start_ns = min(start_ns, time_ns)
    return start_ns - _SAMPLED_PAUSE_NS


def _was_as_open(entry: Version, directory: Version) -> bool:
    """Return whether everyone who could list `directory` at its removal could also do so when it lost `entry`."""
    attr = directory.attr
    later = (*directory.ancestors, Ancestor(directory.id, directory.name, attr.mode, attr.uid, attr.gid, attr.acl))
    return entry.ancestors == later or (
        [(one.ino, one.name) for one in entry.ancestors] == [(one.ino, one.name) for one in later]
        and all(
            is_no_more_open(old.attr, new.attr, _LIST_BY_ALL) for old, new in zip(entry.ancestors, later, strict=True)
        )
    )
