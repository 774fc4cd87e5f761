"""Compares what is due in the lifecycle queue (tree/lifecycle_queue.py) with the rules, and deletes what has expired.

The comparison and the deletion happen in one transaction, so they see the current rules, content, tags and locks.
An expired file is deleted as S3 deletes it: a versioned bucket gets a marker, and any other keeps it in its history.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple

from dfslib.model import PATH_MAX, ROOT, Attr, FileType, InodeId
from dfslib.namenode.operations.by_path.prefixes import delete_object
from dfslib.tree import buckets, keys, object_index, records, versions
from dfslib.tree import lifecycle_queue as queue
from dfslib.tree.descriptions import derived_etag, describe, is_marker
from dfslib.tree.keeping import get_keeper
from dfslib.tree.lifecycle_queue import ARRIVED, CHANGED, Subject, Tracked, Walk
from dfslib.tree.lookup import Location
from dfslib.tree.object_index import ObjectKey, ObjectVersion
from dfslib.tree.object_lock import is_locked
from dfslib.tree.object_versions import destroy_noncurrent
from dfslib.tree.operations.operation import Done, Operation, unrestricted
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.lifecycle import DAY_S, Expiry, Lifecycle, Rule, current_expiry, marker_expiry, noncurrent_expiry
from dfslib.wire.objects import Name

RETRY_S: Final = 3600
"""The pause before another attempt at something that has expired but could not be deleted."""
_DELETE_COST: Final = 4
"""A deletion takes about as long as looking at this many subjects."""
_NAMES_MAX: Final = 16
"""The hard links of one file that are compared with the rules."""


class Expired(NamedTuple):
    """What a rule has deleted. `version_id` is empty for a current object."""

    bucket: str
    key: bytes
    version_id: str
    rule: str

    @property
    def fields(self) -> dict[str, str]:
        """Its description in a log."""
        key = self.key.decode("utf-8", "replace")
        return {"bucket": self.bucket, "key": key, "version": self.version_id or "current", "rule": self.rule}


class _Ruled(NamedTuple):
    """A bucket that has rules, and the prefix that a directory has in it."""

    name: str
    lifecycle: Lifecycle
    prefix: bytes = b""


def expiry_of(name: Name, attr: Attr, txn: ReadTxn) -> Expiry | None:
    """Return when an object expires, if it is the current version."""
    if txn.get(keys.LIFECYCLE) is None or not attr.nlink:
        return None
    if (bucket := buckets.find_bucket(txn := unrestricted(txn), name.bucket)) is None:
        return None
    lifecycle = buckets.get_settings(txn, bucket.attr.ino).config.lifecycle
    if lifecycle is None or not (rules := lifecycle.for_key(name.key)):
        return None
    subject = Subject(attr.ino)
    if txn.get(keys.due(ARRIVED, subject.id)) is not None:
        return _file_expiry(txn, rules, attr, attr.ctime_ns)
    return _file_expiry(txn, rules, attr, (queue.find_tracked(txn, subject) or Tracked()).arrived_ns)


def _file_expiry(txn: ReadTxn, rules: list[Rule], attr: Attr, arrived_ns: int) -> Expiry | None:
    """Return when a file expires. One that was moved here, restored, or copied with an old time is as new."""
    description = describe(txn, attr)
    written_ns = attr.version * 1000 if description.etag == derived_etag(attr) else 0
    modified_ns = attr.btime_ns if attr.is_dir else attr.mtime_ns
    since_ns = max(arrived_ns, written_ns, modified_ns)
    return current_expiry(rules, since_ns, 0 if attr.is_dir else attr.size, description.tags)


class Expire(Operation, frozen=True):
    """Handle up to `limit` subjects that are due at the time `now_s`, and list what that deletes in `expired`."""

    now_s: int
    limit: int
    expired: list[Expired]

    @property
    def is_long(self) -> bool:
        return True

    def run(self, txn: Txn, now_ns: int) -> Done:
        self.expired.clear()
        if queue.first_walk(txn) is None:  # or a file in a directory that has just arrived would keep its age
            # A wall clock that is behind the stored one must not make new files old.
            batch = _Batch(txn, self.now_s, max(now_ns, max(self.now_s, queue.get_clock(txn)) * 10**9), self.expired)
            for count, (due_s, subject) in enumerate(list(islice(queue.scan_due(txn, self.now_s), self.limit))):
                if count + _DELETE_COST * len(self.expired) >= self.limit:
                    break
                batch.handle(subject, due_s)
        return Done(None)


class _Batch:
    """One run of `Expire`."""

    def __init__(self, txn: Txn, now_s: int, wall_ns: int, expired: list[Expired]) -> None:
        self._txn = txn
        self._now_s = now_s
        self._wall_ns = wall_ns
        self._expired = expired
        self._buckets: dict[InodeId, _Ruled | None] = {}
        self._directories: dict[InodeId, list[_Ruled]] = {}

    def handle(self, subject: Subject, due_s: int) -> None:
        txn = self._txn
        txn.delete(keys.due(due_s, subject.id))
        if subject.key:
            queue.track(txn, subject, self._handle_version(subject, is_new=due_s == ARRIVED))
        else:
            known = queue.find_tracked(txn, subject) or Tracked()
            arrived_ns = self._wall_ns if due_s == ARRIVED else known.arrived_ns
            queue.track(txn, subject, self._handle_file(subject.ino, arrived_ns))

    def _bucket(self, directory: InodeId) -> _Ruled | None:
        """Return the bucket with this directory, if it has rules. One that has lost its name has none."""
        if directory not in self._buckets:
            lifecycle = buckets.get_settings(self._txn, directory).config.lifecycle
            name = None if lifecycle is None else buckets.name_of(self._txn, directory)
            self._buckets[directory] = None if lifecycle is None or name is None else _Ruled(name, lifecycle)
        return self._buckets[directory]

    def _above(self, directory: InodeId) -> list[_Ruled]:
        """Return the buckets with rules that hold a directory. Linked buckets can be inside others."""
        if directory not in self._directories:
            found, here, prefix = [], directory, b""
            while len(prefix) < PATH_MAX:
                if (bucket := self._bucket(here)) is not None:
                    found.append(bucket._replace(prefix=prefix))
                if here == ROOT or (place := next(records.scan_names(self._txn, here), None)) is None:
                    break
                here, prefix = place[0], place[1] + b"/" + prefix
            self._directories[directory] = found
        return self._directories[directory]

    def _keys_of(self, attr: Attr) -> Iterator[tuple[Location, _Ruled, bytes]]:
        for parent, name in list(islice(records.scan_names(self._txn, attr.ino), _NAMES_MAX)):
            for bucket in self._above(parent):
                yield Location(parent, name, attr), bucket, bucket.prefix + name + b"/" * attr.is_dir

    def _handle_file(self, ino: InodeId, arrived_ns: int) -> Tracked | None:
        """Delete a file if it has expired, and return what to remember of it."""
        txn = self._txn
        if (attr := records.find_attr(txn, ino)) is None:
            return None
        if not attr.nlink:
            if (kept := versions.find(txn, ino)) is not None and kept.bucket:  # its tags may have changed
                queue.enqueue(txn, Subject(*kept.object_key, kept.entry_ns), CHANGED)
            return None
        if attr.type is not FileType.FILE and not (attr.is_dir and is_marker(txn, ino)):
            return None
        is_covered, times = False, []
        for location, bucket, key in self._keys_of(attr):
            if not (rules := [rule for rule in bucket.lifecycle.for_key(key) if rule.days or rule.on_date]):
                continue
            is_covered = True
            if (expiry := _file_expiry(txn, rules, attr, arrived_ns)) is None:
                continue
            if expiry.time_s > self._now_s or attr.immutable:
                times.append(expiry.time_s if expiry.time_s > self._now_s else self._now_s + DAY_S)
                continue
            delete_object(txn, location, key.removesuffix(b"/").split(b"/"), 0, self._wall_ns)
            txn.end_step()
            self._expired.append(Expired(bucket.name, key, "", expiry.rule))
            return None if attr.is_dir or attr.nlink == 1 else Tracked(self._now_s, arrived_ns)
        return Tracked(min(times, default=None), arrived_ns) if is_covered else None

    def _handle_version(self, subject: Subject, *, is_new: bool) -> Tracked | None:
        """Destroy a noncurrent version or a lone marker if it has expired, and return what to remember of it."""
        txn, key = self._txn, ObjectKey(subject.ino, subject.key)
        if (bucket := self._bucket(key.bucket)) is None or not (rules := bucket.lifecycle.for_key(key.key)):
            return None
        if (version := object_index.at(txn, key, subject.time_ns)) is None:
            if (newest := object_index.newest(txn, key)) is not None and newest.is_marker:  # it may be alone now
                queue.enqueue(txn, Subject(*key, newest.time_ns), CHANGED)
            return None
        file = None if version.is_marker else records.named_attr(txn, version.ino)
        if version.ended_ns:
            expiry = self._noncurrent_expiry(key, version, file, rules, is_new=is_new)
        elif file is None and next(object_index.scan_key(txn, key, version.time_ns), None) is None:
            expiry = marker_expiry(rules, version.time_ns)
        else:
            return None
        if expiry is None:
            return None
        if expiry.time_s > self._now_s:
            return Tracked(expiry.time_s)
        if file is not None and file.lock is not None and is_locked(txn, file.lock):
            # A change of its lock queues it again.
            return None if file.lock.has_hold else Tracked(max(file.lock.until_us // 10**6, self._now_s + RETRY_S))
        destroy_noncurrent(get_keeper(), key, version)
        self._expired.append(Expired(bucket.name, key.key, version.id, expiry.rule))
        return None

    def _noncurrent_expiry(
        self, key: ObjectKey, version: ObjectVersion, file: Attr | None, rules: list[Rule], *, is_new: bool
    ) -> Expiry | None:
        """Return when a noncurrent version expires. If it is new, queue those that are no longer to be kept."""
        txn, newer = self._txn, 0
        if counts := {rule.noncurrent_kept for rule in rules if rule.noncurrent_kept}:
            noncurrent = islice(object_index.scan_key(txn, key), 1, max(counts) + 1)
            newer = len(list(takewhile(lambda one: one.time_ns > version.time_ns, noncurrent)))
            below = list(islice(object_index.scan_key(txn, key, version.time_ns), max(counts))) if is_new else []
            for count in sorted(count for count in counts if count <= len(below)):
                queue.enqueue(txn, Subject(*key, below[count - 1].time_ns), CHANGED)
        size, tags = (0, {}) if file is None else (file.size, describe(txn, file).tags)
        return noncurrent_expiry(rules, version.ended_ns, size, tags, newer)


def postpone_first(now_s: int, txn: Txn) -> None:
    """Move the first subject that is due out of the way of the others, because handling it has failed."""
    for due_s, subject in list(islice(queue.scan_due(txn, now_s), 1)):
        known = queue.find_tracked(txn, subject) or Tracked()
        txn.delete(keys.due(due_s, subject.id))
        queue.track(txn, subject, Tracked(now_s + RETRY_S, now_s * 10**9 if due_s == ARRIVED else known.arrived_ns))


def advance_walks(limit: int, txn: Txn) -> None:
    """Queue up to `limit` subjects of the unfinished walks."""
    while limit > 0 and (first := queue.first_walk(txn)) is not None:
        key, walk = first
        step = _walk_directory if key.startswith(keys.DIRECTORY_WALKS) else _walk_versions
        places = list(islice(step(txn, InodeId(keys.last_number(key)), walk), limit))
        if len(places) == limit:
            txn.put(key, records.encode(places[-1]))
        else:
            txn.delete(key)
        limit -= len(places) + 1


def _walk_directory(txn: Txn, directory: InodeId, walk: Walk) -> Iterator[Walk]:
    """Queue the next entries of a directory, and yield the state after each."""
    for name, dentry in records.scan_dentries(txn, directory, walk.after):
        queue.enqueue(txn, Subject(dentry.ino), walk.due_s)
        if dentry.type is FileType.DIRECTORY:
            queue.start_walk(txn, dentry.ino, walk.due_s)
        yield Walk(walk.due_s, name)


def _walk_versions(txn: Txn, bucket: InodeId, walk: Walk) -> Iterator[Walk]:
    """Queue the next entries of a versioned bucket, and yield the state after each."""
    rest = object_index.scan_key(txn, ObjectKey(bucket, walk.after), walk.before_ns) if walk.after else ()
    later = object_index.scan_bucket(txn, bucket, walk.after + b"\0" if walk.after else b"")
    for entries in (((walk.after, version) for version in rest), later):
        for key, version in entries:
            if version.ended_ns or version.is_marker:
                queue.enqueue(txn, Subject(bucket, key, version.time_ns), CHANGED)
            yield Walk(CHANGED, key, version.time_ns)
