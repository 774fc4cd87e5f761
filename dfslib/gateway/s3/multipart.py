"""Multipart uploads. The namenode holds all their state, so their requests may go to different gateways."""

from __future__ import annotations

import re
from hashlib import md5
from itertools import pairwise
from typing import Final
from xml.etree.ElementTree import Element

from aiohttp import web

from dfslib.errors import AccessDenied, NoSuchUpload, NotFound, SourceChanged
from dfslib.gateway.downloads import retry_if_replaced
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import checksums, metadata
from dfslib.gateway.s3.acls import object_acl
from dfslib.gateway.s3.bodies import Body, read_document
from dfslib.gateway.s3.documents import OWNER, document, element, fields, malformed, timestamp
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.object_lock import lock_in_headers
from dfslib.gateway.s3.reading import part_number
from dfslib.gateway.s3.request import Request, check_key, parse_number, to_text
from dfslib.gateway.s3.versioning import new_version_headers, original_of
from dfslib.gateway.s3.writing import COPY_SOURCE, checksum_fields, checksum_of, with_source
from dfslib.model import InodeId
from dfslib.wire import objects as wire
from dfslib.wire.objects import (
    PART_BYTES_MAX,
    PARTS_MAX,
    Description,
    Found,
    Multipart,
    Name,
    Part,
    PartList,
    Parts,
    Written,
)

_ID: Final = re.compile(r"(\d{1,18})-([0-9a-f]{32})", re.ASCII)
_COPY_RANGE: Final = re.compile(r"bytes=(\d{1,18})-(\d{1,18})", re.ASCII)
_PART_BYTES_MIN: Final = 5 << 20
_PAGE: Final = 1000


def parse_upload_id(text: str) -> wire.UploadId:
    if (found := _ID.fullmatch(text)) is None:
        raise S3Error("NoSuchUpload", "the upload id is not one that this cluster has issued")
    return wire.UploadId(InodeId(int(found[1])), bytes.fromhex(found[2]))


def _upload_of(request: Request) -> wire.UploadId:
    return parse_upload_id(request.query["uploadId"])


async def _list(cluster: Cluster, request: Request, after: int = 0, limit: int = 0) -> Parts:
    call = wire.ListParts(request.name, _upload_of(request), after, limit)
    return await cluster.namenode.call(request.caller, call, Parts)


def _checksum_type(settings: Multipart) -> str | None:
    return None if not settings.algorithm else checksums.COMPOSITE if settings.is_composite else checksums.FULL_OBJECT


async def create(cluster: Cluster, request: Request) -> web.Response:
    name, headers, nonce = request.name, request.headers, cluster.uploads.new_nonce()
    check_key(name.key, is_new=True)
    algorithm = checksums.parse_algorithm(headers.get("x-amz-checksum-algorithm", ""))
    is_composite = checksums.is_composite(algorithm, headers.get(checksums.TYPE_HEADER, ""))
    acl = await object_acl(cluster, request)
    settings = Multipart(
        metadata.stored_headers(headers),
        metadata.tags_in_header(headers),
        algorithm,
        is_composite,
        acl,
        lock_in_headers(headers),
    )
    written = await cluster.namenode.call(request.caller, wire.BeginMultipart(name, nonce, settings), Written)
    kind = _checksum_type(settings)
    return document(
        "InitiateMultipartUploadResult",
        fields(Bucket=name.bucket, Key=to_text(name.key), UploadId=str(wire.UploadId(written.ino, nonce))),
        headers={"x-amz-checksum-algorithm": algorithm, checksums.TYPE_HEADER: kind} if kind else None,
    )


async def put_part(cluster: Cluster, request: Request) -> web.Response:
    if COPY_SOURCE in request.headers:
        return await with_source(cluster, request, _copy_part)
    name, number, upload = request.name, part_number(request), _upload_of(request)
    body = Body.of(request, PART_BYTES_MAX)
    algorithm = (await _list(cluster, request)).settings.algorithm
    body.compute(algorithm)

    def commit(source: wire.Source) -> wire.PutPart:
        return wire.PutPart(name, upload, source, Part(number, body.received, body.md5, body.checksum(algorithm)))

    target = wire.Prepare(name, body.size or 0, upload=upload, number=number)
    await cluster.uploads.store(request.caller, target, body.pieces(), commit, is_sized=body.size is not None)
    shown = {checksums.header_of(one): body.checksum(one) for one in (algorithm, body.algorithm) if one}
    return web.Response(headers={"ETag": f'"{body.md5}"', **shown})


async def _copy_part(cluster: Cluster, request: Request, source: Name, found: Found) -> web.Response:
    number, span = part_number(request), _copied_range(request, found.size)
    algorithm = (await _list(cluster, request)).settings.algorithm
    etag = found.description.etag
    if len(span) != found.size or "-" in etag:  # its MD5 is not known without reading it, and no client needs that
        etag = _md5(f"{etag}/{span.start}/{span.stop}".encode())
    checksum = await checksum_of(cluster, request.caller, source, found, span, algorithm)
    copied = wire.Copied(source, found.attr.ino, found.attr.version, span.start, span.stop)
    call = wire.PutPart(request.name, _upload_of(request), copied, Part(number, len(span), etag, checksum))
    written = await cluster.namenode.call(request.caller, call, Written)
    described = fields(LastModified=timestamp(written.mtime_ns), ETag=f'"{etag}"')
    return document("CopyPartResult", described, checksum_fields(algorithm, checksum))


def _copied_range(request: Request, size: int) -> range:
    span, header = range(size), request.headers.get(f"{COPY_SOURCE}-range")
    if header is not None:
        if (found := _COPY_RANGE.fullmatch(header)) is None or int(found[1]) > int(found[2]):
            raise S3Error("InvalidArgument", f"{COPY_SOURCE}-range must be bytes=FIRST-LAST")
        span = range(int(found[1]), int(found[2]) + 1)
    if span.stop > size:
        raise S3Error("InvalidRange", f"the range is outside the source, which has {size} bytes")
    if len(span) > PART_BYTES_MAX:
        raise S3Error("EntityTooLarge", f"a part can have at most {PART_BYTES_MAX} bytes")
    return span


def _md5(data: bytes) -> str:
    return md5(data, usedforsecurity=False).hexdigest()


async def complete(cluster: Cluster, request: Request) -> web.Response:
    name, upload = request.name, _upload_of(request)
    await cluster.namenode.call(request.caller, wire.FindBucket(name), wire.FoundBucket)  # before a long document
    listed = (await read_document(request, "CompleteMultipartUpload", with_checksum=False)).findall("Part")
    if not 0 < len(listed) <= PARTS_MAX:
        raise malformed(f"it must list 1 to {PARTS_MAX} parts")
    try:
        description, written = await retry_if_replaced(request, lambda: _join(cluster, request, listed))
    except SourceChanged as error:
        raise S3Error("InvalidPart", error.message) from None
    except NoSuchUpload as error:  # this may be a retry of a request whose response was lost
        try:
            found = await cluster.namenode.call(request.caller, wire.Find(name), Found)
        except (NotFound, AccessDenied):
            raise error from None
        description, written = found.description, Written(version_id=found.version_id)
        if description.upload != str(upload):
            raise
    return document(
        "CompleteMultipartUploadResult",
        fields(
            Location=request.location(name), Bucket=name.bucket, Key=to_text(name.key), ETag=f'"{description.etag}"'
        ),
        checksum_fields(description.algorithm, description.checksum),
        fields(ChecksumType=checksums.type_of(description.checksum) if description.checksum else None),
        headers=new_version_headers(written),
    )


async def _join(cluster: Cluster, request: Request, listed: list[Element]) -> tuple[Description, Written]:
    page = await _list(cluster, request, 0, _PAGE)
    stored, settings, version = {part.number: part for part in page.parts}, page.settings, page.version
    while page.more:
        page = await _list(cluster, request, page.parts[-1].number, _PAGE)
        stored.update((part.number, part) for part in page.parts)
    parts = _chosen_parts(listed, stored, settings.algorithm)
    checksum = settings.algorithm and checksums.join_checksums(
        settings.algorithm, parts, composite=settings.is_composite
    )
    _require_stated(request, settings, checksum, sum(part.size for part in parts))
    etag = f"{_md5(b''.join(bytes.fromhex(part.etag) for part in parts))}-{len(parts)}"
    upload = _upload_of(request)
    description = Description(etag, settings.algorithm, checksum, settings.headers, settings.tags, str(upload))
    sums = [part.checksum for part in parts] if all(part.checksum for part in parts) else []
    joined = wire.Joined(
        upload, version, [part.number for part in parts], PartList([part.size for part in parts], sums)
    )
    guard = metadata.write_guard(request.headers)
    put = wire.Put(
        request.name, joined, description, guard, acl=settings.acl, original=original_of(request), lock=settings.lock
    )
    return description, await cluster.namenode.call(request.caller, put, Written, is_long=True)


def _chosen_parts(listed: list[Element], stored: dict[int, Part], algorithm: str) -> list[Part]:
    numbers = [parse_number(one.findtext("PartNumber", "").strip(), "PartNumber") for one in listed]
    if any(first >= second for first, second in pairwise(numbers)):
        raise S3Error("InvalidPartOrder", "the parts must be listed in ascending order, each once")
    parts = []
    for number, one in zip(numbers, listed, strict=True):
        part = stored.get(number)
        if part is None or metadata.parse_etags(one.findtext("ETag")) != (part.etag,):
            raise S3Error("InvalidPart", f"part {number} has not been uploaded, or has another ETag")
        if algorithm and one.findtext(f"Checksum{algorithm}") not in (None, "", part.checksum):
            raise S3Error("InvalidPart", f"part {number} has another checksum")
        parts.append(part)
    if small := next((part for part in parts[:-1] if part.size < _PART_BYTES_MIN), None):
        raise S3Error("EntityTooSmall", f"part {small.number} has less than 5 MiB, which only the last part may")
    return parts


def _require_stated(request: Request, settings: Multipart, checksum: str, size: int) -> None:
    """Raise S3Error unless the object has the checksum and the size that the request states, if it does."""
    algorithm, stated = checksums.stated_checksum(request.headers)
    if algorithm and algorithm != settings.algorithm:
        raise S3Error("InvalidRequest", f"the upload was not created with the checksum algorithm {algorithm}")
    if algorithm and stated not in (checksum, checksum.partition("-")[0]):
        raise S3Error("BadDigest", f"the object does not match its {algorithm} checksum")
    if parse_number(request.headers.get("x-amz-mp-object-size", str(size)), "x-amz-mp-object-size") != size:
        raise S3Error("InvalidRequest", f"the parts have {size} bytes, unlike what x-amz-mp-object-size states")


async def abort(cluster: Cluster, request: Request) -> web.Response:
    await cluster.namenode.call(request.caller, wire.Abort(request.name, _upload_of(request)), Written)
    return web.Response(status=204)


async def list_parts(cluster: Cluster, request: Request) -> web.Response:
    after, limit = (
        min(PARTS_MAX, request.number("part-number-marker", 0)),
        min(_PAGE, request.number("max-parts", _PAGE)),
    )
    found = await _list(cluster, request, after, limit)
    algorithm = found.settings.algorithm
    page = fields(
        Bucket=request.name.bucket,
        Key=to_text(request.name.key),
        UploadId=request.query["uploadId"],
        Initiator=OWNER,
        Owner=OWNER,
        StorageClass="STANDARD",
        ChecksumAlgorithm=algorithm or None,
        ChecksumType=_checksum_type(found.settings),
        PartNumberMarker=after,
        NextPartNumberMarker=found.parts[-1].number if found.parts else after,
        MaxParts=limit,
        IsTruncated=found.more and limit > 0,
    )
    parts = (
        element(
            "Part",
            fields(PartNumber=part.number, LastModified=timestamp(part.time_ns), ETag=f'"{part.etag}"', Size=part.size),
            checksum_fields(algorithm, part.checksum),
        )
        for part in found.parts
    )
    return document("ListPartsResult", page, *parts)
