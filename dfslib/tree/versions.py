"""Versions: what a name referred to before it was deleted, replaced or truncated to nothing.

A version belongs to the inode of its directory, so it follows a rename. A removed directory is a version too, and its
former entries are the versions under its inode number, whether they were removed one by one or all at once.

Only a regular file keeps its inode. It is an orphan for as long as it is open, and is then *sealed* instead of freed:
it gets a `parent`, counts towards neither a quota nor the totals, and no client can use its number. Of any other inode,
the record has all that remains. A removed hard link keeps no data, and can be read until the file is changed or freed.

A version in a versioned bucket is *permanent*: it is in the bucket's index (object_index.py) instead of `Kr`, so it
neither expires nor gives way, and it counts towards the quota.

This module stores and finds versions. keeping.py decides which are made.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import content, extents, keys, object_index, records
from dfslib.tree.object_index import ObjectKey
from dfslib.tree.projects import Limits
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn, Txn, prefix_end

NO_DATA: Final = 255
"""The rank of a version that holds no bytes, so that dropping it would free none."""
STEP_MAX_NS: Final = 2 * 3600 * 10**9
"""A larger step of the wall clock is a jump or an outage, and adds only this much to the ages of versions."""
_NONE: Final = InodeId(0)


class Reason(enum.IntEnum):
    DELETED = 0
    REPLACED = 1
    TRUNCATED = 2


class Author(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The client that made a change.

    `token` is the id of its token or S3 key, "key" for the root key, or empty. `mount` names its mount or
    gateway, if it uses one. `uid` is that of the calling process on a mount, and otherwise the token's.
    `user` is the name of the token's user. If `is_root`, the token has no uid, so a mount may serve several people.
    """

    token: str = ""
    uid: int | None = None
    address: str = ""
    mount: str = ""
    user: str = ""
    is_root: bool = True


class Ancestor(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A directory above a version, with the name and the permissions that it had then. The root's name is empty."""

    ino: InodeId
    name: bytes
    mode: int
    uid: int
    gid: int
    acl: bytes

    @property
    def attr(self) -> Attr:
        """The attributes that a permission check needs."""
        return Attr(self.ino, FileType.DIRECTORY, self.mode, self.uid, self.gid, acl=self.acl)


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One former entry of a directory.

    `id` is the number of the kept inode, or an otherwise unused inode number for a removed hard link.
    `time_ns` is by the namenode's clock, and is greater than that of the name's previous version.
    `attr` is the inode as it was just before. An open file may have changed since: use `attr_of`.
    `ancestors` leads from the root to the parent.
    `rank` is the bit length of the seconds for which the content had lived, or NO_DATA.
    `stamp` is `age_clock` at that time.
    `xattrs` are its extended attributes, if it does not own the inode.
    `is_recursive` is set if it was removed by a recursive delete of a directory that was not empty.
    `is_evicted` is set if the file's data was deleted to free space. The version stays, so that a restore can name it.
    `quota` is set for the directory of a project.
    `heir` is the copy of its directory, if that has been moved across the border of a project.
    `truncated` is the file from which its inode has taken over the content.
    `bucket` is set if it is permanent. For a file, `entry_ns` is then the time of its entry in the bucket's index.
    """

    id: InodeId
    name: bytes
    time_ns: int
    reason: Reason
    author: Author
    attr: Attr
    ancestors: tuple[Ancestor, ...]
    rank: int
    stamp: int
    xattrs: tuple[tuple[bytes, bytes], ...] = ()
    is_recursive: bool = False
    is_evicted: bool = False
    quota: Limits | None = None
    heir: InodeId = _NONE
    truncated: InodeId = _NONE
    bucket: InodeId = _NONE
    entry_ns: int = 0

    @property
    def parent(self) -> InodeId:
        return self.heir or self.ancestors[-1].ino

    @property
    def path(self) -> bytes:
        """The absolute path that it had."""
        return b"/".join([*(one.name for one in self.ancestors), self.name])

    @property
    def object_key(self) -> ObjectKey:
        """The key of a permanent version."""
        depth = [one.ino for one in self.ancestors].index(self.bucket)
        return ObjectKey(self.bucket, b"/".join([*(one.name for one in self.ancestors[depth + 1 :]), self.name]))

    @property
    def file(self) -> InodeId:
        """The inode whose content it has. That is `id`, except for a removed hard link or a truncation."""
        return self.truncated or self.attr.ino

    @property
    def owns_inode(self) -> bool:
        """Whether the inode `id` exists, and is freed with this version."""
        return self.attr.type is FileType.FILE and self.attr.ino == self.id


class Held(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Sums over the sealed files of a project. Blocks that files share count once for each of them."""

    files: int = 0
    bytes: int = 0


class AgeClock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The time that has been counted towards the ages of versions, up to the wall clock time `seen_ns`."""

    counted_ns: int = 0
    seen_ns: int = 0


decode: Final = msgspec.msgpack.Decoder(Version).decode
_decode_held: Final = msgspec.msgpack.Decoder(Held).decode
_decode_clock: Final = msgspec.msgpack.Decoder(AgeClock).decode


def find(txn: ReadTxn, version_id: InodeId) -> Version | None:
    if (key := txn.get(keys.version_id(version_id))) is None:
        return None
    if (data := txn.get(bytes(key))) is None:
        raise DamagedMetadata(f"version {version_id} is indexed, but its record is missing")
    return decode(data)


def get(txn: ReadTxn, version_id: InodeId) -> Version:
    """Return a version that another key refers to."""
    if (version := find(txn, version_id)) is None:
        raise DamagedMetadata(f"version {version_id} is indexed, but its record is missing")
    return version


def scan_name(txn: ReadTxn, parent: InodeId, name: bytes, before_ns: int | None = None) -> Iterator[Version]:
    """Yield the versions of one name, newest first, or only those that are older than `before_ns`."""
    prefix = keys.versions_of(parent, name)
    start = prefix if before_ns is None else keys.version(parent, name, before_ns) + b"\0"
    for _, data in txn.scan(start, prefix[:-1] + b"\1"):
        yield decode(data)


def scan_directory(txn: ReadTxn, parent: InodeId, after: bytes = b"") -> Iterator[Version]:
    """Yield the versions in a live or removed directory by name, each name's newest first, after the name `after`."""
    prefix = keys.versions_in(parent)
    for _, data in txn.scan(prefix + after + b"\1" if after else prefix, prefix_end(prefix)):
        yield decode(data)


def scan_dependents(txn: ReadTxn, ino: InodeId) -> Iterator[Version]:
    """Yield the versions of a file that have other ids: its removed hard links, and what truncations have kept."""
    for key, _ in txn.scan(keys.dependents(ino), prefix_end(keys.dependents(ino))):
        yield _indexed(txn, key)


def scan_links(txn: ReadTxn, ino: InodeId) -> Iterator[Version]:
    """Yield the versions of the names that an inode lost while it had others."""
    return (one for one in scan_dependents(txn, ino) if one.reason is not Reason.TRUNCATED)


def next_parent(txn: ReadTxn, after: int = 0) -> InodeId | None:
    """Return the lowest inode number above `after` of a directory that has versions, or None."""
    found = next(txn.scan(keys.versions_in(InodeId(after + 1)), prefix_end(keys.VERSIONS)), None)
    return None if found is None else keys.versioned_parent(found[0])


def scan_project(txn: ReadTxn, project: InodeId) -> Iterator[Version]:
    """Yield the versions that hold a project's data: the shortest-lived first, and among similar ones the oldest."""
    for key, _ in txn.scan(keys.ranked_group(project, 0), keys.ranked_group(project, NO_DATA)):
        yield _indexed(txn, key)


def find_expired(before: int, start: bytes, limit: int, txn: ReadTxn) -> tuple[list[InodeId], bytes | None]:
    """Read up to `limit` `Kr` keys from `start`. Return the ids whose stamp is below `before`, and the next start.

    Of the versions that stay, this reads one key for each project and rank.
    """
    found: list[InodeId] = []
    scan = txn.scan(start, end := prefix_end(keys.RANKED))
    for _ in range(limit):
        if (record := next(scan, None)) is None:
            return found, None
        if keys.ranked_stamp(key := record[0]) < before:
            found.append(InodeId(keys.last_number(key)))
            start = key + b"\0"
        else:
            scan = txn.scan(start := prefix_end(key[: keys.RANKED_GROUP_END]), end)
    return found, start


def _indexed(txn: ReadTxn, index_key: bytes) -> Version:
    return get(txn, InodeId(keys.last_number(index_key)))


def attr_of(txn: ReadTxn, version: Version) -> Attr:
    """Return a version's attributes. A regular file has its extents under their `ino`, unless it `has_lost_data`."""
    attr = version.attr
    if version.owns_inode:
        attr = replace(records.named_attr(txn, version.id), nlink=1, parent=InodeId(0), ctime_ns=attr.ctime_ns)
    return replace(attr, allocated=attr.size) if version.is_evicted else attr  # or it would pass for one hole


def is_kept(txn: ReadTxn, ino: InodeId) -> bool:
    """Return whether a file without a name is a version."""
    return txn.get(keys.version_id(ino)) is not None


def is_permanent(txn: ReadTxn, ino: InodeId) -> bool:
    return (version := find(txn, ino)) is not None and version.bucket != _NONE


def has_lost_data(txn: ReadTxn, version: Version) -> bool:
    """Return whether a version is an evicted file, or a hard link of a file that was changed, evicted or freed."""
    then = version.attr
    if version.id == then.ino or then.type is not FileType.FILE:
        return version.is_evicted
    if (file := records.find_attr(txn, then.ino)) is None or file.version != then.version:
        return True
    return not file.nlink and ((owner := find(txn, file.ino)) is None or owner.is_evicted)


def has_abandoned(txn: ReadTxn) -> bool:
    """Return whether `clear_abandoned` has work."""
    return any(records.scan_state(txn, keys.ABANDONED))


def add(txn: Txn, version: Version) -> None:
    key = keys.version(version.parent, version.name, version.time_ns)
    txn.put(key, records.encode(version))
    txn.put(keys.version_id(version.id), key)
    if not version.bucket:
        txn.put(ranked_key(version), b"")
    if version.id != version.file:
        txn.put(keys.dependent(version.file, version.id), b"")


def ranked_key(version: Version) -> bytes:
    return keys.ranked(version.attr.project, version.rank, version.stamp, version.id)


def remove(txn: Txn, version: Version) -> None:
    """Delete the keys that `add` has written."""
    txn.delete(keys.version(version.parent, version.name, version.time_ns))
    txn.delete(keys.version_id(version.id))
    if not version.bucket:
        txn.delete(ranked_key(version))
    if version.id != version.file:
        txn.delete(keys.dependent(version.file, version.id))


def make_permanent(txn: Txn, version: Version, bucket: InodeId, entry_ns: int) -> Version:
    txn.delete(ranked_key(version))
    add(txn, permanent := replace(version, bucket=bucket, entry_ns=entry_ns))
    if not version.attr.is_dir:
        object_index.add_charge(txn, bucket, version.attr.project, version.attr.allocated)
    return permanent


def make_ordinary(txn: Txn, version: Version, stamp: int) -> Version:
    """Let a permanent file, to which its bucket's index no longer refers, age from `stamp` on."""
    object_index.add_charge(txn, version.bucket, version.attr.project, -version.attr.allocated)
    add(txn, ordinary := replace(version, bucket=_NONE, entry_ns=0, stamp=stamp))
    return ordinary


def drop(txn: Txn, version: Version) -> None:
    """Delete a version. The garbage collector frees its file once that is closed, or the versions in its directory.

    A permanent directory goes with the last version in it.
    """
    _drop(txn, version)
    while (above := find(txn, version.parent)) is not None and above.bucket and not has_versions(txn, above.id):
        _drop(txn, version := above)


def _drop(txn: Txn, version: Version) -> None:
    remove(txn, version)
    if version.bucket and not version.attr.is_dir:
        if (entry := object_index.at(txn, version.object_key, version.entry_ns)) is None:
            raise DamagedMetadata(f"version {version.id} is missing from the index of its bucket")
        object_index.destroy(txn, version.object_key, entry)
        object_index.add_charge(txn, version.bucket, version.attr.project, -version.attr.allocated)
    if version.attr.is_dir:
        txn.delete(keys.reaped(version.id))
        abandon(txn, version.id)
    elif version.owns_inode and (file := records.named_attr(txn, version.id)).parent:
        _count(txn, file.project, -1, -file.allocated)
        txn.put(keys.orphan(file.ino), content.FREED_IN_PART)


def mark_evicted(txn: Txn, version: Version) -> None:
    """Make a sealed file unreadable, so that `free_evicted` may free its data."""
    add(txn, replace(version, is_evicted=True))


def free_evicted(txn: Txn, version: Version, limit: int) -> bool:
    """Free up to `limit` pages of an evicted file, and return whether none is left. Its rank then becomes NO_DATA."""
    pages = list(islice(records.scan_pages(txn, version.id), limit))
    grown = extents.store(txn, [extents.Edit(version.id, {start: page}, []) for start, page in pages])
    file = records.named_attr(txn, version.id)
    records.put_attr(txn, replace(file, allocated=file.allocated + grown))
    held = get_held(txn, file.project)
    txn.put(keys.held(file.project), records.encode(replace(held, bytes=held.bytes + grown)))
    if len(pages) == limit:
        return False
    txn.delete(ranked_key(version))
    add(txn, replace(version, rank=NO_DATA))
    return True


def abandon(txn: Txn, directory: InodeId, heir: int = 0) -> None:
    """Queue the versions in a removed directory, to which no path leads, to be dropped or passed to its copy `heir`."""
    if has_versions(txn, directory):
        records.put_state(txn, keys.abandoned(directory), heir)


def has_versions(txn: ReadTxn, directory: InodeId) -> bool:
    prefix = keys.versions_in(directory)
    return next(txn.scan(prefix, prefix_end(prefix)), None) is not None


def clear_abandoned(txn: Txn, limit: int) -> int:
    """Drop or pass on about `limit` versions of abandoned directories. Return 0 if nothing was left to do."""
    done = 0
    for number, heir in records.scan_state(txn, keys.ABANDONED):
        for version in islice(scan_directory(txn, InodeId(number)), limit - done):
            if heir:
                txn.delete(keys.version(version.parent, version.name, version.time_ns))
                add(txn, replace(version, heir=InodeId(heir)))
            else:
                drop(txn, version)
            done += 1
        if done >= limit:
            break
        txn.delete(keys.abandoned(InodeId(number)))
        done += 1
    return done


def seal(txn: Txn, files: Sequence[Attr]) -> None:
    """Make the content of closed files final. Each has the directory of its version as `parent`."""
    for file in files:
        txn.put(keys.inode(file.ino), records.encode(file))
        txn.delete(keys.orphan(file.ino))
    for project in sorted({file.project for file in files}):
        sizes = [file.allocated for file in files if file.project == project]
        _count(txn, project, len(sizes), sum(sizes))


def _count(txn: Txn, project: InodeId, files: int, size_bytes: int) -> None:
    """Move files and bytes from the totals to what a project's versions hold, or back if they are negative."""
    records.add_totals(txn, files=-files, bytes=-size_bytes)
    held = get_held(txn, project)
    if held.files + files:
        txn.put(keys.held(project), records.encode(Held(held.files + files, held.bytes + size_bytes)))
    else:
        txn.delete(keys.held(project))


def get_held(txn: ReadTxn, project: InodeId) -> Held:
    data = txn.get(keys.held(project))
    return Held() if data is None else _decode_held(data)


def scan_held(txn: ReadTxn) -> Iterator[tuple[InodeId, Held]]:
    """Yield each project that has sealed files. It may have been removed; 0 is everything outside projects."""
    for key, data in txn.scan(keys.HELD, prefix_end(keys.HELD)):
        yield InodeId(keys.state_id(key)), _decode_held(data)


def get_clock(txn: ReadTxn) -> AgeClock:
    data = txn.get(keys.AGE_CLOCK)
    return AgeClock() if data is None else _decode_clock(data)


def age_clock(txn: ReadTxn, now_ns: int) -> int:
    """Return the time by which versions age, in nanoseconds. A wrong wall clock cannot make them expire at once."""
    clock = get_clock(txn)
    return clock.counted_ns + max(0, min(now_ns - clock.seen_ns, STEP_MAX_NS))


def advance_clock(txn: Txn, now_ns: int) -> None:
    """Store `age_clock`. While there are versions, this must happen more often than every STEP_MAX_NS."""
    txn.put(keys.AGE_CLOCK, records.encode(AgeClock(age_clock(txn, now_ns), now_ns)))
