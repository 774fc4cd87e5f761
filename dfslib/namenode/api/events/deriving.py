"""Derives events from the changes of a transaction. Its only side effect is to advance `Names`.

| a transaction | events |
|---|---|
| creates a name | `created`, also for a hard link and for each new parent directory |
| changes content or attributes, or replaces a file with a new one | `changed`, for each name of the file |
| renames a file or a directory | `moved`; an entry that it replaces gets no event |
| swaps two names | `exchanged` |
| removes a name or a whole tree | `deleted` |
| moves data between blocks, updates atime | none |
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.api.events.changes import Change, Commit, decode_changes
from dfslib.namenode.api.events.names import Names, Place
from dfslib.namenode.replication.log.tail import Cursor
from dfslib.tree import keys
from dfslib.tree.records import Dentry
from dfslib.tree.transactions.engine import ReadTxn

_ROUND_BYTES: Final = 512 << 10
"""The log bytes processed with one snapshot, and stored in one transaction: about 20 ms of work."""


class Kind(enum.StrEnum):
    CREATED = "created"
    CHANGED = "changed"
    MOVED = "moved"
    EXCHANGED = "exchanged"
    DELETED = "deleted"


class Event(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change to the tree. Paths start with a slash; the root's is empty.

    `old_path` is the source of a move or the other name of an exchange. It is None for a directory that was moved out
    of a deleted tree. `has_below` marks a directory that may have had entries, so the event concerns all paths below
    it. `size`, `version` and `mtime_ns` are None after a deletion. `time_ns` is the time of the commit.
    """

    kind: Kind
    path: bytes
    type: FileType
    ino: InodeId
    time_ns: int
    old_path: bytes | None = None
    has_below: bool = False
    size: int | None = None
    version: int | None = None
    mtime_ns: int | None = None


class _Named(NamedTuple):
    """A name that was added or removed. `path` is None if its directory is detached from the tree."""

    place: Place
    ino: InodeId
    type: FileType
    path: bytes | None


_decode_dentry: Final = msgspec.msgpack.Decoder(Dentry).decode
_decode_attr: Final = msgspec.msgpack.Decoder(Attr).decode


def derive_next(cursor: Cursor, names: Names, txn: ReadTxn) -> list[tuple[Commit, list[Event]]]:
    """Return the next few commits after `cursor` with their events, and advance `names` past them. Raises Trimmed.

    Return none if the snapshot has a commit that the log is only about to get.
    """
    for record in cursor.read(after=names.seen):
        if record.head.number <= txn.number:
            names.look_ahead(decode_changes(record))
    if names.seen != txn.number:
        return []
    names.txn = txn
    commits = [decode_changes(record) for record in cursor.read(_ROUND_BYTES) if record.head.number <= txn.number]
    return [
        (commit, [event for changes in commit.transactions for event in derive_events(names, changes, commit.time_ns)])
        for commit in commits
    ]


def derive_events(names: Names, changes: Sequence[Change], time_ns: int) -> list[Event]:
    """Return the events of one transaction, in an order in which they can be replayed, and apply it to `names`."""
    removed_names: list[tuple[Place, Dentry]] = []
    added_names: list[tuple[Place, Dentry]] = []
    inodes: dict[InodeId, tuple[Attr | None, Attr | None]] = {}
    for key, old, new in changes:
        if key[:1] == keys.INODES:
            inodes[keys.inode_of(key)] = _attr(old), _attr(new)
            continue
        place = keys.parent_of(key), keys.name_of(key)
        was, now = _dentry(old), _dentry(new)
        if was is not None and now is not None and was.ino == now.ino:
            continue
        if was is not None:
            removed_names.append((place, was))
        if now is not None:
            added_names.append((place, now))
    left = [_Named(place, was.ino, was.type, names.path(place)) for place, was in removed_names]
    for place, was in removed_names:
        names.remove(was.ino, place, is_dir=was.type is FileType.DIRECTORY)
    for place, now in added_names:
        names.add(now.ino, place)
    made = [_Named(place, now.ino, now.type, names.path(place)) for place, now in added_names]
    events = list(_name_events(left, made, inodes))
    moved = {one.ino for one in made}
    touched = {place[0] for place, _ in (*removed_names, *added_names)}
    for ino, (before, after) in inodes.items():
        if before is None or after is None or ino in moved or not _is_changed(before, after, ino in touched):
            continue
        events += [_event(Kind.CHANGED, path, ino, after.type, after) for path in _paths(names, after)]
    return [replace(event, time_ns=time_ns) for event in events]


def _name_events(
    left: Iterable[_Named], made: Sequence[_Named], inodes: dict[InodeId, tuple[Attr | None, Attr | None]]
) -> Iterator[Event]:
    """Yield the events for removed and added names: deletions first, except of names that a move replaces.

    Names in a detached directory, which a program may still use, count as absent.
    """
    sources: dict[InodeId, list[_Named]] = {}
    for one in left:
        sources.setdefault(one.ino, []).append(one)
    pairs = [(sources[one.ino].pop(0) if sources.get(one.ino) else None, one) for one in made]
    moves = {source.place: one.place for source, one in pairs if source and source.path is not None}
    removed = [one for rest in sources.values() for one in rest]
    removed += [source for source, one in pairs if source and one.path is None]
    new_files = {one.place for source, one in pairs if source is None and one.type is FileType.FILE}
    replaced = {one.place for one in removed if one.type is FileType.FILE} & new_files
    for one in removed:
        if one.path is not None and one.place not in moves.values() and one.place not in replaced:
            was_empty = one.ino in inodes and inodes[one.ino][1] is None  # otherwise its entries are deleted later
            yield _event(Kind.DELETED, one.path, one.ino, one.type, has_below=not was_empty)
    swapped: set[Place] = set()
    for source, one in pairs:
        if one.path is None or one.place in swapped:
            continue
        after = inodes.get(one.ino, (None, None))[1]
        if one.place in replaced:
            yield _event(Kind.CHANGED, one.path, one.ino, one.type, after)
        elif source is None or (source.path is None and one.type is not FileType.DIRECTORY):
            yield _event(Kind.CREATED, one.path, one.ino, one.type, after)
        elif source.path is not None and moves.get(one.place) == source.place:
            swapped.add(source.place)
            yield _event(Kind.EXCHANGED, one.path, one.ino, one.type, after, source.path, has_below=True)
        else:
            yield _event(Kind.MOVED, one.path, one.ino, one.type, after, source.path, has_below=True)


def _event(
    kind: Kind,
    path: bytes,
    ino: InodeId,
    type: FileType,
    attr: Attr | None = None,
    old_path: bytes | None = None,
    *,
    has_below: bool = False,
) -> Event:
    size, version, mtime_ns = (None, None, None) if attr is None else (attr.size, attr.version, attr.mtime_ns)
    has_below = has_below and (type is FileType.DIRECTORY or kind is Kind.EXCHANGED)
    return Event(kind, path, type, ino, 0, old_path, has_below, size, version, mtime_ns)


def _is_changed(before: Attr, after: Attr, entries: bool) -> bool:
    """Return whether an inode's change needs a `changed` event.

    Changes of the atime or the project do not. Nor do those that other events report: of the link count or, with
    `entries`, of a directory's entries.
    """
    if entries:
        before = replace(before, mtime_ns=after.mtime_ns, ctime_ns=after.ctime_ns, nlink=after.nlink)
    elif before.nlink != after.nlink:
        before = replace(before, ctime_ns=after.ctime_ns, nlink=after.nlink)
    return replace(before, atime_ns=after.atime_ns, project=after.project) != after


def _paths(names: Names, attr: Attr) -> list[bytes]:
    if attr.is_dir:
        path = names.directory(attr.ino)
        return [] if path is None else [path]
    return [path for place in names.of(attr.ino) if (path := names.path(place)) is not None]


def _attr(data: bytes | None) -> Attr | None:
    return None if data is None else _decode_attr(data)


def _dentry(data: bytes | None) -> Dentry | None:
    return None if data is None else _decode_dentry(data)
