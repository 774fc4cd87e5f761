"""Checks the versions, their indexes and their counters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from dfslib.model import FileType, InodeId
from dfslib.tree import keys, records, versions
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.tree.versions import Held, Version


def check_versions(txn: ReadTxn) -> Iterator[Problem]:
    count, ranked, dependents, last = 0, 0, 0, records.last_inode(txn)
    held: defaultdict[InodeId, Held] = defaultdict(Held)
    for key, data in txn.scan(keys.VERSIONS, prefix_end(keys.VERSIONS)):
        version = versions.decode(data)
        count, ranked = count + 1, ranked + (not version.bucket)
        if key != keys.version(version.parent, version.name, version.time_ns) or version.id > last:
            yield Problem("version does not match its key, or has an id that was never allocated", version.id)
        is_ranked = txn.get(versions.ranked_key(version)) is not None
        if txn.get(keys.version_id(version.id)) != key or is_ranked == bool(version.bucket):
            yield Problem("version is missing from an index", version.id)
        if version.id != version.file:
            dependents += 1
            if txn.get(keys.dependent(version.file, version.id)) is None:
                yield Problem("version is missing from the index by file", version.id)
        yield from _check_inode(txn, version, held)
    for prefix, wanted in ((keys.VERSION_IDS, count), (keys.RANKED, ranked), (keys.DEPENDENTS, dependents)):
        if (extra := sum(1 for _ in txn.scan(prefix, prefix_end(prefix))) - wanted) > 0:
            yield Problem(f"an index of versions has {extra} keys without a version")
    stored = dict(versions.scan_held(txn))
    for project in sorted(stored.keys() | held.keys()):
        if (recorded := stored.get(project, Held())) != held[project]:
            yield Problem(f"versions are recorded as {recorded}, but add up to {held[project]}", project or None)
    for number, heir in records.scan_state(txn, keys.REAPED):
        ino = InodeId(number)
        if txn.get(keys.detached(ino)) is None or not (heir or versions.is_kept(txn, ino)):
            yield Problem("directory is listed as being kept, but is not detached or not a version", ino)


def _check_inode(txn: ReadTxn, version: Version, held: defaultdict[InodeId, Held]) -> Iterator[Problem]:
    """Check the inode that has a version's id, and add it to `held` if it is sealed."""
    attr = records.find_attr(txn, version.id)
    if not version.owns_inode:
        if attr is not None and txn.get(keys.reaped(version.id)) is None:
            yield Problem("version has the id of an inode that it does not keep", version.id)
    elif attr is None or attr.type is not FileType.FILE or attr.nlink:
        yield Problem("the file of a version is missing or has a name", version.id)
    elif txn.get(keys.orphan(attr.ino)) != (None if attr.is_sealed else records.encode(0)):
        yield Problem("the file of a version is being freed, or is neither sealed nor an orphan", version.id)
    elif attr.is_sealed:
        sums = held[attr.project]
        held[attr.project] = Held(sums.files + 1, sums.bytes + attr.allocated)
