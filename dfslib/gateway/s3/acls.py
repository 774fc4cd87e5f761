"""The access control lists that DFS has: private, public-read and public-read-write."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import documents
from dfslib.gateway.s3.bodies import read_bytes
from dfslib.gateway.s3.buckets import BUCKET_ACLS, OWNER_ACLS, find_bucket
from dfslib.gateway.s3.documents import OWNER, OWNER_ID, Xml, document, element, fields, malformed
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.request import Request
from dfslib.wire import objects as wire
from dfslib.wire.objects import Acl, BucketAcl

_BYTES_MAX: Final = 64 << 10
_ALL_USERS: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
_GRANTS: Final[dict[frozenset[tuple[str, str]], str]] = {
    frozenset({(OWNER_ID, "FULL_CONTROL")}): Acl.PRIVATE,
    frozenset({(OWNER_ID, "FULL_CONTROL"), (_ALL_USERS, "READ")}): Acl.PUBLIC_READ,
    frozenset({(OWNER_ID, "FULL_CONTROL"), (_ALL_USERS, "READ"), (_ALL_USERS, "WRITE")}): BucketAcl.PUBLIC_READ_WRITE,
}


async def object_acl(cluster: Cluster, request: Request, canned: str | None = None) -> Acl | None:
    """Return the ACL for a supported canned one, by default that of the request's header. Raises S3Error.

    None leaves an object's mode as it is.
    """
    canned = request.headers.get("x-amz-acl", "") if canned is None else canned
    if not canned or canned == Acl.PRIVATE:
        return Acl.PRIVATE if canned else None
    if canned in (BucketAcl.PUBLIC_READ, BucketAcl.PUBLIC_READ_WRITE):  # in S3, WRITE on an object grants nothing
        return Acl.PUBLIC_READ
    if canned not in OWNER_ACLS:
        raise await _refusal(cluster, request, canned)
    return Acl.PRIVATE if (await find_bucket(cluster, request)).is_public else None


async def _refusal(cluster: Cluster, request: Request, canned: str) -> S3Error:
    """Return the error for an ACL that DFS does not have."""
    if canned == "authenticated-read" and (await find_bucket(cluster, request)).blocks_public_acls:
        return S3Error("AccessDenied", "the bucket's public access block forbids public ACLs")
    return not_implemented(f"the ACL {canned!r:.60}: use private, public-read or a bucket policy")


async def get_bucket_acl(cluster: Cluster, request: Request) -> web.Response:
    bucket = await find_bucket(cluster, request)
    return _described(["READ"] * bucket.is_public + ["WRITE"] * bucket.is_writable)


async def get_object_acl(cluster: Cluster, request: Request) -> web.Response:
    found = await cluster.namenode.call(request.caller, wire.Find(request.name, with_acl=True), wire.Found)
    return _described(["READ"] * found.is_public)


def _described(public: list[str]) -> web.Response:
    """Return the ACL that gives everyone the permissions `public`."""
    grants = [_grant("Group", fields(URI=_ALL_USERS), permission) for permission in public]
    grants.append(_grant("CanonicalUser", OWNER, "FULL_CONTROL"))
    return document("AccessControlPolicy", fields(Owner=OWNER), element("AccessControlList", *grants))


def _grant(kind: str, grantee: Xml, permission: str) -> Xml:
    named = Xml(f'<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">{grantee}</Grantee>')
    return element("Grant", named, fields(Permission=permission))


async def put_bucket_acl(cluster: Cluster, request: Request) -> web.Response:
    if (acl := BUCKET_ACLS.get(canned := await _requested(request))) is None:
        raise await _refusal(cluster, request, canned)
    await cluster.namenode.call(request.caller, wire.SetBucketAcl(request.name, acl), wire.Written)
    return web.Response()


async def put_object_acl(cluster: Cluster, request: Request) -> web.Response:
    acl = await object_acl(cluster, request, await _requested(request))
    if acl is None:
        await cluster.namenode.call(request.caller, wire.Find(request.name), wire.Found)
    else:
        await cluster.namenode.call(request.caller, wire.SetAcl(request.name, acl), wire.Written)
    return web.Response()


async def _requested(request: Request) -> str:
    """Return the canned ACL in a request's header, or the one that its document amounts to. Raises S3Error."""
    canned, data = request.headers.get("x-amz-acl", ""), await read_bytes(request, _BYTES_MAX)
    if bool(canned) == bool(data):
        raise malformed("the request needs either an AccessControlPolicy or the header x-amz-acl")
    if canned:
        return canned
    grants = frozenset(
        (one.findtext("Grantee/ID", "") or one.findtext("Grantee/URI", ""), one.findtext("Permission", ""))
        for one in (await documents.parse(data, "AccessControlPolicy")).iterfind("AccessControlList/Grant")
    )
    if grants not in _GRANTS:
        raise not_implemented("access control lists other than private and public-read")
    return _GRANTS[grants]
