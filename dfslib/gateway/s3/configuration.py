"""Gets and sets one kind of a bucket's configuration, and serves the kinds that are a few plain values."""

from __future__ import annotations

from typing import Any

from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.documents import document, element, fields
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.metadata import tags_in_document
from dfslib.gateway.s3.request import Request
from dfslib.wire import objects as wire
from dfslib.wire.bucket_config import TAGS_MAX, BucketConfig


async def get_config(cluster: Cluster, request: Request, kind: str) -> BucketConfig:
    """Return the configuration of the request's bucket, with only the field `kind`."""
    return (await cluster.namenode.call(request.caller, wire.GetConfig(request.name, kind), wire.Configured)).config


async def set_config(cluster: Cluster, request: Request, **values: Any) -> None:
    """Set these fields of the bucket's configuration. None removes one."""
    call = wire.Configure(request.name, list(values), BucketConfig(**values))
    await cluster.namenode.call(request.caller, call, wire.Written)


async def get_tags(cluster: Cluster, request: Request) -> web.Response:
    if not (tags := (await get_config(cluster, request, "tags")).tags):
        raise S3Error("NoSuchTagSet", "the bucket has no tags")
    return document("Tagging", element("TagSet", *(element("Tag", fields(Key=k, Value=v)) for k, v in tags.items())))


async def put_tags(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, tags=tags_in_document(await read_document(request, "Tagging"), TAGS_MAX) or None)
    return web.Response(status=204)


async def delete_tags(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, tags=None)
    return web.Response(status=204)
