"""The listings of a bucket: ListObjects in both versions, ListObjectVersions and ListMultipartUploads."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from typing import Final, NamedTuple
from urllib.parse import quote

from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import checksums
from dfslib.gateway.s3.documents import OWNER, Xml, document, element, fields, joined, timestamp
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.multipart import parse_upload_id
from dfslib.gateway.s3.request import Request, check_key, check_version_id, is_utf8, to_bytes, to_text
from dfslib.wire import objects as wire
from dfslib.wire.objects import Listed, Name

_PAGE: Final = 1000
_ENCODED: Final = "/encoded:"
"""Starts a marker in base64, for a name that is not UTF-8. No key starts with a slash."""
_AFTER_ALL_INODES: Final = (1 << 63) - 1


class _Query(NamedTuple):
    """The parameters that all listings share."""

    name: Name
    delimiter: bytes
    limit: int
    is_encoded: bool

    @classmethod
    def of(cls, request: Request, limit: str = "max-keys") -> _Query:
        encoding = request.query.get("encoding-type")
        if encoding not in (None, "url"):
            raise S3Error("InvalidArgument", "encoding-type must be url")
        name = Name(request.name.bucket, _key(request, "prefix"))
        return cls(name, _key(request, "delimiter"), min(_PAGE, request.number(limit, _PAGE)), encoding == "url")

    def shown(self, key: bytes) -> str:
        return Xml(quote(key)) if self.is_encoded else to_text(key)

    def marker(self, key: bytes) -> str:
        """Return the marker that resumes after `key`. Clients send it back as text, which must not change it."""
        return self.shown(key if is_utf8(to_text(key)) else _ENCODED.encode() + urlsafe_b64encode(key))

    def common_prefix(self, key: bytes) -> bytes | None:
        """Return the common prefix that stands for `key` in the listing, if any."""
        prefix, delimiter = self.name.key, self.delimiter
        cut = key.find(delimiter, len(prefix)) if delimiter and key.startswith(prefix) else -1
        return None if cut < 0 else key[: cut + len(delimiter)]

    def described(self) -> Xml:
        return fields(
            Prefix=self.shown(self.name.key),
            Delimiter=self.shown(self.delimiter) or None,
            EncodingType="url" if self.is_encoded else None,
        )

    def prefixes(self, keys: list[bytes]) -> Xml:
        return joined(*(element("CommonPrefixes", fields(Prefix=self.shown(key))) for key in keys))


def _key(request: Request, parameter: str) -> bytes:
    key = to_bytes(request.query.get(parameter, ""))
    check_key(key)
    return key


def _resumed(token: str) -> bytes:
    if not (key := checksums.decoded(token.replace("-", "+").replace("_", "/"))):
        raise S3Error("InvalidArgument", "the continuation token or marker is not one that a listing has returned")
    return key


def _marker(request: Request, parameter: str) -> bytes:
    text = request.query.get(parameter, "")
    return _resumed(text.removeprefix(_ENCODED)) if text.startswith(_ENCODED) else _key(request, parameter)


class _Page(NamedTuple):
    """`last` is the last key or common prefix if more follow, and otherwise None."""

    objects: list[Listed]
    prefixes: list[bytes]
    last: bytes | None


async def _list(cluster: Cluster, request: Request, query: _Query, after: bytes) -> _Page:
    common = query.common_prefix(after)
    start: bytes | None = wire.key_after_prefix(common) if common is not None else after and after + b"\0"
    found: list[Listed] = []
    while start is not None and len(found) <= query.limit:  # one more shows whether the page is the last
        call = wire.ListKeys(query.name, query.delimiter, start, query.limit + 1 - len(found))
        listing = await cluster.namenode.call(request.caller, call, wire.Listing)
        found, start = found + listing.keys, listing.resume
    page = found[: query.limit]
    last = page[-1].key if page and len(found) > len(page) else None
    return _Page([one for one in page if one.etag], [one.key for one in page if not one.etag], last)


def _objects(query: _Query, page: _Page, more: Xml) -> Xml:
    """Describe a page. This is written out because it runs for each key, and only the key needs escaping."""
    objects = [
        f"<Contents>{element('Key', query.shown(one.key))}<LastModified>{timestamp(one.mtime_ns)}</LastModified>"
        f'<ETag>"{one.etag}"</ETag><Size>{one.size}</Size><StorageClass>STANDARD</StorageClass>{more}</Contents>'
        for one in page.objects
    ]
    return Xml("".join(objects) + query.prefixes(page.prefixes))


async def list_objects(cluster: Cluster, request: Request) -> web.Response:
    if request.query.get("list-type") == "2":
        return await _list_objects_v2(cluster, request)
    query, marker = _Query.of(request), _marker(request, "marker")
    page = await _list(cluster, request, query, marker)
    return document(
        "ListBucketResult",
        fields(Name=query.name.bucket, Marker=query.shown(marker), MaxKeys=query.limit),
        query.described(),
        fields(IsTruncated=page.last is not None, NextMarker=None if page.last is None else query.marker(page.last)),
        _objects(query, page, fields(Owner=OWNER)),
    )


async def _list_objects_v2(cluster: Cluster, request: Request) -> web.Response:
    query, after, token = _Query.of(request), _key(request, "start-after"), request.query.get("continuation-token")
    page = await _list(cluster, request, query, _resumed(token) if token else after)
    return document(
        "ListBucketResult",
        fields(Name=query.name.bucket, MaxKeys=query.limit, KeyCount=len(page.objects) + len(page.prefixes)),
        query.described(),
        fields(
            StartAfter=query.shown(after) or None,
            ContinuationToken=token,
            IsTruncated=page.last is not None,
            NextContinuationToken=None if page.last is None else urlsafe_b64encode(page.last).decode(),
        ),
        _objects(query, page, fields(Owner=OWNER if request.query.get("fetch-owner") == "true" else None)),
    )


async def list_versions(cluster: Cluster, request: Request) -> web.Response:
    query, marker = _Query.of(request), _marker(request, "key-marker")
    id_marker = check_version_id(request.query.get("version-id-marker", ""))
    if id_marker and not marker:
        raise S3Error("InvalidArgument", "a version-id-marker needs a key-marker")
    start: bytes | None = marker + b"\0" if marker and not id_marker else marker
    after, found = id_marker, list[wire.ListedVersion]()
    if (common := query.common_prefix(marker)) is not None:
        start, after = wire.key_after_prefix(common), ""
    while start is not None and len(found) <= query.limit:  # one more shows whether the page is the last
        call = wire.ListVersions(query.name, query.delimiter, start, after, query.limit + 1 - len(found))
        listing = await cluster.namenode.call(request.caller, call, wire.VersionListing)
        found, start, after = found + listing.versions, listing.resume, listing.after
    page = found[: query.limit]
    last = page[-1] if page and len(found) > len(page) else None
    return document(
        "ListVersionsResult",
        fields(Name=query.name.bucket, MaxKeys=query.limit, KeyMarker=query.shown(marker)),
        fields(VersionIdMarker=id_marker, IsTruncated=last is not None),
        None
        if last is None
        else fields(NextKeyMarker=query.marker(last.listed.key), NextVersionIdMarker=last.id or None),
        query.described(),
        Xml("".join([_version(query, one) for one in page if one.id])),
        query.prefixes([one.listed.key for one in page if not one.id]),
    )


def _version(query: _Query, version: wire.ListedVersion) -> str:
    """Describe a version or a delete marker. Only the key needs escaping."""
    one = version.listed
    common = (
        f"{element('Key', query.shown(one.key))}<VersionId>{version.id}</VersionId>"
        f"<IsLatest>{'true' if version.is_latest else 'false'}</IsLatest>"
        f"<LastModified>{timestamp(one.mtime_ns)}</LastModified><Owner>{OWNER}</Owner>"
    )
    if not one.etag:
        return f"<DeleteMarker>{common}</DeleteMarker>"
    return (
        f'<Version>{common}<ETag>"{one.etag}"</ETag><Size>{one.size}</Size>'
        "<StorageClass>STANDARD</StorageClass></Version>"
    )


async def list_uploads(cluster: Cluster, request: Request) -> web.Response:
    query, marker = _Query.of(request, "max-uploads"), _key(request, "key-marker")
    id_marker = request.query.get("upload-id-marker", "") if marker else ""
    after = marker, parse_upload_id(id_marker).ino if id_marker else _AFTER_ALL_INODES
    found: list[wire.ListedUpload | bytes] = []
    common, more = query.common_prefix(marker), True
    while more and len(found) <= query.limit:
        page = await cluster.namenode.call(request.caller, wire.ListUploads(query.name, *after), wire.Uploads)
        more = page.more
        for one in page.uploads:
            previous, common, after = common, query.common_prefix(one.key), (one.key, one.upload.ino)
            if common is None or common != previous:
                found.append(one if common is None else common)
    listed = found[: query.limit]
    last = listed[-1] if listed else b""
    uploads = (
        element(
            "Upload",
            fields(Key=query.shown(one.key), UploadId=str(one.upload), Initiator=OWNER, Owner=OWNER),
            fields(StorageClass="STANDARD", Initiated=timestamp(one.began_ns)),
        )
        for one in listed
        if not isinstance(one, bytes)
    )
    return document(
        "ListMultipartUploadsResult",
        fields(
            Bucket=query.name.bucket,
            KeyMarker=query.shown(marker),
            UploadIdMarker=id_marker,
            NextKeyMarker=query.shown(last if isinstance(last, bytes) else last.key),
            NextUploadIdMarker="" if isinstance(last, bytes) else str(last.upload),
            MaxUploads=query.limit,
            IsTruncated=0 < len(listed) < len(found),
        ),
        query.described(),
        *uploads,
        query.prefixes([one for one in listed if isinstance(one, bytes)]),
    )
