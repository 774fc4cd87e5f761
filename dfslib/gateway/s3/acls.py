"""The access control lists that DFS has: private, and public-read in a public bucket."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from dfslib.errors import AccessDenied
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import documents
from dfslib.gateway.s3.bodies import read_bytes
from dfslib.gateway.s3.buckets import find_bucket
from dfslib.gateway.s3.documents import OWNER, OWNER_ID, Xml, document, element, fields, malformed
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.request import Request
from dfslib.wire import objects as wire
from dfslib.wire.objects import Acl

_BYTES_MAX: Final = 64 << 10
_ALL_USERS: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
_GRANTS: Final = {
    frozenset({(OWNER_ID, "FULL_CONTROL")}): Acl.PRIVATE,
    frozenset({(OWNER_ID, "FULL_CONTROL"), (_ALL_USERS, "READ")}): Acl.PUBLIC_READ,
}


async def object_acl(cluster: Cluster, request: Request, canned: str | None = None) -> Acl | None:
    """Return the ACL for a supported canned one, by default that of the request's header. Raises S3Error.

    None leaves an object's mode as it is.
    """
    canned = request.headers.get("x-amz-acl", "") if canned is None else canned
    if not canned or canned == Acl.PRIVATE:
        return Acl.PRIVATE if canned else None
    is_public = (await find_bucket(cluster, request)).is_public
    if canned != Acl.PUBLIC_READ:  # a `bucket-owner-` ACL
        return Acl.PRIVATE if is_public else None
    if not is_public:
        raise not_implemented("public objects in a private bucket: `dfs s3 bucket public` makes a whole bucket public")
    return Acl.PUBLIC_READ


async def get_acl(cluster: Cluster, request: Request) -> web.Response:
    if not request.caller.key:
        raise S3Error("AccessDenied", "the request is not signed")
    is_public = (await find_bucket(cluster, request)).is_public
    if request.name.key:
        await cluster.namenode.call(request.caller, wire.Find(request.name), wire.Found)
        is_public = is_public and await _may_anyone_read(cluster, request.name)
    grants = [_grant("CanonicalUser", OWNER, "FULL_CONTROL")]
    if is_public:
        grants.append(_grant("Group", fields(URI=_ALL_USERS), "READ"))
    return document("AccessControlPolicy", fields(Owner=OWNER), element("AccessControlList", *grants))


async def _may_anyone_read(cluster: Cluster, name: wire.Name) -> bool:
    try:
        await cluster.namenode.call(wire.Caller(), wire.Find(name), wire.Found)
    except AccessDenied:
        return False
    return True


def _grant(kind: str, grantee: Xml, permission: str) -> Xml:
    named = Xml(f'<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">{grantee}</Grantee>')
    return element("Grant", named, fields(Permission=permission))


async def put_bucket_acl(cluster: Cluster, request: Request) -> web.Response:
    """Accept an access control list only if it changes nothing."""
    is_public = (await find_bucket(cluster, request)).is_public
    if is_public != (await _requested(request) == Acl.PUBLIC_READ):
        raise not_implemented("changing a bucket's ACL: use `dfs s3 bucket public`, with `--off` for private")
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
