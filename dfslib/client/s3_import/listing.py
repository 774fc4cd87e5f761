"""Lists the versions of both buckets, and pairs them by key. Memory grows only with the versions of one key."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, NamedTuple
from xml.etree import ElementTree

from dfslib.client.s3_import.servers import Answer, Failed, Server
from dfslib.wire.objects import NULL_VERSION

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_PAGE: Final = 1000
_FIRST_PAGE_OF_KEY: Final = 10


class Version(NamedTuple):
    """A version of an object, or a delete marker. An object without versions has the id `null`."""

    key: str
    id: str
    time_ns: int
    size: int
    etag: str
    is_marker: bool

    @property
    def time_s(self) -> int:
        """Its time as precisely as every S3 server reports it."""
        return self.time_ns // 10**9


class Pair(NamedTuple):
    """The versions of a key at the source and in DFS, oldest first.

    If only DFS lists the key, `hidden_by` may be a key of the source that is one of its directories.
    """

    key: str
    source: list[Version]
    target: list[Version]
    hidden_by: str = ""

    @property
    def is_live(self) -> bool:
        return bool(self.source) and not self.source[-1].is_marker


class Bucket(NamedTuple):
    """A bucket on a server. One that never had versioning is used without version ids, which some servers lack."""

    server: Server
    name: str
    has_versions: bool = False

    def call(self, operation: str, **parameters: Any) -> Answer:
        return self.server.call(operation, Bucket=self.name, **parameters)

    def find(self, operation: str, **parameters: Any) -> Answer | None:
        return self.server.find(operation, Bucket=self.name, **parameters)

    def address(self, version: Version) -> dict[str, str]:
        """Return the parameters that select a version."""
        has_id = self.has_versions and not (version.key.endswith("/") and version.id == NULL_VERSION)
        return {"Key": version.key, "VersionId": version.id} if has_id else {"Key": version.key}

    def versions(self, prefix: str = "", limit: int = _PAGE) -> Iterator[Version]:
        """Yield all versions by key, and newest first. `limit` is the size of the first page. Raises Failed."""
        after: dict[str, str] = {}
        while True:
            if self.has_versions:
                page = self.call("list_object_versions", Prefix=prefix, MaxKeys=limit, **after)
                yield from _in_order(page)
                markers = {"KeyMarker": page.get("NextKeyMarker"), "VersionIdMarker": page.get("NextVersionIdMarker")}
            else:
                page = self.call("list_objects_v2", Prefix=prefix, MaxKeys=limit, **after)
                yield from (_version_of(one, is_marker=False) for one in page.get("Contents", ()))
                markers = {"ContinuationToken": page.get("NextContinuationToken")}
            if "IsTruncated" not in page:
                raise Failed(f"the answer of {self.server.name} is not an S3 listing")
            if not page["IsTruncated"]:
                return
            earlier, after, limit = after, {name: value for name, value in markers.items() if value}, _PAGE
            if not after or after == earlier:
                raise Failed(f"{self.server.name} does not say where its listing continues")

    def histories(self) -> Iterator[list[Version]]:
        """Yield the versions of each key, oldest first."""
        for _, versions in groupby(self.versions(), attrgetter("key")):
            yield list(versions)[::-1]

    def history(self, key: str) -> list[Version]:
        """Return the versions of one key, oldest first."""
        found = []
        for version in self.versions(key, _FIRST_PAGE_OF_KEY):
            if version.key != key:
                break
            found.append(version)
        return found[::-1]


def to_ns(moment: datetime) -> int:
    return (moment - _EPOCH) // timedelta(microseconds=1) * 1000


def _version_of(listed: Answer, *, is_marker: bool) -> Version:
    version_id, etag = listed.get("VersionId") or NULL_VERSION, listed.get("ETag", "").strip('"')
    size = listed.get("Size", 0)
    return Version(listed["Key"], version_id, to_ns(listed["LastModified"]), size, "" if is_marker else etag, is_marker)


def _in_order(page: Answer) -> Iterable[Version]:
    """Return the versions and delete markers of a page in one sequence.

    boto3 separates them, and times can be equal, so only the document has their order. Some servers separate them too.
    """
    kinds = {
        "Version": iter([_version_of(one, is_marker=False) for one in page.get("Versions", ())]),
        "DeleteMarker": iter([_version_of(one, is_marker=True) for one in page.get("DeleteMarkers", ())]),
    }
    tags = (one.tag.rpartition("}")[2] for one in ElementTree.fromstring(page["Document"]))
    listed = [next(kinds[tag]) for tag in tags if tag in kinds]
    runs = [list(run) for _, run in groupby(listed, attrgetter("is_marker"))]
    if len(runs) != 2:
        return listed
    current = {
        (one["Key"], one.get("VersionId") or NULL_VERSION)
        for one in (*page["Versions"], *page["DeleteMarkers"])
        if one.get("IsLatest")
    }
    return heapq.merge(*runs, key=lambda one: (one.key, (one.key, one.id) not in current, -one.time_ns))


def pairs(source: Bucket, target: Bucket) -> Iterator[Pair]:
    """Yield each key of either bucket. If the source lists a key out of order, it first appears as only in DFS."""
    targets, greatest = target.histories(), ""
    ahead = next(targets, None)
    for history in source.histories():
        key = history[0].key
        if key <= greatest:
            yield Pair(key, source.history(key), target.history(key))
            continue
        greatest, own = key, list[Version]()
        while ahead is not None and ahead[0].key <= key:
            if ahead[0].key == key:
                own = ahead
            else:
                yield Pair(ahead[0].key, [], ahead)
            ahead = next(targets, None)
        yield Pair(key, history, own)
    while ahead is not None:
        yield Pair(ahead[0].key, [], ahead)
        ahead = next(targets, None)


def with_hiding_keys(listed: Iterable[Pair]) -> Iterator[Pair]:
    """Fill in `hidden_by`. MinIO leaves `a/b` out of its listings while `a` has a version or a delete marker."""
    above: list[str] = []  # each is a prefix of the next
    for pair in listed:
        while above and not pair.key.startswith(above[-1]):
            above.pop()
        if pair.source:
            above.append(pair.key)
            yield pair
        else:
            yield pair._replace(hidden_by=next((key for key in above if pair.key.startswith(f"{key}/")), ""))


def files_and_directories_apart(listed: Iterable[Pair]) -> Iterator[Pair | None]:
    """Reorder keys so that `a` is never imported at the same time as `a/b`. None means to finish all earlier keys.

    DFS cannot hold both. If `a` is deleted, its history comes first. Otherwise it comes last, so that a conflict costs
    one object and not a whole tree.
    """
    held: list[tuple[Pair, bool]] = []  # each key is a prefix of the next; with whether keys below it have been seen

    def release() -> Iterator[Pair | None]:
        pair, has_tree = held.pop()
        yield from (None, pair) if has_tree else (pair,)

    for pair in listed:
        while held and not pair.key.startswith(held[-1][0].key):
            yield from release()
        for index, (above, _) in reversed(list(enumerate(held))):
            if pair.key.startswith(f"{above.key}/"):
                if above.is_live:
                    held[index] = (above, True)
                else:
                    del held[index]
                    yield from (above, None)
        held.append((pair, False))
    while held:
        yield from release()
