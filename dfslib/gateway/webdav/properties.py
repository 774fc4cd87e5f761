"""PROPFIND and PROPPATCH. Live properties come from the inode, and dead ones from its extended attributes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import AccessDenied, Exported, NameTooLong, NoSpace, NotFound
from dfslib.gateway.downloads import stream
from dfslib.gateway.node import Cluster
from dfslib.gateway.webdav import documents
from dfslib.gateway.webdav.documents import DAV
from dfslib.gateway.webdav.locks import SUPPORTED, active_locks
from dfslib.gateway.webdav.request import INFINITY, Refusal, Request, parse_unix_time_ns, status_of
from dfslib.model import FileType, clamped_time
from dfslib.wire import webdav as wire
from dfslib.wire.conditions import http_date
from dfslib.wire.content_types import content_type
from dfslib.wire.objects import Caller, Guard, Written, tree_name

VISIBLE: Final = (FileType.FILE, FileType.DIRECTORY)
_NAMED_MAX: Final = 16 << 10
"""The total length of the requested names, which the answer repeats for every member."""
_PIECE_CHARACTERS: Final = 64 << 10
_NAME_BYTES_MAX: Final = 255 - len(wire.PROPERTY_XATTR)
_VALUE_BYTES_MAX: Final = 64 << 10
_PATCH_BYTES_MAX: Final = 512 << 10
"""The limit on a request's properties as they are stored. Each repeats the namespaces and language that it inherits."""
_MICROSOFT: Final = "urn:schemas-microsoft-com:"
_WINDOWS_MTIME: Final = f"{{{_MICROSOFT}}}Win32LastModifiedTime"
_OWNCLOUD_MTIME: Final = f"{DAV}lastmodified"
_MTIMES: Final = (_WINDOWS_MTIME, _OWNCLOUD_MTIME)
"""The properties that set the modification time, and are not stored."""
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_Level = AsyncGenerator[str | tuple[bytes, ...], None]
"""Yields the `response` elements of one directory, and the paths of the subdirectories to describe in between."""


class _Subject(NamedTuple):
    """A resource with its path, the locks that cover it, and its space if that was requested."""

    resource: wire.Resource
    names: Sequence[bytes]
    locks: Sequence[wire.ActiveLock]
    space: wire.Space | None
    is_dir: bool


@lru_cache(maxsize=256)
def _iso_date(time_s: int) -> str:
    return f"{_EPOCH + timedelta(seconds=time_s):%Y-%m-%dT%H:%M:%SZ}"


_Live = Callable[[_Subject], str | int | None]
_COMMON: Final[dict[str, _Live]] = {
    f"{DAV}resourcetype": lambda it: "<D:collection/>" if it.is_dir else "",
    f"{DAV}getcontentlength": lambda it: None if it.is_dir else it.resource.size,
    f"{DAV}getcontenttype": lambda it: None if it.is_dir else content_type(it.resource.name),
    f"{DAV}getetag": lambda it: it.resource.etag or None,
    f"{DAV}getlastmodified": lambda it: http_date(it.resource.mtime_ns),
    f"{DAV}creationdate": lambda it: _iso_date(it.resource.created_ns // 10**9),
    f"{DAV}supportedlock": lambda it: SUPPORTED,
    f"{DAV}lockdiscovery": lambda it: active_locks(it.locks, it.names, is_dir=it.is_dir) if it.locks else "",
}
_QUOTA: Final[dict[str, _Live]] = {  # RFC 4331 keeps them out of `allprop`
    f"{DAV}quota-available-bytes": lambda it: it.space.available_bytes if it.space else None,
    f"{DAV}quota-used-bytes": lambda it: it.space.used_bytes if it.space else None,
}
_LIVE: Final = _COMMON | _QUOTA


class _Wanted:
    """The properties that a PROPFIND requests: `named` ones, and with `has_all` whichever else a resource has."""

    def __init__(self, body: bytes) -> None:
        top = documents.parse(body, f"{DAV}propfind") if body else None
        kinds = [] if top is None else [kind for kind in ("prop", "allprop", "propname") if _has(top, kind)]
        if top is not None and len(kinds) != 1:
            raise documents.malformed("propfind needs one of prop, allprop and propname")
        self.has_all, self._names_only = kinds != ["prop"], kinds == ["propname"]
        listed = () if top is None else top.iterfind(f"{DAV}{'include' if self.has_all else 'prop'}/*")
        self.named = {one.tag: documents.empty_element(one.tag) for one in listed}
        if sum(map(len, self.named.values())) > _NAMED_MAX:
            raise Refusal(413, f"the names of the requested properties must not exceed {_NAMED_MAX} characters")
        others = _LIVE if self._names_only else _COMMON if self.has_all else ()
        self._live = [
            (tag, tag[len(DAV) :], _LIVE[tag]) for tag in {**dict.fromkeys(others), **self.named} if tag in _LIVE
        ]
        self._dead = [tag for tag in self.named if tag not in _LIVE]
        self.needs_properties = self.has_all or bool(self._dead)
        self.needs_space = any(tag in _QUOTA for tag, _, _ in self._live)

    def response(self, it: _Subject) -> str:
        found, missing = [], []
        for tag, name, live in self._live:
            if (value := live(it)) is not None:
                found.append(f"<D:{name}/>" if self._names_only else f"<D:{name}>{value}</D:{name}>")
            elif tag in self.named:
                missing.append(self.named[tag])
        dead = self._dead_properties(it.resource) if it.resource.properties else {}
        if _WINDOWS_MTIME in self.named:
            name = "Win32LastModifiedTime"
            dead[_WINDOWS_MTIME] = f'<{name} xmlns="{_MICROSOFT}">{http_date(it.resource.mtime_ns)}</{name}>'
        found += map(documents.empty_element, dead) if self._names_only else dead.values()
        missing += [self.named[tag] for tag in self._dead if tag not in dead]
        groups = {200: "".join(found)} if found or not missing else {}
        if missing:
            groups[404] = "".join(missing)
        return documents.response(documents.href(it.names, is_dir=it.is_dir), groups)

    def _dead_properties(self, resource: wire.Resource) -> dict[str, str]:
        stored = ((name.decode("utf-8", "replace"), value) for name, value in resource.properties.items())
        return {
            tag: markup
            for tag, value in stored
            if (self.has_all or tag in self.named)
            and tag not in _LIVE
            and (markup := documents.stored_element(value, tag))
        }


def _has(parent: Element, name: str) -> bool:
    return parent.find(DAV + name) is not None


async def pages(cluster: Cluster, caller: Caller, call: wire.Describe) -> AsyncGenerator[wire.Described, None]:
    """Make a `Describe` call, and repeat it until all members have been returned."""
    while True:
        page = await cluster.namenode.call(caller, call, wire.Described)
        yield page
        if not page.more:
            return
        call = replace(call, guard=Guard(), after=page.members[-1].name)


async def propfind(cluster: Cluster, request: Request) -> web.StreamResponse:
    """Describe a resource and its members. A request without a Depth covers the whole tree (RFC 4918, 9.1)."""
    depth, wanted = request.depth("0", "1", INFINITY), _Wanted(await request.document())
    after = None if depth == "0" else b""
    call = wire.Describe(request.name, request.guard, after, wanted.needs_properties, wanted.needs_space)

    async def level(names: Sequence[bytes], listing: wire.Describe) -> _Level:
        is_first = True
        try:
            async for page in pages(cluster, request.caller, listing):
                for subject in _subjects(page, names, with_self=is_first):
                    is_entered = depth == INFINITY and subject.is_dir and len(subject.names) > len(names)
                    yield tuple(subject.names) if is_entered else wanted.response(subject)
                is_first = False
        except (AccessDenied, Exported, NameTooLong, NotFound) as error:
            if listing is call or not is_first:
                raise
            if not isinstance(error, NotFound):  # it must not look empty
                yield documents.failure(names, status_of(error), is_dir=True)

    async def body() -> AsyncGenerator[bytes, None]:
        text, levels = documents.MULTISTATUS_START, [level(request.names, call)]
        try:
            while levels:
                if (found := await anext(levels[-1], None)) is None:
                    levels.pop()
                elif not isinstance(found, str):
                    levels.append(level(found, replace(call, name=tree_name(found, is_dir=True), guard=Guard())))
                elif len(text := text + found) > _PIECE_CHARACTERS:
                    yield text.encode()
                    text = ""
        finally:
            for unfinished in levels:
                await unfinished.aclose()
        yield (text + documents.MULTISTATUS_END).encode()

    return await stream(request, 207, documents.HEADERS, body())


def _subjects(page: wire.Described, names: Sequence[bytes], *, with_self: bool) -> Iterable[_Subject]:
    def subject(resource: wire.Resource, path: Sequence[bytes], above: list[wire.ActiveLock]) -> _Subject:
        is_dir = resource.type is FileType.DIRECTORY
        space = page.space.get(resource.project) if is_dir else None
        return _Subject(resource, path, above + resource.locks, space, is_dir)

    if with_self:
        yield subject(page.resource, names, page.inherited)
    deep = page.inherited + [lock for lock in page.resource.locks if lock.is_deep]
    yield from (subject(one, (*names, one.name), deep) for one in page.members if one.type in VISIBLE)


async def proppatch(cluster: Cluster, request: Request) -> web.Response:
    """Apply all instructions, or none. A modification time from Explorer or rclone becomes that of the file."""
    values = _instructions(documents.parse(await request.document(), f"{DAV}propertyupdate"))
    refused = {tag: code for tag, value in values.items() if (code := _refusal(tag, value))}
    if refused:  # a missing resource or a failed precondition is reported first
        await cluster.namenode.call(request.caller, wire.Describe(request.name, request.guard), wire.Described)
    else:
        dead = {tag.encode(): value for tag, value in values.items() if tag not in _MTIMES}
        times_ns = (_time_ns(tag, value) for tag in _MTIMES if (value := values.get(tag)))
        patch = wire.Patch(request.name, request.guard, dead, next(times_ns, None))
        try:
            await cluster.namenode.call(request.caller, patch, Written)
        except NoSpace:
            refused = dict.fromkeys(values, 507)
    groups: dict[int, str] = {}
    for tag in values:
        code = refused.get(tag, 424 if refused else 200)
        groups[code] = groups.get(code, "") + documents.empty_element(tag)
    answer = documents.response(documents.href(request.names, is_dir=request.is_dir), groups)
    text = documents.MULTISTATUS_START + answer + documents.MULTISTATUS_END
    return web.Response(status=207, headers=documents.HEADERS, body=text.encode())


def _instructions(top: Element) -> dict[str, bytes | None]:
    """Return the last value that a document gives each property, or None if it removes it."""
    values: dict[str, bytes | None] = {}
    size_bytes = 0
    for action in top:
        for group in action.iterfind(f"{DAV}prop") if action.tag in (f"{DAV}set", f"{DAV}remove") else ():
            for one in group:
                is_set = action.tag == f"{DAV}set"
                values[one.tag] = documents.serialize(one, top, action, group).encode() if is_set else None
                size_bytes += len(one.tag) + len(values[one.tag] or b"")
                if size_bytes > _PATCH_BYTES_MAX:
                    raise Refusal(413, f"the properties of one request must not exceed {_PATCH_BYTES_MAX} bytes")
    if not values:
        raise documents.malformed("it sets or removes no property")
    return values


def _refusal(tag: str, value: bytes | None) -> int:
    """Return the status with which a property is refused, or 0."""
    if tag in _LIVE or len(tag.encode()) > _NAME_BYTES_MAX:
        return 403
    if value is not None and (len(value) > _VALUE_BYTES_MAX or documents.stored_element(value, tag) is None):
        return 507
    return 409 if tag in _MTIMES and value is not None and _time_ns(tag, value) is None else 0


def _time_ns(tag: str, value: bytes) -> int | None:
    """Return the time in a property, given as an HTTP date or in seconds since 1970, or None if it is neither."""
    text = documents.parse(value, tag).text or ""
    if (time_ns := parse_unix_time_ns(text)) is not None:
        return time_ns
    try:
        time = parsedate_to_datetime(text)
        return clamped_time(int(time.replace(tzinfo=time.tzinfo or UTC).timestamp()) * 10**9)
    except (ValueError, OverflowError):
        return None
