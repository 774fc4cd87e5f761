"""Handles an S3 request: authenticates it, chooses its operation, and turns errors into S3's responses."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import acls, buckets, cors, listing, multipart, reading, writing
from dfslib.gateway.s3.authentication import Authenticator
from dfslib.gateway.s3.documents import document, fields
from dfslib.gateway.s3.errors import S3Error, not_implemented, s3_error
from dfslib.gateway.s3.forms import post_object
from dfslib.gateway.s3.metadata import require_supported
from dfslib.gateway.s3.request import HEADERS_IN_URL, Request, check_key
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.ports import Ports
from dfslib.transfer.body import require_whole_body, send_continue
from dfslib.transfer.http_errors import close_if_body_is_unread
from dfslib.wire import routes
from dfslib.wire.objects import Caller

log = logging.getLogger("dfs.s3")

_Operation = Callable[[Cluster, Request], Awaitable[web.StreamResponse]]
_REQUEST_ID: Final = "x-amz-request-id"

_ON_BUCKETS: Final[dict[tuple[str, str], _Operation]] = {
    ("GET", ""): listing.list_objects,
    ("HEAD", ""): buckets.head,
    ("PUT", ""): buckets.create,
    ("DELETE", ""): buckets.delete,
    ("GET", "versions"): listing.list_versions,
    ("GET", "uploads"): listing.list_uploads,
    ("GET", "location"): buckets.get_location,
    ("GET", "versioning"): buckets.get_versioning,
    ("GET", "acl"): acls.get_acl,
    ("PUT", "acl"): acls.put_bucket_acl,
    ("GET", "cors"): cors.get_cors,
    ("PUT", "cors"): cors.put_cors,
    ("DELETE", "cors"): cors.delete_cors,
    ("POST", "delete"): writing.delete_objects,
}
_ON_OBJECTS: Final[dict[tuple[str, str], _Operation]] = {
    ("GET", ""): reading.get_object,
    ("HEAD", ""): reading.get_object,
    ("PUT", ""): writing.put_object,
    ("DELETE", ""): writing.delete_object,
    ("GET", "attributes"): reading.get_attributes,
    ("GET", "tagging"): reading.get_tagging,
    ("PUT", "tagging"): writing.put_tagging,
    ("DELETE", "tagging"): writing.delete_tagging,
    ("GET", "acl"): acls.get_acl,
    ("PUT", "acl"): acls.put_object_acl,
    ("POST", "uploads"): multipart.create,
    ("PUT", "uploadId"): multipart.put_part,
    ("POST", "uploadId"): multipart.complete,
    ("GET", "uploadId"): multipart.list_parts,
    ("DELETE", "uploadId"): multipart.abort,
}
"""The operations, by method and by the parameter that selects them."""
_UNSUPPORTED: Final = frozenset({
    "abac", "accelerate", "analytics", "encryption", "intelligent-tiering", "inventory", "legal-hold", "lifecycle",
    "logging", "metadataConfiguration", "metadataTable", "metrics", "notification", "object-lock",
    "ownershipControls", "policy", "policyStatus", "publicAccessBlock", "replication", "requestPayment", "restore",
    "retention", "select", "session", "torrent", "website",
})  # fmt: skip
_SUBRESOURCES: Final = _UNSUPPORTED | {name for _, name in (*_ON_BUCKETS, *_ON_OBJECTS) if name}
_PLAIN_PARAMETERS: Final = frozenset({"x-id", "versionId", "AWSAccessKeyId", "Expires", "Signature"})
"""A change with any other parameter is refused: it may be an operation that S3 has gained, and not a plain PUT."""


class S3App:
    def __init__(self, cluster: Cluster, domains: Sequence[str], timeout_s: float, ports: Ports) -> None:
        self._cluster = cluster
        self._domains = sorted((domain.lower() for domain in domains), key=len, reverse=True)
        self._timeout_s = timeout_s
        self._authenticator = Authenticator(cluster.namenode, ports.clock.wall_ns)
        self._request_ids = count(ports.chance.getrandbits(62))

    async def handle(self, http: web.Request) -> web.StreamResponse:
        request = Request(http, self._domains, self._timeout_s)
        request.extra_headers[_REQUEST_ID] = f"{next(self._request_ids):016X}"
        if not http.body_exists:
            send_continue(http)  # without it, older botocore applies this status to its next upload, and hangs
        try:
            response = await self._answer(request)
        except Exception as error:  # noqa: BLE001 - `_failure` logs it
            response = _failure(request, error)
            if request.is_answered and http.transport is not None:
                http.transport.abort()  # the client must not take a short body for the whole
        if not response.prepared:
            response.headers.update(request.extra_headers)
            close_if_body_is_unread(http, response)
        return response

    async def _answer(self, request: Request) -> web.StreamResponse:
        method, name, cluster = request.http.method, request.name, self._cluster
        if request.raw_path == routes.HEALTHZ and not request.hosted_bucket and _is_health_check(request):
            return self._health(request)
        if name.bucket and "Origin" in request.headers:
            allowed = await cors.cors_headers(cluster, request)
            request.extra_headers.update(allowed)
        if method == "OPTIONS":
            return cors.preflight(request)
        check_key(name.key)
        selector = _selector(request)
        if method in ("PUT", "POST"):
            require_whole_body(request.http)
        if (method, selector) == ("POST", "") and name.bucket and not name.key:
            return await post_object(cluster, self._authenticator, request)
        await self._authenticator.authenticate(request)
        if method not in routes.SAFE_METHODS:
            if not request.caller.key:
                raise S3Error("AccessDenied", "the request is not signed: create a key with `dfs s3 key create`")
            request.caller = Caller(request.caller.key, address=request.http.remote or "")
        require_supported(request.headers)
        writing.require_null_version(request.query.get("versionId"))
        operation: _Operation | None
        if not name.bucket:
            operation = buckets.list_buckets if (method, selector, name.key) == ("GET", "", b"") else None
        else:
            operation = (_ON_OBJECTS if name.key else _ON_BUCKETS).get((method, selector))
        if operation is None:
            if selector:
                raise not_implemented(f"{method} with the parameter {selector}")
            raise S3Error("MethodNotAllowed", f"{method} is not allowed on this resource")
        return await operation(cluster, request)

    def _health(self, request: Request) -> web.Response:
        """Report readiness once the session has been open, so that an outage of the namenode restarts no gateway."""
        is_ready = routes.READY not in request.query or self._cluster.namenode.opened.is_set()
        return web.json_response({"status": "ok" if is_ready else "waiting"}, status=200 if is_ready else 503)


def _is_health_check(request: Request) -> bool:
    return "Authorization" not in request.headers and request.query.keys() <= {routes.READY}


def _selector(request: Request) -> str:
    """Return the parameter that selects the request's operation, or nothing. Raises S3Error."""
    if not request.query:
        return ""
    selectors = _SUBRESOURCES.intersection(request.query)
    if len(selectors) > 1:
        raise S3Error("InvalidArgument", f"these parameters conflict: {', '.join(sorted(selectors))}")
    selector = next(iter(selectors), "")
    if request.http.method not in routes.SAFE_METHODS:
        allowed = _PLAIN_PARAMETERS | {selector, "partNumber" if selector == "uploadId" else ""}
        for name in request.query:
            is_header = name.lower().startswith("x-amz-") or (request.is_presigned and name.lower() in HEADERS_IN_URL)
            if name not in allowed and not is_header:
                raise not_implemented(f"the parameter {name!r:.60} in a {request.http.method} request")
    return selector


def _failure(request: Request, failure: Exception) -> web.Response:
    """Log an error as its cause deserves, and return its response."""
    http, request_id = request.http, request.extra_headers[_REQUEST_ID]
    is_expected = isinstance(failure, S3Error | DfsError)
    error = s3_error(failure) if isinstance(failure, S3Error | DfsError) else S3Error("InternalError", "see the log")
    line = event(
        "request failed",
        method=http.method,
        path=request.raw_path[:2000],
        address=http.remote,
        request=request_id,
        code=error.code,
        reason=error.message if is_expected else repr(failure),
    )
    if isinstance(failure, ConnectionError | TimeoutError):  # the client has left, or has stopped reading
        log.debug(line)
    elif not is_expected:
        log.error(line, exc_info=traceback_of(failure))
    elif request.is_answered or error.status in (500, 503, 507):
        log.warning(line)
    elif error.status == 403:
        log.info(line)
    body = fields(
        Code=error.code, Message=error.message, **error.details, Resource=request.raw_path, RequestId=request_id
    )
    return document("Error", body, status=error.status, headers={"Retry-After": "1"} if error.status == 503 else None)
