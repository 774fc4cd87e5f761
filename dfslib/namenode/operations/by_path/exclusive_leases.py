"""Recalls the directories leased to mounts that a request by path depends on. Other exclusive leases stay in place."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, Protocol

from dfslib.errors import DfsError
from dfslib.model import ROOT, InodeId
from dfslib.tree import keys, records
from dfslib.tree.lookup import TreePath, is_below, resolve
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn

_EXAMINED_MAX: Final = 2000
"""Locating this many directories takes about 20 ms."""


class DirectoryLeases(Protocol):
    """The directories that are leased to mounts."""

    def directories(self) -> Collection[InodeId]: ...

    def held_by_others(self, by: object, directories: Iterable[InodeId]) -> list[InodeId]:
        """Return those of the directories that a session other than `by` holds."""
        ...

    def deadline_s(self) -> float:
        """Return the monotonic time at which a request that starts waiting now is refused."""
        ...

    async def recall_directories(self, directories: Iterable[InodeId], *, until_s: float) -> None:
        """Recall the directories and wait until they are returned. Raises Unavailable at `until_s`."""
        ...

    async def until_snapshots_expire(self) -> None:
        """Wait until no mount uses what it has cached of snapshots so far."""
        ...


class _RecordingTxn:
    """A ReadTxn that records the inodes that are read."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self.number = txn.number
        self.inodes: set[InodeId] = set()

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == keys.INODES:
            self.inodes.add(keys.inode_of(key))
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._txn.scan(start, end)


async def recall_paths(
    engine: MetadataEngine,
    leases: DirectoryLeases,
    paths: Iterable[TreePath],
    *,
    is_deep: bool = False,
    may_wait: bool = True,
) -> None:
    """Wait until mounts have flushed their changes along these paths, and with `is_deep` anywhere below them.

    Raises Unavailable, with the mount's name, if that takes too long. Without `may_wait` it raises that at once, but
    still sends the recalls, so that a retry succeeds if the mounts are healthy.
    """
    if not leases.directories():
        return
    paths, until_s = list(paths), leases.deadline_s() if may_wait else 0.0
    paths += [_collapsed(path) for path in paths if b".." in path.names]
    while held := engine.read(partial(_held, leases, paths, is_deep)):  # a flush may change how a path resolves
        await leases.recall_directories(held, until_s=until_s)


def _collapsed(path: TreePath) -> TreePath:
    """Resolve `..` lexically, for paths through directories that the request has yet to create."""
    names: list[bytes] = []
    for name in path.names:
        if name == b"..":
            del names[-1:]
        else:
            names.append(name)
    return TreePath(names)


def _held(leases: DirectoryLeases, paths: Sequence[TreePath], is_deep: bool, txn: ReadTxn) -> list[InodeId]:
    """Return the directories leased to mounts that lie along `paths` or directly below their last components.

    With `is_deep`, those at any depth below are included.
    """
    visited = _RecordingTxn(txn)
    for path in paths:
        with suppress(DfsError):  # the error depends only on the inodes visited so far
            end = resolve(visited, path).attr
            if end is not None and end.is_dir and end.nlink > 2:  # it has subdirectories
                visited.inodes.update(_below(txn, end.ino, leases, is_deep))
    return leases.held_by_others(None, visited.inodes)


def _below(txn: ReadTxn, top: InodeId, leases: DirectoryLeases, is_deep: bool) -> Sequence[InodeId]:
    """Return the inodes below `top` that may be leased. Return a superset if an exact answer would be slow."""
    if not is_deep and len(entries := list(islice(records.scan_dentries(txn, top), _EXAMINED_MAX))) < _EXAMINED_MAX:
        return [dentry.ino for _, dentry in entries]
    directories = list(leases.directories())
    if len(directories) > _EXAMINED_MAX:
        return directories
    known = {ROOT: False} | {top: True}
    return [one for one in directories if is_below(txn, one, known)]
