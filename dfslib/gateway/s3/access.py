"""Gets and sets a bucket's policy and its public access block. The namenode checks and enforces both."""

from __future__ import annotations

from typing import Final

from aiohttp import web
from msgspec.structs import astuple

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_bytes, read_document
from dfslib.gateway.s3.buckets import find_bucket
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import document, fields, malformed
from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.gateway.s3.request import Request
from dfslib.wire.bucket_config import POLICY_BYTES_MAX, PublicAccessBlock
from dfslib.wire.s3_actions import SOURCE_IP

_BLOCK: Final = "PublicAccessBlockConfiguration"
_BLOCK_FIELDS: Final = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


async def get_policy(cluster: Cluster, request: Request) -> web.Response:
    if (policy := (await get_config(cluster, request, "policy")).policy) is None:
        raise S3Error("NoSuchBucketPolicy", "the bucket has no policy")
    return web.Response(text=policy, content_type="application/json", headers={"X-Content-Type-Options": "nosniff"})


async def put_policy(cluster: Cluster, request: Request) -> web.Response:
    if request.headers.get("x-amz-confirm-remove-self-bucket-access", "").lower() == "true":
        raise not_implemented("a policy that an administrator cannot remove")
    try:
        policy = (await read_bytes(request, POLICY_BYTES_MAX)).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise S3Error("MalformedPolicy", "the policy must be JSON in UTF-8") from None
    except S3Error as error:
        if error.code != "EntityTooLarge":
            raise
        raise S3Error("MalformedPolicy", f"a policy can have at most {POLICY_BYTES_MAX} bytes") from None
    if request.site.client_address == "unknown" and f'"{SOURCE_IP}"' in policy.lower():
        raise S3Error(
            "MalformedPolicy",
            "aws:SourceIp cannot be enforced, because this gateway does not see its clients' addresses: "
            "an administrator can set DFS_S3_CLIENT_ADDRESS",
        )
    await set_config(cluster, request, policy=policy)
    return web.Response(status=204)


async def delete_policy(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, policy=None)
    return web.Response(status=204)


async def get_policy_status(cluster: Cluster, request: Request) -> web.Response:
    bucket = await find_bucket(cluster, request)
    return document("PolicyStatus", fields(IsPublic=bucket.is_public or bucket.has_public_policy))


async def get_block(cluster: Cluster, request: Request) -> web.Response:
    if (block := (await get_config(cluster, request, "public_access_block")).public_access_block) is None:
        raise S3Error("NoSuchPublicAccessBlockConfiguration", "the bucket has no public access block")
    return document(_BLOCK, fields(**dict(zip(_BLOCK_FIELDS, astuple(block), strict=True))))


async def put_block(cluster: Cluster, request: Request) -> web.Response:
    given = {one.tag: (one.text or "").strip().lower() for one in await read_document(request, _BLOCK)}
    if not (set(given) <= set(_BLOCK_FIELDS) and set(given.values()) <= {"true", "false"}):
        raise malformed(f"it can have {', '.join(_BLOCK_FIELDS)}, each true or false")
    block = PublicAccessBlock(*(given.get(name) == "true" for name in _BLOCK_FIELDS))
    await set_config(cluster, request, public_access_block=block)
    return web.Response()


async def delete_block(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, public_access_block=None)
    return web.Response(status=204)
