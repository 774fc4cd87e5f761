"""GetBucketVersioning and PutBucketVersioning, and the headers that name a version."""

from __future__ import annotations

import msgspec
from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import document, fields, malformed
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.lifecycle import expiry_headers
from dfslib.gateway.s3.request import Request
from dfslib.wire.bucket_config import Versioning
from dfslib.wire.objects import NULL_VERSION, ORIGINAL_ID_HEADER, ORIGINAL_TIME_HEADER, Found, Original, Written
from dfslib.wire.undecodable import UNDECODABLE


async def get_versioning(cluster: Cluster, request: Request) -> web.Response:
    status = (await get_config(cluster, request, "versioning")).versioning
    return document("VersioningConfiguration", fields(Status=None if status is None else status.value))


async def put_versioning(cluster: Cluster, request: Request) -> web.Response:
    given = {one.tag: (one.text or "").strip() for one in await read_document(request, "VersioningConfiguration")}
    status = given.pop("Status", None)
    if given.pop("MfaDelete", "Disabled") != "Disabled":
        raise not_implemented("MFA delete")
    if given.pop("ExcludeFolders", "false") not in ("true", "false") or given:  # directories are never versioned
        raise not_implemented(f"{next(iter(given), 'ExcludeFolders')!r:.60} in the versioning of a bucket")
    if status not in tuple(Versioning):
        raise malformed("its Status must be Enabled or Suspended")
    await set_config(cluster, request, versioning=Versioning(status))
    return web.Response()


def original_of(request: Request) -> Original | None:
    """Return the id and time that an import gives the version which this request makes. Raises S3Error."""
    if (version_id := request.headers.get(ORIGINAL_ID_HEADER)) is None:
        return None
    given = (version_id, request.headers.get(ORIGINAL_TIME_HEADER))
    try:
        return msgspec.convert(given, Original, strict=False)
    except UNDECODABLE:
        raise S3Error("InvalidArgument", f"{ORIGINAL_ID_HEADER} or {ORIGINAL_TIME_HEADER} is not valid") from None


def version_headers(result: Found | Written) -> dict[str, str]:
    """Return the headers for the version that a request has read, changed or deleted."""
    headers = {"x-amz-version-id": result.version_id} if result.version_id else {}
    return headers | {"x-amz-delete-marker": "true"} if result.is_marker else headers


def new_version_headers(written: Written) -> dict[str, str]:
    """Return the headers for a new object. As in S3, it has no version id while versioning is suspended."""
    return expiry_headers(written.expiry) | ({} if written.version_id == NULL_VERSION else version_headers(written))
