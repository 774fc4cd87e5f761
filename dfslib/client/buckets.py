"""Requests that list, link and publish S3 buckets."""

from __future__ import annotations

from dfslib.client import remote_paths
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.buckets import BucketBody, BucketsBody


class BucketInfo(Result, frozen=True):
    """An S3 bucket. `path` is its directory, which is `/buckets/NAME` unless the bucket is `linked`.

    If it is `public`, anyone can read its world-readable files through a gateway without a key.
    """

    name: str
    path: str
    linked: bool
    public: bool


def existing(transport: Transport) -> list[BucketInfo]:
    found: list[BucketInfo] = []
    after = None
    while True:
        request = HttpRequest("GET", f"{routes.S3_BUCKETS}?{query(after=after)}", server_message=True)
        page = transport.decode(transport.send(request), BucketsBody)
        found += map(_info, page.buckets)
        if (after := page.next) is None:
            return found


def link(transport: Transport, name: str, path: RemotePath) -> BucketInfo:
    target = f"{routes.S3_BUCKETS}?{query(bucket=name, path=remote_paths.absolute(path))}"
    request = HttpRequest("PUT", target, filename=f"{name} -> {path!s}", server_message=True)
    return _info(transport.decode(transport.send(request), BucketBody))


def unlink(transport: Transport, name: str) -> None:
    target, done = f"{routes.S3_BUCKETS}?{query(bucket=name)}", frozenset({"ENOENT"})
    transport.send(HttpRequest("DELETE", target, filename=name, server_message=True, done_codes=done))


def set_public(transport: Transport, name: str, public: bool) -> BucketInfo:
    target = f"{routes.S3_BUCKETS}?{query(bucket=name, public='true' if public else 'false')}"
    request = HttpRequest("POST", target, filename=name, server_message=True)
    return _info(transport.decode(transport.send(request), BucketBody))


def _info(body: BucketBody) -> BucketInfo:
    return BucketInfo(**fields_of(body, BucketInfo))
