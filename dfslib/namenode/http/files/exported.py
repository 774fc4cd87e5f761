"""Forwards `/fs` changes of paths inside an export to its exporter."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from aiohttp import web
from crc32c import crc32c

from dfslib.errors import Exists, Exported, InvalidArgument, IsADirectory, NotADirectory, NotFound, Unavailable
from dfslib.model import FILE_SIZE_MAX, FileType, InodeId
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.conditions import selected
from dfslib.namenode.exports.client import ExportedFiles, ExportPath
from dfslib.namenode.http.files.parsing import answer_change, change_of, split_url, to_of
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.fingerprints import digest_head
from dfslib.namenode.operations.once import check_request_id
from dfslib.namenode.operations.operation import Done
from dfslib.namenode.operations.places import ByPath, name_itself
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.targets import RequestPath, naming
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler
from dfslib.wire import exports as wire
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.conditions import NO_CONDITIONS, parse_conditions
from dfslib.wire.params import Params
from dfslib.wire.paths import encode_name, parse_query

BODY_TAKEN: Final = web.RequestKey("body taken", bool)
"""Set once reading the body has begun, after which it cannot be forwarded to an exporter."""
_CONDITIONS: Final = ("If-Match", "If-None-Match", "If-Unmodified-Since")
_XATTR_MAX: Final = 32 << 10
"""Small, because the value is sent in a URL."""

Body = Callable[[web.Request], AsyncIterator[bytes]]
Change = Callable[[web.Request, ExportPath, Params], Awaitable[Done]]


class ExportedChanges:
    def __init__(self, exported: ExportedFiles, service: Service, body: Body, now_ns: Callable[[], int]) -> None:
        """`body` returns a request's body as a stream."""
        self._exported = exported
        self._service = service
        self._body = body
        self._now_ns = now_ns
        self._posts: Mapping[str, Change] = {
            "mkdir": self._mkdir,
            "rename": self._rename,
            "link": self._link,
            "symlink": self._symlink,
            "truncate": self._truncate,
            "append": self._append,
            "setattr": self._set_attributes,
            "setxattr": self._set_xattr,
            "removexattr": self._remove_xattr,
            "touch": self._touch,
        }

    def forward_to_exports(self, handler: Handler) -> Handler:
        """Wrap a change handler so that the request is forwarded if its path turns out to be in an export."""

        async def change(request: web.Request) -> web.StreamResponse:
            try:
                return await handler(request)
            except Exported:
                target, query = split_url(request)
                place = self._find(request, target)
                if place is None:  # the export was hit by another path of the request
                    raise
                if BODY_TAKEN in request:
                    raise Unavailable(
                        "the path became part of an export during the upload: retry", target.text
                    ) from None
                with naming(target.text):
                    return await self._change(request, target, place, query)

        return change

    def _find(self, request: web.Request, target: RequestPath) -> ExportPath | None:
        """Return the location of a path in an export, or None if it is in the tree."""
        try:
            with suppress(NotFound):
                self._service.look(GetAttr(ByPath(target, name_itself)), Context(who=principal_of(request)))
        except Exported as found:
            names = [name for name in found.rest if name]
            return self._exported.place(InodeId(found.export), names)
        return None

    async def _change(self, request: web.Request, target: RequestPath, place: ExportPath, query: str) -> web.Response:
        name = request.query.get("op", "")
        if target.path.must_be_dir and name != "mkdir":
            await self._require_directory(request, place, follow=request.method != "DELETE" and name != "rename")
            if request.method == "PUT":
                raise IsADirectory
        if request.method == "PUT":
            params = Params(query, allowed("PUT", routes.FS))
            return answer_change(await self._put(request, place, params), target.raw)
        if request.method == "DELETE" or name != "append":  # an append's conditions are checked once, by the exporter
            await self._require_conditions(request, place)
        if request.method == "DELETE":
            params = Params(query, allowed("DELETE", routes.FS))
            what = wire.Removal.TREE if params.flag("recursive") else wire.Removal.EITHER
            return answer_change(await self._forward(request, place, wire.Remove(place.path, what)), b"")
        post = self._posts.get(name)
        if post is None:  # an operation on two files that are on different disks
            raise Exported("this operation is not supported inside an export: read and write the file instead")
        params = Params(query, allowed("POST", routes.FS, name) | {"op"})
        path = to_of(params).raw if name in ("rename", "link") else target.raw
        return answer_change(await post(request, place, params), path)

    async def _require_directory(self, request: web.Request, place: ExportPath, *, follow: bool = False) -> None:
        """Raise NotADirectory unless the path, which ends in a slash, is a directory or does not exist."""
        with suppress(NotFound):  # the exporter reports that, unless this is a retry of a completed request
            if not (await self._exported.attr(place, principal_of(request), follow=follow)).is_dir:
                raise NotADirectory

    async def _require_conditions(self, request: web.Request, place: ExportPath) -> None:
        """Raise ConditionFailed unless the request's preconditions hold for the exported file."""
        conditions = parse_conditions(request.headers)
        if conditions != NO_CONDITIONS:
            now = None
            with suppress(NotFound):
                now = selected(await self._exported.attr(place, principal_of(request), follow=True))
            conditions.require(now)

    async def _forward(
        self, request: web.Request, place: ExportPath, asked: wire.Change, *, created: bool = False
    ) -> Done:
        name = _retry_key(request)
        if name and isinstance(asked, wire.SetXattr):  # the only one of these changes that has a body
            name += f" {crc32c(asked.value or b'')}"
        return Done(await self._exported.change(place, asked, principal_of(request), name), created)

    async def _put(self, request: web.Request, place: ExportPath, params: Params, *, append: bool = False) -> Done:
        """Stream the request's body to the exporter."""
        change = change_of(params)
        if params.flag("parents"):
            await self._make_directories(request, place._replace(names=place.names[:-1]))
        values = {"mode": change.mode, "uid": change.uid, "gid": change.gid, "mtime_ns": change.mtime_ns}
        query = [f"{name}={value}" for name, value in values.items() if value is not None]
        query += ["append=true"] if append else []
        if name := _retry_key(request):
            query.append(f"{routes.REQUEST}={encode_name(name.encode())}")
        headers = {name: request.headers[name] for name in _CONDITIONS if name in request.headers}
        if request.content_length is not None:
            headers["Content-Length"] = str(request.content_length)
        async with self._exported.reserve(self._exported.route(place), payer_of(request)):
            return await self._exported.put(place, principal_of(request), self._body(request), headers, "&".join(query))

    async def _append(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        await self._exported.attr(place, principal_of(request), follow=True)  # the file must exist
        return await self._put(request, place, params, append=True)

    async def _mkdir(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        mode = params.mode("mode")
        asked = wire.Create(place.path, FileType.DIRECTORY, 0o755 if mode is None else mode)
        if not params.flag("parents"):
            return await self._forward(request, place, asked, created=True)
        await self._make_directories(request, place._replace(names=place.names[:-1]))
        try:
            return await self._forward(request, place, asked, created=True)
        except Exists:
            found = await self._exported.attr(place, principal_of(request), follow=True)
            if not found.is_dir:
                raise
            return Done(found)

    async def _make_directories(self, request: web.Request, place: ExportPath) -> None:
        for depth in range(1, len(place.names) + 1):
            above = place._replace(names=place.names[:depth])
            with suppress(Exists):
                await self._exported.change(
                    above, wire.Create(above.path, FileType.DIRECTORY, 0o755), principal_of(request), ""
                )

    async def _other(self, request: web.Request, place: ExportPath, params: Params) -> ExportPath:
        """Return the location of the parameter `to`. Raises Exported unless it is in the same export."""
        to = to_of(params)
        with naming(to.text):
            other = self._find(request, to)
        if other is None or other.export != place.export:
            raise Exported("cannot rename or link across the boundary of an export")
        if to.path.must_be_dir:
            await self._require_directory(request, place)
        return other

    async def _rename(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        other = await self._other(request, place, params)
        return await self._forward(request, place, wire.Rename(place.path, other.path, params.flag("noreplace")))

    async def _link(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        other = await self._other(request, place, params)
        return await self._forward(request, place, wire.Link(place.path, other.path), created=True)

    async def _symlink(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        asked = wire.Create(place.path, FileType.SYMLINK, 0o777, target=params.required("to"))
        return await self._forward(request, place, asked, created=True)

    async def _truncate(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        size = params.number("size", 0, FILE_SIZE_MAX)
        if size is None:
            raise InvalidArgument("parameter 'size' is missing")
        return await self._forward(request, place, wire.SetAttr(place.path, size=size))

    async def _set_attributes(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        change = change_of(params)
        asked = wire.SetAttr(
            place.path,
            params.flag("follow", True),
            change.mode,
            change.uid,
            change.gid,
            change.atime_ns,
            change.mtime_ns,
        )
        return await self._forward(request, place, asked)

    async def _set_xattr(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        value = await whole_body(request, _XATTR_MAX)
        name = params.required("name")
        asked = wire.SetXattr(place.path, name, value, params.flag("create"), params.flag("replace"))
        return await self._forward(request, place, asked)

    async def _remove_xattr(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        return await self._forward(request, place, wire.SetXattr(place.path, params.required("name"), None))

    async def _touch(self, request: web.Request, place: ExportPath, params: Params) -> Done:
        who, now_ns = principal_of(request), self._now_ns()
        try:
            await self._exported.attr(place, who, follow=True)
        except NotFound:
            asked = wire.Create(place.path, FileType.FILE, 0o644, exclusive=False)
            return await self._forward(request, place, asked, created=True)
        return await self._forward(request, place, wire.SetAttr(place.path, atime_ns=now_ns, mtime_ns=now_ns))


def _retry_key(request: web.Request) -> str:
    """Return the key by which an exporter recognizes a retry, or "" if the request has no id.

    It includes a digest of the request, so that another request with the same id does not match.
    """
    request_id = check_request_id(request.headers.get(routes.HEADER_REQUEST_ID))
    if request_id is None:
        return ""
    target, query = split_url(request)
    conditions = tuple(request.headers.get(name, "") for name in _CONDITIONS)
    head = digest_head(request.method, target.raw, parse_query(query), conditions)
    return f"{request_id.decode('ascii')} {head.hex()}"
