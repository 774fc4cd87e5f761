"""Lists the versions and delete markers of a bucket, from any one on, in time that does not depend on the position.

It merges the bucket's index with its tree, which has the null versions that are in no index.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from typing import Final

from dfslib.errors import InvalidArgument, NameTooLong, NoSuchBucket, NotADirectory, NotFound
from dfslib.model import FileType, InodeId
from dfslib.namenode.api.s3.listing import EXAMINED_MAX, RESTART_COST, describe_entry, walk
from dfslib.namenode.operations.by_path.literal import get_bucket
from dfslib.namenode.operations.by_path.versioned import former_directories
from dfslib.security.modes import LIST, may, require
from dfslib.tree import object_index, records, versions
from dfslib.tree.exports import require_entries
from dfslib.tree.object_index import ObjectKey, ObjectVersion
from dfslib.tree.operations.operation import Query, unrestricted, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.records import Dentry
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import objects as wire
from dfslib.wire.objects import NULL_VERSION, Listed, ListedVersion, VersionListing, key_after_prefix

_MARKERS_SKIPPED_MAX: Final = 8

_Rows = Iterator[tuple[bytes, ObjectVersion | Dentry]]


class ListVersions(Query[VersionListing], frozen=True):
    """Return a page of versions and common prefixes. `place` is the deepest directory of them all, and may be gone.

    What is in directories that the user may not list, or could not list then, is left out. Raises NoSuchBucket,
    AccessDenied, Exported.
    """

    place: ByPath
    call: wire.ListVersions

    def read(self, txn: ReadTxn) -> VersionListing:
        bucket = get_bucket(txn, self.place.target.bucket).attr
        try:
            top = self.place.attr(txn)
        except NoSuchBucket:
            raise
        except (InvalidArgument, NameTooLong):  # no key has such a prefix
            return VersionListing([], None)
        except (NotFound, NotADirectory):
            top = None
        if top is not None and top.is_dir:
            require(user_of(txn), top, LIST)
            require_entries(txn, top.ino)
        return _Lister(txn, bucket.ino, top.ino if top is not None and top.is_dir else None, self.call).run()


class _Lister:
    def __init__(self, txn: ReadTxn, bucket: InodeId, top: InodeId | None, call: wire.ListVersions) -> None:
        self._txn = txn
        self._bucket = bucket
        self._top = top
        self._call = call
        self._user = user_of(txn)
        self._listable: dict[bytes, bool] = {}

    def run(self) -> VersionListing:
        call, prefix, delimiter = self._call, self._call.name.key, self._call.delimiter
        start, after = (call.start, call.after) if call.start >= prefix else (prefix, "")
        found: list[ListedVersion] = []
        budget = EXAMINED_MAX
        while start.startswith(prefix):
            indexed = None
            for key, row in self._rows(start, after):
                if not key.startswith(prefix):
                    return VersionListing(found, None)
                if isinstance(row, Dentry) and key == indexed:
                    continue
                if len(found) == call.limit or budget <= 0:
                    return VersionListing(found, start, after)
                budget -= 1
                if isinstance(row, Dentry):
                    start, after = key + b"\0", ""
                else:
                    start, after, indexed = key, row.id, key
                if (listed := self._describe(key, row)) is None:
                    continue
                if (cut := key.find(delimiter, len(prefix)) if delimiter else -1) < 0:
                    found.append(listed)
                    continue
                found.append(ListedVersion(Listed(common := key[: cut + len(delimiter)])))
                start, after, budget = key_after_prefix(common), "", budget - RESTART_COST - key.count(b"/")
                break
            else:
                break
        return VersionListing(found, None)

    def _rows(self, start: bytes, after: str) -> _Rows:
        """Yield the entries of the index and of the tree in the order of their keys, those of the index first."""
        rest: _Rows = iter(())
        if after and start and b"\0" not in start:
            key = ObjectKey(self._bucket, start)
            known = object_index.find(self._txn, key, after)
            before_ns = object_index.time_in(after) if known is None else known.time_ns  # it may have been deleted
            if after == NULL_VERSION or object_index.newest(self._txn, key) is not None:
                rest = ((key.key, one) for one in object_index.scan_key(self._txn, key, before_ns))
                start += b"\0"
        index = chain(rest, object_index.scan_bucket(self._txn, self._bucket, start))
        if self._top is None:
            return index
        tree = walk(self._txn, self._top, self._call.name.directory.key, start, is_deep=True)
        return merge(index, tree, key=itemgetter(0))

    def _describe(self, key: bytes, row: ObjectVersion | Dentry) -> ListedVersion | None:
        if isinstance(row, Dentry):
            listed = describe_entry(self._txn, key, row, self._user)
            return None if listed is None else ListedVersion(listed, NULL_VERSION, True)
        if self._user is not None and not self._may_see(key, row):
            return None
        if row.is_marker:
            return ListedVersion(Listed(key, mtime_ns=row.time_ns), row.id, not row.ended_ns)
        listed = describe_entry(self._txn, key, Dentry(row.ino, FileType.FILE), self._user)
        return None if listed is None else ListedVersion(listed, row.id, not row.ended_ns)

    def _may_see(self, key: bytes, entry: ObjectVersion) -> bool:
        """Return whether the user may list the directories of a version. A marker has those of the file below it."""
        if not self._may_list(key.rpartition(b"/")[0]):
            return False
        if entry.is_marker:
            older = object_index.scan_key(self._txn, ObjectKey(self._bucket, key), entry.time_ns)
            entry = next((one for one in islice(older, _MARKERS_SKIPPED_MAX) if not one.is_marker), entry)
        if entry.is_marker or not entry.ended_ns:
            return True
        former = former_directories(versions.get(self._txn, entry.ino))
        return all(may(self._user, one.attr, LIST) for one in former[max(0, self._depth - 1) :])

    @property
    def _depth(self) -> int:
        return self._call.name.key.count(b"/")

    def _may_list(self, path: bytes) -> bool:
        """Return whether the user may list those directories of a path that exist, from that of the prefix down."""
        if path not in self._listable:
            txn, here, is_open = unrestricted(self._txn), self._bucket, True
            for depth, name in enumerate(path.split(b"/") if path else (), 1):
                if (dentry := records.get_stored_dentry(txn, here, name)) is None:
                    break
                attr = records.named_attr(txn, here := dentry.ino)
                is_open &= depth < self._depth or not attr.is_dir or may(self._user, attr, LIST)
            self._listable[path] = is_open
        return self._listable[path]
