"""The routes of `/fs`, and its read handlers. File downloads are redirected to datanodes."""

from __future__ import annotations

import base64
from collections.abc import Callable
from random import Random
from typing import Final
from urllib.parse import quote

from aiohttp import web

from dfslib.errors import InvalidArgument, NotADirectory, NotEnoughDatanodes
from dfslib.model import Attr, FileType, format_etag
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.aliases import alias_of, relative_to
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.access.permissions import READ, require
from dfslib.namenode.api.http.files.changes import ChangeRoutes
from dfslib.namenode.api.http.files.deferred import DeferredFiles
from dfslib.namenode.api.http.files.listing import answer_entries, answer_page
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.files.redirect import Popularity, Readers, choose_source, read_start
from dfslib.namenode.api.http.traffic import SENT_BYTES
from dfslib.namenode.api.page.listing import answer_listing, wants_html
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.client import ExportedFiles
from dfslib.namenode.operations.by_path.exported import ExportPath
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import is_browser
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.shares import ShareRecord
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import inline_layouts, routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import attr_body, attr_headers
from dfslib.wire.conditions import NO_CONDITIONS, Selected, http_date, parse_conditions, validators
from dfslib.wire.content_types import content_type
from dfslib.wire.messages import LocationBody, XattrsBody
from dfslib.wire.params import Params

_LIMIT_MAX: Final = 10_000
_JSON: Final = "application/json"

_REPRESENTATION: Final = allowed("GET", routes.FS) - {"follow"}
"""The parameters that make GET return something other than the file's content."""


class FileRoutes:
    def __init__(
        self,
        engine: MetadataEngine,
        paths: Paths,
        changes: ChangeRoutes,
        deferred: DeferredFiles,
        registry: Registry,
        monotonic: Callable[[], float],
        chance: Random,
        readers: Readers,
        trust: Trust,
        limits: Limits,
        exported: ExportedFiles,
    ) -> None:
        self._exported = exported
        self._engine = engine
        self._limits = limits
        self._deferred = deferred
        self._registry = registry
        self._monotonic = monotonic
        self._chance = chance
        self._readers = readers
        self._trust = trust
        self._popularity = Popularity()
        self._paths = paths
        self.changes: Final = changes

    def routes(self) -> list[web.RouteDef]:
        path = routes.FS + r"{path:(?:/[\s\S]*)?}"
        return [
            web.head(path, self.head),
            web.get(path, self.get, allow_head=False),
            *self.changes.routes(path),
            web.post(routes.BATCH, self.batch),
            web.get(routes.BROWSE + r"{path:(?:/[\s\S]*)?}", self.browse),
        ]

    async def head(self, request: web.Request) -> web.StreamResponse:
        """Return the headers that a GET would finally get, without the redirect."""
        path, query = await self._open(request)
        target = path.target
        params = Params(query, allowed("GET", routes.FS)) if query else None
        if params and not _REPRESENTATION.isdisjoint(params.values):
            return await self._get(request, path, params)
        attr, _ = await path.find(follow=params.flag("follow", True) if params else True)
        if (known := not_modified(request, target, attr)) is not None:
            return known
        kind = content_type(_name(target)) if attr.type is FileType.FILE else _JSON
        return web.Response(headers=attr_headers(attr) | {"Content-Type": kind})

    async def get(self, request: web.Request) -> web.StreamResponse:
        path, query = await self._open(request)
        return await self._get(request, path, Params(query, allowed("GET", routes.FS)))

    async def _open(self, request: web.Request) -> tuple[ClientPath, str]:
        is_deep = "?" in request.raw_path and "archive" in request.query  # parsing even an empty query takes time
        return await open_path(self._paths, request, is_deep=is_deep)

    async def _get(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        attr, elsewhere = await path.find(follow=params.flag("follow", True))
        if params.raw("op") is not None:
            return await self._get_xattrs(request, path, attr, elsewhere, params)
        if (known := not_modified(request, target, attr)) is not None:
            return known
        if attr.is_dir and params.raw("archive") is not None:
            return self.send_archive(request, target, elsewhere, params)
        if attr.is_dir and not params.values and wants_html(request):
            return await self._browse_directory(request, path, attr, elsewhere)
        if attr.is_dir:
            return await self._list(request, path, attr, elsewhere, params)
        if params.raw("limit") is not None or params.raw("after") is not None:
            raise NotADirectory(path=target.text)
        if attr.type is not FileType.FILE:
            return answer_json(attr_body(attr, path=target.raw))
        return await self.send_file(request, target, attr, elsewhere, params)

    async def browse(self, request: web.Request) -> web.StreamResponse:
        """Handle `/browse/PATH`: list a directory as plain HTML for any client, and serve a file as `/fs/PATH` does."""
        path, query = await self._open(request)
        target = path.target
        params = Params(query, frozenset())
        attr, elsewhere = await path.find()
        if attr.is_dir:
            return await self._browse_directory(request, path, attr, elsewhere)
        if (known := not_modified(request, target, attr)) is not None:
            return known
        if attr.type is not FileType.FILE:
            return answer_json(attr_body(attr, path=target.raw))
        return await self.send_file(request, target, attr, elsewhere, params)

    async def _browse_directory(
        self, request: web.Request, path: ClientPath, attr: Attr, elsewhere: ExportPath | None
    ) -> web.StreamResponse:
        if not request.rel_url.raw_path.endswith("/"):  # the listing's links are relative
            return web.Response(status=308, headers={"Location": f"{request.rel_url.raw_path.rpartition('/')[2]}/"})
        with naming(path.target.text):
            return await answer_listing(request, path.target.path.names, path.entries(attr, elsewhere))

    def send_archive(
        self, request: web.Request, target: RequestPath, elsewhere: ExportPath | None, params: Params,
        share: ShareRecord | None = None,
    ) -> web.Response:  # fmt: skip
        """Redirect to a directory's archive. `share` is the link that the client has used, if any."""
        who = principal_of(request)
        if params.raw("archive") != b"tar":
            raise InvalidArgument("the only supported archive format is archive=tar", target.text)
        if elsewhere is not None:
            location = self._exported.archive(elsewhere, who)
            return answer_json(_located(request, location), 307, {"Location": _relative(request, location)})
        if share is None:
            return self._redirect_to_any(request, self._trust.tree(target.raw, alias_of(who)))
        name = target.raw.rpartition(b"/")[2]
        address = self._trust.tree(relative_to(share, target) or b"/", alias_of(who), name)
        return self._redirect_to_any(request, address)

    async def batch(self, request: web.Request) -> web.Response:
        """Redirect a request to read many files to a datanode."""
        return self._redirect_to_any(request, self._trust.batch(alias_of(principal_of(request))))

    def _redirect_to_any(self, request: web.Request, address: str) -> web.Response:
        alive = self._registry.prompt(self._monotonic())
        if not alive:
            raise NotEnoughDatanodes("no datanode is alive")
        location = self._chance.choice(alive).public_url.rstrip("/") + address + _client(request)
        return answer_json(LocationBody(location), 307, {"Location": location})

    async def send_file(
        self, request: web.Request, target: RequestPath, attr: Attr, elsewhere: ExportPath | None, params: Params,
        share: ShareRecord | None = None,
    ) -> web.Response:  # fmt: skip
        """Answer with the content of a file that the client may reach, usually by a redirect.

        `share` is the link that the client has used, if any.
        """
        with naming(target.text):
            require(principal_of(request).user, attr, READ)
        await self._limits.send(payer_of(request), attr.size, request.headers.get("Range"))
        redirects, to_be_saved = params.flag("redirect", True), params.flag("download")
        if elsewhere is None and redirects:
            seen = ResolvedFile(target.path, attr.version)
            with naming(target.text):
                deferred = await self._deferred.answer(request, attr.ino, seen, _name(target), to_be_saved=to_be_saved)
            if deferred is not None:
                request[SENT_BYTES] = deferred.content_length or 0
                return deferred
        with naming(target.text):
            if elsewhere is None:
                path = alias_of(principal_of(request)) + (target.raw if share is None else relative_to(share, target))
                location = self._choose_location(request, _name(target), path, attr, redirects=redirects)
            else:
                location = self._exported.location(elsewhere, principal_of(request))
        if to_be_saved:
            location += f"&{routes.DOWNLOAD}=true"
        if not redirects:
            return answer_json(_located(request, location))
        headers = {"Location": _relative(request, location), "ETag": format_etag(attr)}
        return answer_json(_located(request, location), 307, headers)

    def _choose_location(self, request: web.Request, name: bytes, path: bytes, attr: Attr, *, redirects: bool) -> str:
        now = self._monotonic()
        alive = self._registry.prompt(now)
        popular = self._popularity.ask(attr.ino, now)
        start = self._engine.read(lambda txn: read_start(txn, attr))
        source = choose_source(start.blocks, alive, request.remote or "", popular, self._chance)
        self._readers.sent(attr.ino)
        # An inline layout makes each URL unique and is soon outdated. That suits neither a browser's cache nor a client
        # that asks for a URL to keep.
        is_inline = redirects and len(path) <= inline_layouts.PATH_BYTES_MAX and not is_browser(request.headers)
        address = self._trust.file(attr, name, path, start.extents if is_inline else None)
        return source.public_url.rstrip("/") + address + _client(request)

    async def _get_xattrs(
        self, request: web.Request, path: ClientPath, attr: Attr, elsewhere: ExportPath | None, params: Params
    ) -> web.Response:
        if params.raw("op") != b"xattrs":
            raise InvalidArgument("GET supports only op=xattrs", path.target.text)
        with naming(path.target.text):
            parse_conditions(request.headers).require_unchanged(validators(attr))
            found = await path.xattrs(elsewhere)
        encoded = {quote(name, safe="."): base64.b64encode(value).decode() for name, value in found.items()}
        return answer_json(XattrsBody(encoded))

    async def _list(
        self, request: web.Request, path: ClientPath, attr: Attr, elsewhere: ExportPath | None, params: Params
    ) -> web.StreamResponse:
        after = params.entry_name("after")
        limit = params.number("limit", 1, _LIMIT_MAX)
        with naming(path.target.text):
            if limit is not None:
                return await answer_page(request, path.entries(attr, elsewhere, after, limit + 1), limit)
            return await answer_entries(request, path.entries(attr, elsewhere, after))


def _client(request: web.Request) -> str:
    """Return the query parameter by which a datanode attributes a download to this client in the traffic counters."""
    label = principal_of(request).label
    return f"&{routes.COUNTED_FOR}={label}" if label else ""


def _name(target: RequestPath) -> bytes:
    """Return the file name for a download: the last name in the URL, even if that is a symbolic link."""
    return target.path.names[-1] if target.path.names else b"file"


def not_modified(request: web.Request, target: RequestPath, attr: Attr) -> web.Response | None:
    """Return a 304 response if the client has the current content, or else None. Raises ConditionFailed."""
    conditions = parse_conditions(request.headers)
    if conditions == NO_CONDITIONS:
        return None
    # A listing changes with its entries' attributes, which the directory's own mtime does not reflect.
    now = validators(attr) if attr.type is FileType.FILE else Selected("", None)
    with naming(target.text):
        if not conditions.is_known(now):
            return None
    headers = {"ETag": now.etag, "Last-Modified": http_date(attr.mtime_ns)} if now.etag else None
    return web.Response(status=304, headers=headers)


def _located(request: web.Request, location: str) -> LocationBody:
    """Return `location` as an absolute URL. A bare path gets the scheme and host by which the client reached us."""
    return LocationBody(f"{request.scheme}://{request.host}{location}" if location.startswith("/") else location)


def _relative(request: web.Request, location: str) -> str:
    """Make a path on the namenode relative, for a `Location` header. A proxy may change the scheme and add a prefix."""
    if not location.startswith("/"):
        return location
    return "../" * (request.rel_url.raw_path.count("/") - 1) + location[1:]
