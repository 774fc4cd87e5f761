"""Creates, lists, describes and deletes buckets."""

from __future__ import annotations

from typing import Final

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import Exists
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import documents
from dfslib.gateway.s3.bodies import read_bytes
from dfslib.gateway.s3.documents import OWNER, document, element, fields, timestamp
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.object_lock import is_true
from dfslib.gateway.s3.request import Request
from dfslib.wire import objects as wire
from dfslib.wire.buckets import is_bucket_name
from dfslib.wire.s3_actions import Action

_REGION: Final = "us-east-1"
"""The region that clients assume when a location is empty. A request may be signed for any region."""
_PAGE: Final = 10_000
_NAME_MAX: Final = 63
_SHORT_BYTES: Final = 64 << 10
OWNER_ACLS: Final = ("bucket-owner-full-control", "bucket-owner-read")
BUCKET_ACLS: Final = dict.fromkeys(("", *OWNER_ACLS), wire.BucketAcl.PRIVATE) | {
    one.value: one for one in wire.BucketAcl
}


async def find_bucket(cluster: Cluster, request: Request) -> wire.FoundBucket:
    return await cluster.namenode.call(request.caller, wire.FindBucket(request.name), wire.FoundBucket)


async def list_buckets(cluster: Cluster, request: Request) -> web.Response:
    limit = request.number("max-buckets", _PAGE) if "max-buckets" in request.query else None
    prefix, token = (request.query.get(name, "") for name in ("prefix", "continuation-token"))
    if limit == 0 or not all(text.isascii() and len(text) <= _NAME_MAX for text in (prefix, token)):
        raise S3Error("InvalidArgument", "max-buckets, prefix or continuation-token is not valid")
    found: list[wire.FoundBucket] = []
    after: str | None = token
    while after is not None and (limit is None or len(found) <= limit):
        page = await cluster.namenode.call(request.caller, wire.ListBuckets(after, prefix, _PAGE), wire.Buckets)
        found, after = found + page.buckets, page.resume
    listed = found[:limit]
    buckets = (element("Bucket", fields(Name=one.name, CreationDate=timestamp(one.created_ns))) for one in listed)
    return document(
        "ListAllMyBucketsResult",
        fields(Owner=OWNER),
        element("Buckets", *buckets),
        fields(ContinuationToken=listed[-1].name if len(listed) < len(found) else None, Prefix=prefix or None),
    )


async def create(cluster: Cluster, request: Request) -> web.Response:
    """Create a bucket. As in S3's first region, creating one that exists succeeds and changes nothing."""
    if not is_bucket_name(request.name.bucket):
        raise S3Error("InvalidBucketName", "a bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens")
    if data := await read_bytes(request, _SHORT_BYTES):
        configuration = await documents.parse(data, "CreateBucketConfiguration")
        if other := next((one.tag for one in configuration if one.tag != "LocationConstraint"), None):
            raise not_implemented(f"{other} in the configuration of a bucket")
    if (acl := BUCKET_ACLS.get(canned := request.headers.get("x-amz-acl", ""))) is None:
        raise not_implemented(f"the ACL {canned!r:.60}")
    has_lock = is_true(request.headers, "x-amz-bucket-object-lock-enabled")
    call = wire.CreateBucket(request.name, acl is not wire.BucketAcl.PRIVATE, has_lock)
    try:
        await cluster.namenode.call(request.caller, call, wire.Written)
    except Exists as error:
        raise S3Error("BucketAlreadyExists", error.message) from None
    if acl is wire.BucketAcl.PUBLIC_READ_WRITE:
        caller = replace(request.caller, action=Action.PUT_BUCKET_ACL)
        await cluster.namenode.call(caller, wire.SetBucketAcl(request.name, acl), wire.Written)
    return web.Response(headers={"Location": f"/{request.name.bucket}"})


async def delete(cluster: Cluster, request: Request) -> web.Response:
    await cluster.namenode.call(request.caller, wire.DeleteBucket(request.name), wire.Written)
    return web.Response(status=204)


async def head(cluster: Cluster, request: Request) -> web.Response:
    await find_bucket(cluster, request)
    return web.Response(headers={"x-amz-bucket-region": _REGION})


async def get_location(cluster: Cluster, request: Request) -> web.Response:
    await find_bucket(cluster, request)
    return document("LocationConstraint")
