"""`/cluster/s3/buckets` lists S3 buckets, links names to directories, and makes buckets public."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from itertools import islice
from typing import Final

from aiohttp import web

from dfslib.errors import Exists, InvalidArgument, NotADirectory, NotFound
from dfslib.model import is_in_snapshot
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.api.http.files.parsing import to_of
from dfslib.namenode.operations.by_path.changes import PathOperation
from dfslib.namenode.operations.by_path.literal import any_entry, place_of
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.service import Service
from dfslib.runtime.logs import event
from dfslib.transfer.answers import answer_json
from dfslib.tree import buckets
from dfslib.tree.buckets import BUCKETS, Bucket
from dfslib.tree.exports import require_entries
from dfslib.tree.lookup import TreePath, is_in_tree
from dfslib.tree.operations.operation import Done
from dfslib.tree.operations.targets import naming, parse_target
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text
from dfslib.wire.buckets import NAME_RULE, BucketBody, BucketsBody, is_bucket_name
from dfslib.wire.objects import Name
from dfslib.wire.params import Params

log = logging.getLogger("dfs.access")

_PAGE: Final = 1000
_PAGE_MAX: Final = 10_000


class _SetPublic(PathOperation, frozen=True):
    action = "setattr"

    is_public: bool

    def run(self, txn: Txn, now_ns: int) -> Done:
        bucket = _get(txn, self.place.target.bucket or "")
        return Done(buckets.set_public(txn, bucket, now_ns, is_public=self.is_public))


class BucketRoutes:
    def __init__(self, engine: MetadataEngine, service: Service, paths: Paths) -> None:
        self._service = service
        self._engine = engine
        self._paths = paths

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.S3_BUCKETS, self.list),
            web.put(routes.S3_BUCKETS, self.link),
            web.delete(routes.S3_BUCKETS, self.unlink),
            web.post(routes.S3_BUCKETS, self.set_public),
        ]

    async def list(self, request: web.Request) -> web.Response:
        params = _params(request)
        after = _name(params, "after") if params.raw("after") else ""
        limit = params.number("limit", 1, _PAGE_MAX) or _PAGE

        def read(txn: ReadTxn) -> BucketsBody:
            found = [_body(txn, bucket) for bucket in islice(buckets.scan_buckets(txn, after), limit + 1)]
            return BucketsBody(found[:limit], found[limit - 1].name if len(found) > limit else None)

        await self._paths.recall(principal_of(request), [TreePath((BUCKETS,))])
        return answer_json(await asyncio.to_thread(self._engine.read, read))

    async def link(self, request: web.Request) -> web.Response:
        """Link a name to a directory. Repeating the request is harmless. Raises Exists if the name is in use."""
        params = _params(request)
        name, target = _name(params), to_of(params, "path")
        attr = (await self._paths.open(principal_of(request), target, parse_target(f"/buckets/{name}"))).stat()
        if is_in_snapshot(attr.ino):
            raise InvalidArgument("cannot link a bucket to a snapshot: choose a directory of the tree", target.text)
        if not attr.is_dir:
            raise NotADirectory("a bucket must be a directory", target.text)

        def insert(txn: Txn) -> tuple[BucketBody, bool]:
            if not is_in_tree(txn, attr.ino):
                raise NotFound
            require_entries(txn, attr.ino)
            if (old := buckets.find_bucket(txn, name)) is None:
                buckets.put_link(txn, name, attr.ino)
            elif not old.is_linked or old.attr.ino != attr.ino:
                raise Exists(f"the name is in use for {_body(txn, old).path}: choose another", name)
            return _body(txn, _get(txn, name)), old is None

        with naming(target.text):
            body, is_new = await self._engine.transact(insert)
        if is_new:
            log.info(event("bucket linked", bucket=name, path=body.path))
        return answer_json(body, 201 if is_new else 200)

    async def unlink(self, request: web.Request) -> web.Response:
        name = _name(_params(request))

        def remove(txn: Txn) -> None:
            if not _get(txn, name).is_linked:
                raise InvalidArgument(f"the bucket is not linked: it is the directory /buckets/{name}", name)
            buckets.delete_link(txn, name)

        await self._engine.transact(remove)
        log.info(event("bucket unlinked", bucket=name))
        return web.Response(status=204)

    async def set_public(self, request: web.Request) -> web.Response:
        params = _params(request)
        name, is_public = _name(params), params.flag("public")
        if params.raw("public") is None:
            raise InvalidArgument("parameter 'public' is missing")

        await self._paths.recall(principal_of(request), [TreePath((BUCKETS, name.encode()))])
        self._engine.read(partial(_get, name=name))
        change = _SetPublic(place_of(Name(name), any_entry), is_public)
        await self._service.run(change, Context(who=principal_of(request), address=request.remote or ""))
        body = self._engine.read(lambda txn: _body(txn, _get(txn, name)))
        log.info(event("bucket made public" if is_public else "bucket made private", bucket=name, path=body.path))
        return answer_json(body)


def _params(request: web.Request) -> Params:
    method = "GET" if request.method == "HEAD" else request.method
    return Params(request.rel_url.raw_query_string, allowed(method, routes.S3_BUCKETS))


def _name(params: Params, parameter: str = "bucket") -> str:
    name = params.required(parameter).decode("utf-8", "replace")
    if not is_bucket_name(name):
        raise InvalidArgument(f"{name[:64]!r} is not valid: {NAME_RULE}")
    return name


def _get(txn: ReadTxn, name: str) -> Bucket:
    if (bucket := buckets.find_bucket(txn, name)) is None:
        raise NotFound("there is no such bucket", name)
    return bucket


def _body(txn: ReadTxn, bucket: Bucket) -> BucketBody:
    path = exact_text(b"/" + b"/".join(bucket.path))[0]
    is_public = buckets.get_settings(txn, bucket.attr.ino).is_public
    return BucketBody(name=bucket.name, path=path, linked=bucket.is_linked, public=is_public)
