"""Parsing of paths and attributes, and the response format, shared by the file routes."""

from __future__ import annotations

from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument
from dfslib.model import ID_MAX
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.fingerprints import IdentifiedRequest, digest_head
from dfslib.namenode.operations.once import check_request_id
from dfslib.transfer.answers import answer_json
from dfslib.tree.attrs import AttrChange
from dfslib.tree.operations.operation import Done
from dfslib.tree.operations.targets import RequestPath, parse_target
from dfslib.wire import routes
from dfslib.wire.attributes import attr_body
from dfslib.wire.params import Params
from dfslib.wire.paths import encode_path, parse_query


def split_url(request: web.Request, prefix_names: int = 1) -> tuple[RequestPath, str]:
    """Return the path below the route's prefix, such as `/fs`, and the raw query string."""
    raw, _, query = request.raw_path.partition("?")
    if not raw.startswith("/"):  # absolute form, which proxies may send (RFC 9112, 3.2.2)
        raw = "/" + raw.partition("://")[2].partition("/")[2]
    return parse_target("".join(raw.split("/", prefix_names + 1)[prefix_names + 1 :])), query


async def open_path(paths: Paths, request: web.Request, *, is_deep: bool = False) -> tuple[ClientPath, str]:
    """Open the request's path as `Paths.open` does, and return it with the raw query string."""
    target, query = split_url(request)
    other = _second_path(query) if is_deep and query else None
    return await paths.open(principal_of(request), target, other, is_deep=is_deep), query


def _second_path(query: str) -> RequestPath | None:
    """Return the absolute path in the parameter `to` or `source`, or None if there is no valid one."""
    try:
        parameters = parse_query(query)
        to = parameters.get("to") or parameters.get("source", b"")
        return parse_target(encode_path(to)) if to.startswith(b"/") else None
    except DfsError:  # the handler reports that
        return None


def identity_of(
    request: web.Request, method: str, path: bytes, params: Params, conditions: tuple[str, ...] = ()
) -> IdentifiedRequest | None:
    """Return the request's id with a digest of the other arguments, or None if it has no id. Raises InvalidArgument."""
    request_id = check_request_id(request.headers.get(routes.HEADER_REQUEST_ID))
    if request_id is None:
        return None
    return IdentifiedRequest(request_id, digest_head(method, path, params.values, conditions))


def to_of(params: Params, name: str = "to") -> RequestPath:
    return parse_target(encode_path(params.path(name)))


def change_of(params: Params) -> AttrChange:
    change = AttrChange(
        mode=params.mode("mode"),
        uid=params.number("uid", 0, ID_MAX),
        gid=params.number("gid", 0, ID_MAX),
        atime_ns=params.time_ns("atime"),
        mtime_ns=params.time_ns("mtime"),
    )
    change.check()
    return change


def umask_of(params: Params) -> int | None:
    umask = params.mode("umask")
    if umask is not None and params.mode("mode") is None:
        raise InvalidArgument("the parameter 'umask' needs 'mode'")
    return umask


def answer_change(done: Done, path: bytes, replicas: int | None = None) -> web.Response:
    """Return the response to a change: 201 with a new inode's attributes, 200 with an existing one's, or else 204."""
    if done.attr is None:
        return web.Response(status=204)
    body = attr_body(done.attr, path=path, replicas=replicas)
    return answer_json(body, 201 if done.created else 200, {"ETag": body.etag} if body.etag else None)
