"""Makes the versions and delete markers of versioned buckets (object_index.py) from what a transaction has written.

It runs after every operation of every interface, so none can forget it, and a replacement is one step. For each key
whose file has changed, it keeps the old content as a permanent version and begins a new version or adds a marker. A
file that has lost its last name is kept itself. One that lives on is copied, and the copy shares its blocks.

An id never returns other bytes, so each write in place ends the current version. Programs write a file in many steps,
and those states are *drafts*: one is kept only if it has lasted SETTLED_NS, or is deleted, replaced or emptied. A draft
with a default retention is also kept if the next write changes or removes any of its bytes, or gets a weaker lock.

A removed directory is permanent while it holds versions, so that history finds them by path.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import NotPermitted
from dfslib.model import PATH_MAX, ROOT, Attr, FileType, InodeId, ObjectLock
from dfslib.tree import buckets, keeping, keys, lifecycle_queue, object_index, object_lock, records, versions
from dfslib.tree.descriptions import describe, put_description
from dfslib.tree.keeping import Keeper
from dfslib.tree.lookup import is_below
from dfslib.tree.object_index import MARKER, ObjectKey, ObjectVersion
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.unlink import reap_tree, rmdir, unlink
from dfslib.tree.versions import Reason, Version
from dfslib.wire.bucket_config import Versioning
from dfslib.wire.object_lock import LockConfiguration, NewLock
from dfslib.wire.objects import NULL_VERSION, Original

SETTLED_NS: Final = 60 * 10**9
_REMOVED_MAX: Final = 100
"""Entries that one transaction removes from a tree in a versioned bucket: about 30 ms of the writer's time."""


class TreeTooLarge(Exception):
    """The operation has changed nothing. Run `remove_some` until the directory is empty, and then the operation."""

    def __init__(self, directory: InodeId) -> None:
        super().__init__("the tree has too many entries to be removed from a versioned bucket in one transaction")
        self.directory = directory


class _File(NamedTuple):
    """The file that a key had or has, and the directory that it is in."""

    parent: InodeId
    attr: Attr


def record_versions(keeper: Keeper) -> ObjectVersion | None:
    """Update the versioned buckets after an operation, and return the last version that it has made, if any.

    Raises TreeTooLarge, and NotPermitted if the operation has removed a bucket that has objects or versions.
    """
    return _Recorder(keeper).run()


def add_marker(keeper: Keeper, key: ObjectKey) -> ObjectVersion:
    """Add a delete marker to a key that has no file."""
    return _Recorder(keeper).change(key, None, None)


def release(keeper: Keeper, version: Version) -> None:
    """Let go of a permanent version whose entry has been destroyed. It stays in history like any deleted file."""
    txn = keeper.txn
    ordinary = versions.make_ordinary(txn, version, versions.age_clock(txn, keeper.now_ns))
    if not keeper.is_on(txn):
        versions.drop(txn, ordinary)


def remove_some(txn: Txn, directory: InodeId, now_ns: int) -> bool:
    """Remove some of the entries below a directory, depth first, and return whether it is empty."""
    path = [(ROOT, b"", directory)]
    for _ in range(_REMOVED_MAX):
        while (entry := next(records.scan_dentries(txn, path[-1][2]), None)) and entry[1].type is FileType.DIRECTORY:
            path.append((path[-1][2], entry[0], entry[1].ino))
        if entry is not None:
            unlink(txn, path[-1][2], entry[0], now_ns)
        elif len(path) == 1:
            return True
        else:
            parent, name, ino = path.pop()
            if txn.get(keys.export(ino)) is not None:
                txn.delete(keys.export(ino))  # as in any recursive delete, its files stay where they are
            rmdir(txn, parent, name, now_ns)
    return False


class _Directories(dict[InodeId, ObjectKey | None]):
    """`object_index.locate` for each directory in one state of the tree. A repeated lookup runs no Python code."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn

    def __missing__(self, directory: InodeId) -> ObjectKey | None:
        found = self[directory] = object_index.locate(self._txn, directory)
        return found


class _Recorder:
    """One run of `record_versions`."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        self._txn = keeper.txn
        self._before = _Directories(keeper.txn.initial)
        self._after = _Directories(keeper.txn)
        self._entries_left = _REMOVED_MAX
        self._old: dict[ObjectKey, _File] = {}
        self._new: dict[ObjectKey, _File] = {}
        self._directories: list[tuple[ObjectKey, _File]] = []
        """The directories that were removed from versioned buckets."""
        self._removed_buckets: list[InodeId] = []

    def run(self) -> ObjectVersion | None:
        txn, made = self._txn, None
        for key in [key for key, value in txn.writes.items() if key[:2] == keys.DETACHED and value is not None]:
            self._take_apart(InodeId(keys.state_id(key)))
        for key, value in list(txn.writes.items()):
            if key[:1] == keys.DENTRIES and (data := txn.before(key)) != value:
                parent = keys.parent_of(key)
                if data is not None and (dentry := records.decode_dentry(data)).type is FileType.DIRECTORY:
                    buckets.require_movable(txn.initial, parent, keys.name_of(key), dentry.ino)
                if data is not None and (above := self._before[parent]) is not None:
                    self._note_removed(above, parent, keys.name_of(key), records.decode_dentry(data).ino)
                if value is not None and (above := self._after[parent]) is not None:
                    self._note_added(above, parent, keys.name_of(key), records.decode_dentry(value).ino)
            elif key[:1] == keys.INODES and (data := txn.before(key)) is not None:
                self._note_inode(records.decode_attr(data), value)
        for changed in sorted((self._old.keys() | self._new.keys()) - self._keeper.recorded):
            made = self.change(changed, self._old.get(changed), self._new.get(changed))
        for ino in sorted({file.attr.ino for file in self._old.values() if file.attr.lock is not None}):
            self._unlock_if_moved_out(ino)
        for removed, directory in sorted(self._directories, key=lambda one: -len(one[0].key)):
            if versions.has_versions(txn, directory.attr.ino):
                txn.delete(keys.abandoned(directory.attr.ino))
                self._keep(removed, directory, Reason.DELETED, 0)
        for bucket in self._removed_buckets:  # last, because the transaction may have deleted their objects too
            _require_unused(not object_index.has_versions(txn, bucket))
            object_index.set_status(txn, bucket, None)
        return made

    def _take_apart(self, top: InodeId) -> None:
        """Remove the entries of a detached tree in a versioned bucket now, because each key needs its marker."""
        txn, known = self._txn, {ROOT: False} | {top: True}
        if inside := [one for one in object_index.scan_versioned(txn) if is_below(txn, one, known)]:
            _require_unused(all(records.is_empty(txn, bucket) for bucket in inside))
            self._removed_buckets += inside
        elif object_index.enclosing(txn, top):
            directories = [top]
            for directory in directories:
                for _, dentry in records.scan_dentries(txn, directory):
                    self._entries_left -= 1
                    if self._entries_left < 0:
                        raise TreeTooLarge(top)
                    if dentry.type is FileType.DIRECTORY:
                        directories.append(dentry.ino)
            reap_tree(txn, top, self._keeper.now_ns)

    def _note_removed(self, above: ObjectKey, parent: InodeId, name: bytes, ino: InodeId) -> None:
        if (found := self._key_of(above, name)) is not None:
            attr = records.named_attr(self._txn.initial, ino)
            if attr.type is FileType.FILE:
                self._old[found] = _File(parent, attr)
            elif attr.is_dir and self._txn.get(keys.inode(ino)) is None:
                self._directories.append((found, _File(parent, attr)))

    def _note_added(self, above: ObjectKey, parent: InodeId, name: bytes, ino: InodeId) -> None:
        if (found := self._key_of(above, name)) is not None:
            attr = records.named_attr(self._txn, ino)
            if attr.type is FileType.FILE:
                self._new[found] = _File(parent, attr)

    def _key_of(self, above: ObjectKey, name: bytes) -> ObjectKey | None:
        """Return the key of an entry below the prefix `above`, or None if it is staged or no request could name it."""
        if len(above.key) + len(name) > PATH_MAX or self._is_staged(name):
            return None
        return ObjectKey(above.bucket, above.key + name)

    def _is_staged(self, name: bytes) -> bool:
        """Return whether a name is that of the hidden copy that a large move makes."""
        key = keys.STAGED_MOVES + name
        return name[:1] == b"." and (self._txn.get(key) or self._txn.before(key)) is not None

    def _note_inode(self, old: Attr, data: bytes | None) -> None:
        txn = self._txn
        if data is None:
            if old.is_dir and txn.get(keys.versioned(old.ino)) is not None:
                self._removed_buckets.append(old.ino)
            return
        if old.type is not FileType.FILE:
            return
        if (new := records.decode_attr(data)).version == old.version:
            if old.lock is not None:
                object_lock.require_same_object(txn, old, new, self._keeper.now_ns)
            return
        if not old.nlink:
            if (version := versions.find(txn, old.ino)) is not None and version.bucket:
                self._detach_from_writer(version, old)
            return
        for parent, name in records.scan_names(txn.initial, old.ino):
            if (above := self._before[parent]) is not None and (found := self._key_of(above, name)) is not None:
                self._old[found] = _File(parent, old)
                if txn.get(keys.name(old.ino, parent, name)) is not None:
                    self._new[found] = _File(parent, new)

    def _detach_from_writer(self, version: Version, file: Attr) -> None:
        """Give a version a copy of its file, which a program has kept open since its removal and is now writing."""
        txn, key = self._txn, version.object_key
        entry = object_index.at(txn, key, version.entry_ns)
        assert entry is not None
        copy = keeping.sealed_copy(txn, txn.initial, file, version.parent)
        _keep_etag(txn, file, copy)
        versions.remove(txn, version)
        versions.add(txn, replace(version, id=copy.ino, attr=replace(copy, project=version.attr.project)))
        object_index.put(txn, key, replace(entry, ino=copy.ino))

    def change(self, key: ObjectKey, old: _File | None, new: _File | None) -> ObjectVersion:
        """Record that a key's file has changed from `old` to `new`, and return the version or marker for that."""
        txn, keeper, original = self._txn, self._keeper, self._keeper.original
        if original is None:
            is_null = object_index.status(txn, key.bucket) is Versioning.SUSPENDED
        else:
            is_null = original.id == NULL_VERSION
        last = object_index.newest(txn, key) if old is None else object_index.current(txn, key, old.attr)
        time_ns = max(keeper.now_ns if original is None else original.time_ns, 1 if last is None else last.time_ns + 1)
        is_in_place = old is not None and new is not None and old.attr.ino == new.attr.ino
        # Lifecycle rules count from this time, so a wall clock that is behind theirs must not age the old version.
        ended_ns = max(time_ns, lifecycle_queue.get_clock(txn) * 10**9 if original is None else 0)
        if last is not None and old is None:
            object_index.put(txn, key, replace(last, ended_ns=ended_ns))
        elif last is not None and old is not None:
            if is_null and last.id == NULL_VERSION:
                object_index.destroy(txn, key, last)
            elif is_in_place and self._is_overwritten(key.bucket, last, old.attr):
                self._set_lock(last.ino, None)  # the next draft gets its own
                object_index.destroy(txn, key, last)
            else:
                reason = Reason.DELETED if new is None else Reason.REPLACED
                kept = self._keep(key, old, reason, last.time_ns)
                object_index.put(txn, key, replace(last, ino=kept.id, ended_ns=ended_ns, is_draft=False))
        if is_null and (null := object_index.find(txn, key, NULL_VERSION)) is not None:
            destroy_noncurrent(keeper, key, null)
        return self._begin(key, None if new is None else new.attr, time_ns, original, is_null, is_in_place)

    def _is_overwritten(self, bucket: InodeId, version: ObjectVersion, file: Attr) -> bool:
        """Return whether a write in place discards the version that it changes."""
        txn, now_ns = self._txn, self._keeper.now_ns
        if not version.is_draft:
            return False
        if file.lock is not None:
            default = buckets.get_settings(txn, bucket).config.object_lock or LockConfiguration()
            if not (object_lock.is_renewed(file.lock, default, now_ns) and object_lock.has_only_gained_data(txn, file)):
                return False
        return not file.size or (now_ns - version.time_ns < SETTLED_NS and file.ino not in self._keeper.emptied)

    def _begin(
        self, key: ObjectKey, file: Attr | None, time_ns: int, original: Original | None, is_null: bool,
        is_in_place: bool,
    ) -> ObjectVersion:  # fmt: skip
        """Add the newest version of a key, which is a marker if there is no `file`."""
        txn = self._txn
        if is_null or original is not None:
            version_id = NULL_VERSION if original is None else original.id
        else:
            unique = (txn.number,) if file is None else (file.ino, file.version)
            version_id = object_index.new_id(time_ns, records.encode(unique))
        is_created = file is not None and self._keeper.is_mount and txn.before(keys.inode(file.ino)) is None
        made = ObjectVersion(version_id, time_ns, MARKER if file is None else file.ino, 0, is_in_place or is_created)
        object_index.put(txn, key, made)
        if file is not None:
            self._lock_new(key.bucket, file)
        return made

    def _lock_new(self, bucket: InodeId, file: Attr) -> None:
        """Give a new version the lock that was requested or its bucket's default, in place of any that it brings."""
        txn, keeper = self._txn, self._keeper
        if (configuration := buckets.get_settings(txn, bucket).config.object_lock) is None and file.lock is None:
            return
        if file.lock is not None and file.nlink > 1:
            before = records.find_attr(txn.initial, file.ino)
            if before is not None and before.version == file.version:  # another key may have this version and lock
                return
        if configuration is None or keeper.original is not None:  # an imported version keeps the lock that it had
            configuration = LockConfiguration()
        self._set_lock(file.ino, object_lock.new_lock(txn, configuration, keeper.lock or NewLock(), keeper.now_ns))

    def _unlock_if_moved_out(self, ino: InodeId) -> None:
        """Remove the lock from a file that has left the versioned buckets. Its last version there has a copy."""
        txn = self._txn
        is_named = records.named_attr(txn, ino).nlink > 0
        if is_named and not any(object_index.enclosing(txn, parent) for parent, _ in records.scan_names(txn, ino)):
            self._set_lock(ino, None)

    def _set_lock(self, ino: InodeId, lock: ObjectLock | None) -> None:
        if (file := records.named_attr(self._txn, ino)).lock != lock:
            records.put_attr(self._txn, replace(file, lock=lock))

    def _keep(self, key: ObjectKey, old: _File, reason: Reason, entry_ns: int) -> Version:
        """Make a permanent version of a file or directory as it was before the transaction."""
        txn, keeper, (parent, attr), name = self._txn, self._keeper, old, key.key.rpartition(b"/")[2]
        last = next(versions.scan_name(txn, parent, name), None)
        if last is not None and last.file == attr.ino and txn.before(keys.version_id(last.id)) is None:
            if attr.is_dir or (last.owns_inode and last.attr.version == attr.version):  # keeping.py has just made it
                _keep_etag(txn, attr, last.attr)
                return versions.make_permanent(txn, last, key.bucket, entry_ns)
            versions.drop(txn, last)
        if not attr.is_dir:
            now = records.named_attr(txn, attr.ino)
            if now.nlink or now.version != attr.version or versions.is_kept(txn, attr.ino):
                attr = keeping.sealed_copy(txn, txn.initial, attr, parent)
                _keep_etag(txn, old.attr, attr)
        time_ns = keeper.now_ns if last is None else max(keeper.now_ns, last.time_ns + 1)
        made = keeping.describe_removed(keeper, parent, name, attr, reason, time_ns)
        made = replace(made, bucket=key.bucket, entry_ns=entry_ns)
        versions.add(txn, made)
        if not attr.is_dir:
            object_index.add_charge(txn, key.bucket, attr.project, attr.allocated)
        return made


def _require_unused(is_unused: bool) -> None:
    if not is_unused:
        raise NotPermitted("cannot remove a versioned bucket that is not empty: delete all its versions over S3 first")


def _keep_etag(txn: Txn, file: Attr, copy: Attr) -> None:
    """Give the copy of a version the same ETag, even if that was derived from the number of the inode."""
    if copy.ino != file.ino:
        put_description(txn, copy, describe(txn.initial, file), None)


def destroy_noncurrent(keeper: Keeper, key: ObjectKey, version: ObjectVersion) -> None:
    """Destroy a marker or a permanent version. If it is the newest, the caller makes the next one current."""
    object_index.destroy(keeper.txn, key, version)
    if not version.is_marker:
        release(keeper, versions.get(keeper.txn, version.ino))
