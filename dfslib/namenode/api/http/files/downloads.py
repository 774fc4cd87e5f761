"""Answers the downloads of `/fs` and of share links, usually with a redirect to a datanode or an exporter."""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import InvalidArgument, NotEnoughDatanodes, Stale
from dfslib.model import Attr, FileType, InodeId, format_etag
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.aliases import alias_of, relative_to
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.api.http.files.redirect import Popularity, Readers, choose_source, read_start
from dfslib.namenode.api.http.traffic import SENT_BYTES
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.client import ExportedFiles
from dfslib.namenode.operations.by_path.exported import ExportPath
from dfslib.security.modes import READ, require
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import is_browser, is_https
from dfslib.transfer.content_answer import plan
from dfslib.tree import content
from dfslib.tree.deferred import find_deferred
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.shares import ShareRecord
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import inline_layouts, routes
from dfslib.wire.conditions import NO_CONDITIONS, Selected, http_date, parse_conditions, validators
from dfslib.wire.content_types import sent_headers, stored_headers
from dfslib.wire.messages import LocationBody
from dfslib.wire.params import Params
from dfslib.wire.ranges import ByteRange
from dfslib.wire.session import DEFERRED_MAX

_EXTENTS: Final = range(1, 65)
"""The extent counts of files that are read on the event loop, which this blocks for about 0.1 ms."""


class Downloads:
    """`blocks.engine` must show snapshots."""

    def __init__(
        self, blocks: BlockContext, deferral: Deferral, readers: Readers, trust: Trust, limits: Limits,
        exported: ExportedFiles,
    ) -> None:  # fmt: skip
        self._engine = blocks.engine
        self._registry = blocks.registry
        self._clock = blocks.clock
        self._chance = blocks.chance
        self._deferral = deferral
        self._readers = readers
        self._trust = trust
        self._limits = limits
        self._exported = exported
        self._popularity = Popularity()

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
        alive = self._registry.prompt(self._clock.monotonic_s())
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
                deferred = await self._send_deferred(
                    request, attr.ino, seen, file_name(target), to_be_saved=to_be_saved
                )
            if deferred is not None:
                request[SENT_BYTES] = deferred.content_length or 0
                return deferred
        with naming(target.text):
            if elsewhere is None:
                path = alias_of(principal_of(request)) + (target.raw if share is None else relative_to(share, target))
                location = self._choose_location(request, file_name(target), path, attr, redirects=redirects)
            else:
                location = self._exported.location(elsewhere, principal_of(request))
        if to_be_saved:
            location += f"&{routes.DOWNLOAD}=true"
        if not redirects:
            return answer_json(_located(request, location))
        headers = {"Location": _relative(request, location), "ETag": format_etag(attr)}
        return answer_json(_located(request, location), 307, headers)

    def _choose_location(self, request: web.Request, name: bytes, path: bytes, attr: Attr, *, redirects: bool) -> str:
        now = self._clock.monotonic_s()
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

    async def _send_deferred(
        self, request: web.Request, ino: InodeId, seen: ResolvedFile, name: bytes, *, to_be_saved: bool
    ) -> web.Response | None:
        """Send a small file whose bytes are still in the metadata, or return None if a datanode must serve it.

        A redirect would make the client wait until the bytes had been moved. Raises ConditionFailed.
        """
        is_metadata_only = self._deferral.is_metadata_only
        if not (is_metadata_only or self._deferral.has_any):
            return None
        if principal_of(request).link and "Content-Security-Policy" in stored_headers(name):
            # A document that is shown at the link's own URL could override the referrer policy and leak the link.
            if not is_metadata_only:
                return None
            to_be_saved = True
        find = partial(_find, ino=ino, seen=seen, extents=range(sys.maxsize) if is_metadata_only else _EXTENTS)
        found = await asyncio.to_thread(self._engine.read, find) if is_metadata_only else self._engine.read(find)
        if found is None:
            return None
        attr, data = found
        # Unlike a datanode's URL, this one is the same for all versions, so caches must revalidate.
        headers = {**sent_headers(name, to_be_saved=to_be_saved), "Cache-Control": "private, no-cache"}
        answer = plan(request, validators(attr), len(data), headers, lambda: self._chance.randbytes(16).hex())
        if isinstance(answer, web.Response):
            return answer
        body = b"".join(data[part.start : part.end] if isinstance(part, ByteRange) else part for part in answer.parts)
        return web.Response(status=answer.status, headers=answer.headers, body=body)


def _find(txn: ReadTxn, ino: InodeId, seen: ResolvedFile, extents: range) -> tuple[Attr, bytes] | None:
    """Return a small file's attributes and bytes, or None if any are on datanodes or its extent count is not in
    `extents`.
    """
    try:
        attr = seen.get_attr(txn, ino)
    except Stale:
        return None  # let a datanode refuse it: clients retry after its refusals, but not the namenode's
    if attr.type is not FileType.FILE or attr.size > DEFERRED_MAX:
        return None
    found, _ = content.read_some(txn, ino, 0, attr.size, extents.stop)
    if len(found) not in extents:
        return None
    data = bytearray(attr.size)
    for extent in found:
        block = find_deferred(txn, extent.block)
        if block is None:
            return None
        data[extent.offset : extent.end] = block[extent.block_offset : extent.block_offset + extent.length]
    return attr, bytes(data)


def _client(request: web.Request) -> str:
    """Return the query parameter by which a datanode attributes a download to this client in the traffic counters."""
    label = principal_of(request).label
    return f"&{routes.COUNTED_FOR}={label}" if label else ""


def file_name(target: RequestPath) -> bytes:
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
    scheme = "https" if is_https(request) else "http"
    return LocationBody(f"{scheme}://{request.host}{location}" if location.startswith("/") else location)


def _relative(request: web.Request, location: str) -> str:
    """Make a path on the namenode relative, for a `Location` header. A proxy may change the scheme and add a prefix."""
    if not location.startswith("/"):
        return location
    return "../" * (request.rel_url.raw_path.count("/") - 1) + location[1:]
