"""Checks the indexes of versioned buckets against their trees and their permanent versions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

from dfslib.model import FileType, InodeId
from dfslib.tree import buckets, keys, object_index, records, versions
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.object_index import ObjectKey, ObjectVersion
from dfslib.tree.transactions.engine import ReadTxn, prefix_end


def check_objects(txn: ReadTxn) -> Iterator[Problem]:
    versioned = list(object_index.scan_versioned(txn))
    if bool(versioned) != object_index.any_versioned(txn):
        yield Problem("the flag for versioned buckets does not match their list")
    counts = Counter[str]()
    for bucket in versioned:
        is_set = object_index.status(txn, bucket) is buckets.get_settings(txn, bucket).config.versioning
        if not is_set or not is_in_tree(txn, bucket):
            yield Problem("a versioned bucket is not in the tree, or has other settings", bucket)
        for name, rows in groupby(object_index.scan_bucket(txn, bucket), itemgetter(0)):
            for index, (_, entry) in enumerate(rows):
                counts["entries"] += 1
                counts["ids"] += object_index.time_in(entry.id) != entry.time_ns
                counts["files"] += index > 0 and not entry.is_marker
                if (fault := _find_fault(txn, ObjectKey(bucket, name), entry, is_newest=not index)) is not None:
                    yield Problem(f"version {entry.id} of the key {name!r} {fault}", bucket)
    charges = Counter[tuple[InodeId, InodeId]]()
    for _, data in txn.scan(keys.VERSIONS, prefix_end(keys.VERSIONS)):
        if (version := versions.decode(data)).bucket and not version.attr.is_dir:
            counts["files"] -= 1
            charges[version.bucket, version.attr.project] += version.attr.allocated
    counts["entries"] -= sum(bool(data) for _, data in txn.scan(keys.OBJECT_VERSIONS, prefix_end(keys.OBJECT_VERSIONS)))
    counts["ids"] -= sum(1 for _ in txn.scan(keys.OBJECT_IDS, prefix_end(keys.OBJECT_IDS)))
    for what, count in counts.items():
        if count < 0:
            yield Problem(f"{-count} {what} of object versions belong to no key of a versioned bucket")
    if charges != Counter({(bucket, project): size for bucket, project, size in object_index.scan_charges(txn)}):
        yield Problem("the recorded sizes of the buckets' versions differ from their sums")


def _find_fault(txn: ReadTxn, key: ObjectKey, entry: ObjectVersion, *, is_newest: bool) -> str | None:
    if object_index.find(txn, key, entry.id) != entry:
        return "cannot be found by its id"
    if is_newest == bool(entry.ended_ns):
        return "is the newest and has ended, or neither"
    if is_newest:
        return None if entry.ino == _file_at(txn, key) else "is the newest, but is not what the tree has"
    if entry.is_marker:
        return None
    version = versions.find(txn, entry.ino)
    if version is None or not version.bucket or (version.object_key, version.entry_ns) != (key, entry.time_ns):
        return "has no permanent version"
    file = records.find_attr(txn, entry.ino)
    return None if file is not None and file.version == version.attr.version else "has changed or lost its file"


def _file_at(txn: ReadTxn, key: ObjectKey) -> InodeId:
    found = records.Dentry(key.bucket, FileType.DIRECTORY)
    for name in key.key.split(b"/"):
        if (below := records.get_stored_dentry(txn, found.ino, name)) is None:
            return object_index.MARKER
        found = below
    return found.ino if found.type is FileType.FILE else object_index.MARKER
