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

from dfslib.model import ROOT, Attr, FileType, InodeId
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

    The other fields are for mounts (sessions/changes.py). `parent` and `old_parent` are the directories of the paths.
    `is_written` says that a file has new content. `lost` is the inode that `path` led to before. `session` is the mount
    that made the change, if any.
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
    parent: InodeId = InodeId(0)
    old_parent: InodeId = InodeId(0)
    is_written: bool = False
    lost: Attr | None = None
    session: str = ""


class _Named(NamedTuple):
    """A name that was added or removed. `path` is None if its directory is detached from the tree."""

    place: Place
    ino: InodeId
    type: FileType
    path: bytes | None


_Inodes = dict[InodeId, tuple[Attr | None, Attr | None]]
"""The inodes that a transaction has written, with their attributes before and after it."""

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
    inodes: _Inodes = {}
    session = ""
    for key, old, new in changes:
        if key.startswith(keys.RESULT_SLOTS):
            session = keys.session_of_slot(key)
            continue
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
        events += [_event(Kind.CHANGED, one, inodes) for one in _names_of(names, after)]
    return [replace(event, time_ns=time_ns, session=session) for event in events]


def _name_events(left: Iterable[_Named], made: Sequence[_Named], inodes: _Inodes) -> Iterator[Event]:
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
    lost = {one.place: inodes[one.ino][0] for one in removed if one.ino in inodes}
    for one in removed:
        if one.path is not None and one.place not in moves.values() and one.place not in replaced:
            was_empty = one.ino in inodes and inodes[one.ino][1] is None  # otherwise its entries are deleted later
            yield _event(Kind.DELETED, one, {}, lost=lost.get(one.place), has_below=not was_empty)
    swapped: set[Place] = set()
    for source, one in pairs:
        if one.path is None or one.place in swapped:
            continue
        if one.place in replaced:
            yield replace(_event(Kind.CHANGED, one, inodes, lost=lost.get(one.place)), is_written=True)
        elif source is None or (source.path is None and one.type is not FileType.DIRECTORY):
            yield _event(Kind.CREATED, one, inodes)
        elif source.path is not None and moves.get(one.place) == source.place:
            swapped.add(source.place)
            yield _event(Kind.EXCHANGED, one, inodes, source, has_below=True)
        else:
            yield _event(Kind.MOVED, one, inodes, source, lost=lost.get(one.place), has_below=True)


def _event(
    kind: Kind,
    named: _Named,
    inodes: _Inodes,
    source: _Named | None = None,
    *,
    lost: Attr | None = None,
    has_below: bool = False,
) -> Event:
    assert named.path is not None
    before, attr = inodes.get(named.ino, (None, None))
    size, version, mtime_ns = (None, None, None) if attr is None else (attr.size, attr.version, attr.mtime_ns)
    has_below = has_below and (named.type is FileType.DIRECTORY or kind is Kind.EXCHANGED)
    old_path, old_parent = (None, InodeId(0)) if source is None else (source.path, source.place[0])
    is_written = named.type is FileType.FILE and before is not None and before.version != version
    return Event(
        kind, named.path, named.type, named.ino, 0, old_path, has_below, size, version, mtime_ns,
        named.place[0], old_parent, is_written, lost,
    )  # fmt: skip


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


def _names_of(names: Names, attr: Attr) -> list[_Named]:
    """Return the inode's names that are in the tree. The root has one without a directory."""
    if attr.ino == ROOT:
        return [_Named((InodeId(0), b""), ROOT, attr.type, b"")]
    found = [_Named(place, attr.ino, attr.type, names.path(place)) for place in names.of(attr.ino)]
    return [one for one in found if one.path is not None]


def _attr(data: bytes | None) -> Attr | None:
    return None if data is None else _decode_attr(data)


def _dentry(data: bytes | None) -> Dentry | None:
    return None if data is None else _decode_dentry(data)
