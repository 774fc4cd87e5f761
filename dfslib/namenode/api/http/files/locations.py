"""The routes that return file layouts and block locations, for datanodes that serve files and for `dfs check`."""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple, TypeVar

from aiohttp import web

from dfslib.errors import InvalidArgument, IsADirectory, NotADirectory, NotEnoughDatanodes, NotFound, Stale, Unavailable
from dfslib.model import FILE_SIZE_MAX, Attr, BlockId, Entry, Extent, FileType, InodeId, is_in_snapshot, parse_block
from dfslib.namenode.access.aliases import in_tree, named_by
from dfslib.namenode.access.bounds import require_within
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.views import ReadView
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest, signed_handler
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.steps import LIMITS, Steps
from dfslib.runtime.clocks import Clock
from dfslib.security.modes import READ, require
from dfslib.transfer.answers import answer_json
from dfslib.transfer.http_errors import Handler
from dfslib.tree import records, stripes
from dfslib.tree.content import read_some
from dfslib.tree.deferred import find_deferred
from dfslib.tree.lookup import CachingResolver, TreePath
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import RequestPath, naming, parse_target
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn
from dfslib.wire import messages, routes
from dfslib.wire.attributes import attr_body
from dfslib.wire.batch_layouts import LayoutsRequest
from dfslib.wire.entries import EntriesBody
from dfslib.wire.params import Params
from dfslib.wire.paths import encode_path

T = TypeVar("T")

_BATCH_STEP: Final = 32
"""Files of a batch looked up per event loop step: about a millisecond."""
_STEP_S: Final = 0.005
"""A step ends early after this time. Paths can be long or cross many links, and a chunk can have many extents."""
_SHORT_EXTENTS: Final = 16
_LONG_BYTES: Final = 1 << 20
"""A response takes no more long layouts beyond this size: about 30,000 extents, which are decoded in one step."""
_LAYOUT_EXTENTS: Final = 1 << 17
"""A layout is cut after about this many extents, which take a datanode 40 MB. It requests the rest when it gets there.
"""
_WHOLE_EXTENTS: Final = 4096
"""Up to this many extents, a request for a range gets the whole layout, which the datanode can use again."""
_LOCATED: Final = 200
"""Blocks looked up per event loop step."""
_ENTRIES_MAX: Final = 10_000
_VERSION_MAX: Final = (1 << 64) - 1
_ALL: Final = range(FILE_SIZE_MAX)


class _FoundPart(NamedTuple):
    """One file of a batch. `layout` is already encoded if it is short and fully on datanodes, and otherwise empty."""

    ino: InodeId
    seen: ResolvedFile
    span: range
    layout: bytes
    is_long: bool


class LocationRoutes:
    def __init__(
        self,
        engine: MetadataEngine,
        paths: Paths,
        clients: Clients,
        trust: Trust,
        registry: Registry,
        deferral: Deferral,
        clock: Clock,
    ) -> None:
        self._engine = engine
        self._paths = paths
        self._clients = clients
        self._steps = Steps(engine)
        self._trust = trust
        self._registry = registry
        self._deferral = deferral
        self._monotonic = clock.monotonic_s

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.CLUSTER_ENTRIES, self._for_datanodes(self.entries)),
            web.post(routes.CLUSTER_LAYOUTS, self._for_datanodes(self.layouts)),
            web.get(routes.CLUSTER_LAYOUT + "/{ino}", self._for_datanodes(self.layout)),
            web.get(routes.CLUSTER_COPIES + "/{ino}", self.copies),
            web.get(routes.CLUSTER_LOCATE + "/{block}", self._for_datanodes(self.locate)),
        ]

    def _for_datanodes(self, handler: Callable[[SignedRequest], Awaitable[web.Response]]) -> Handler:
        """Restrict a handler to datanodes that have joined. A server with only a key is not listed and cannot be
        revoked.
        """

        async def checked(signed: SignedRequest) -> web.Response:
            if self._registry.get(signed.by.node) is None:
                raise Unavailable(f"datanode {signed.by.node} has not joined")
            return await handler(signed)

        return signed_handler(self._trust, checked)

    def _client(self, params: Params) -> Principal:
        """Return the client on whose behalf a datanode sends a request."""
        return self._clients.reader(named_by(params.raw("within") or b""))

    async def entries(self, signed: SignedRequest) -> web.Response:
        """List the entries of a directory that the datanode's client may see."""
        params = Params(signed.request.rel_url.raw_query_string, {"path", "after", "limit", "within"})
        who = self._client(params)
        target = _target(who, encode_path(params.required("path")))
        limit = params.number("limit", 1, _ENTRIES_MAX) or _ENTRIES_MAX
        path = await self._paths.open(who, target)
        found: list[Entry] = []
        with naming(target.text):
            directory = path.stat()
            if who.link and is_in_snapshot(directory.ino):  # a symbolic link has replaced it since the redirect
                raise NotFound
            async for page in path.entries(directory, None, params.entry_name("after"), limit + 1):
                found += page
        listed = [attr_body(entry.attr, name=entry.name) for entry in found[:limit]]
        return answer_json(EntriesBody(listed, len(found) > limit, directory.ino))

    async def layout(self, signed: SignedRequest) -> web.Response:
        """Return a file's layout. `path` begins with the reader's alias, and `version` is the one that it was granted.

        For any other version the reader must still have access to the file at that path.
        """
        params = Params(signed.request.rel_url.raw_query_string, {"path", "version", "start", "end"})
        path, version = params.raw("path"), params.number("version", 0, _VERSION_MAX)
        alias, *names = (path or b"").split(b"/")  # in an archive it may be longer than PATH_MAX
        named = named_by(alias)
        found_at = TreePath([*(_shared_path(self._clients.reader(named)) if named.link else ()), *filter(None, names)])
        seen = ResolvedFile(found_at, version) if path and version is not None else None
        ino, start = _ino(signed.request), params.number("start", 0, FILE_SIZE_MAX) or 0
        span = range(start, params.number("end", start + 1, FILE_SIZE_MAX) or FILE_SIZE_MAX)
        if span != _ALL and self._engine.read(lambda txn: records.few_extents(txn, ino, _WHOLE_EXTENTS)) is not None:
            span = _ALL
        attr, layout = await self._layout_of(ino, seen, span)
        if path and attr.version != version:
            self._engine.read(partial(_require_reach, who=self._clients.reader(named), path=found_at, ino=ino))
        return web.Response(body=layout, content_type="application/json")

    async def copies(self, request: web.Request) -> web.Response:
        """Return the locations of a file's blocks. Only for clients that may read every file."""
        _, parts, _ = await self._read_stored(_ino(request), None, _ALL, _blocks_of, sys.maxsize)
        blocks = list(dict.fromkeys(chain.from_iterable(parts)))
        found: list[messages.CopiesOfBlock] = []
        while some := blocks[len(found) : len(found) + _LOCATED]:
            found += self._engine.read(partial(self._located, blocks=some))
            await asyncio.sleep(0)
        return answer_json(messages.CopiesBody(self._trust.reading(), found))

    def _located(self, txn: ReadTxn, blocks: Sequence[BlockId]) -> list[messages.CopiesOfBlock]:
        reachable = {node.id: node.url for node in self._registry.readable(self._monotonic())}
        found = []
        for block in blocks:
            record = records.find_block(txn, block)
            urls = [reachable[node] for node in record.nodes if node in reachable] if record else []
            shards = stripes.shards_of(txn, record)
            found.append(messages.CopiesOfBlock(block, urls, shards and shards.located(reachable)))
        return found

    async def layouts(self, signed: SignedRequest) -> web.Response:
        """Return the layouts of the files in a batch read."""
        asked = messages.decode(signed.body, LayoutsRequest)
        who = self._client(Params(signed.request.rel_url.raw_query_string, {"within"}))
        await self._paths.recall(who, (_target(who, part.path).path for part in asked.files))
        found: list[bytes] = []
        budget = _LONG_BYTES if asked.is_bounded else math.inf
        while some := asked.files[len(found) : len(found) + _BATCH_STEP]:
            with suppress(Stale):  # its path is looked up again in the next snapshot
                for part in self._engine.read(partial(self._look_up, parts=some, who=who)):
                    if part.layout:
                        found.append(part.layout)
                    elif part.is_long and budget <= 0:
                        found.append(b"null")
                    else:
                        found.append((await self._layout_of(part.ino, part.seen, part.span))[1])
                        budget -= len(found[-1])
            await asyncio.sleep(0)
        return web.Response(body=b'{"layouts":[%b]}\n' % b",".join(found), content_type="application/json")

    def _look_up(self, txn: ReadTxn, parts: Sequence[messages.BatchPart], who: Principal) -> list[_FoundPart]:
        """Look up as many of a batch's files as a short time slice allows, but at least the first."""
        found = []
        until_s = self._monotonic() + _STEP_S
        resolver = _resolver(txn, who)
        for part in parts:
            found.append(_find_part(txn, resolver, part, who))
            if self._monotonic() > until_s:
                break
        return found

    async def _layout_of(self, ino: InodeId, seen: ResolvedFile | None, span: range) -> tuple[Attr, bytes]:
        attr, parts, end = await self._read_stored(ino, seen, span, messages.encode_part, _LAYOUT_EXTENTS)
        listed_to = end if end < attr.size else None
        layout = messages.LayoutBody(attr.ino, attr.version, attr.size, attr.mtime_ns, [], span.start, listed_to)
        return attr, messages.encode_layout(layout, parts)

    async def _read_stored(
        self, ino: InodeId, seen: ResolvedFile | None, span: range, use: Callable[[list[Extent]], T], extents_max: int
    ) -> tuple[Attr, list[T], int]:
        """Read a file's extents in `span`, after moving any of its bytes that are still in the metadata to datanodes.

        Return the file's attributes, the result of `use` for each batch of extents, and the offset reached. That is the
        end of `span`, unless reading stopped after `extents_max`. Raises the errors of Steps.read_layout.
        """
        count, end = 0, span.stop

        def use_if_stored(txn: ReadTxn, extents: list[Extent]) -> T | None:
            nonlocal count, end
            count += len(extents)
            end = extents[-1].end if count >= extents_max else end
            return use(extents) if _is_stored(txn, extents) else None

        async def read(limit: int) -> tuple[Attr, list[T | None]] | None:
            nonlocal count, end
            count, end = 0, span.stop
            return await self._steps.read_layout(
                ino, span, use_if_stored, min(limit, extents_max), seen, lambda _: count < extents_max
            )

        for limit in LIMITS:
            found = await read(limit)
            if found is not None and None in found[1]:
                async with self._deferral.flushed(ino):  # the guarantee lasts for the current version of the file
                    found = await read(limit)
            if found is not None:
                attr, parts = found
                stored = [part for part in parts if part is not None]
                if len(stored) == len(parts):
                    return attr, stored, end
        raise AssertionError(
            "the last attempt to read a layout failed, although it uses one snapshot of a flushed file"
        )

    async def locate(self, signed: SignedRequest) -> web.Response:
        """Return the URLs of the reachable datanodes that hold a block.

        Raises NotEnoughDatanodes if the reader should wait for a holder to return, because an empty list would tell it
        that the block is lost.
        """
        text = signed.request.match_info["block"]
        try:
            block = parse_block(text)
        except ValueError as error:
            raise InvalidArgument(str(error)) from None
        record = self._engine.read(lambda txn: records.find_block(txn, block))
        if record is None:
            raise NotFound("no file uses this block", text)
        urls = self._registry.urls(record.nodes, self._monotonic())
        if shards := self._engine.read(lambda txn: stripes.shards_of(txn, records.find_block(txn, block))):
            now_s = self._monotonic()
            reachable = {node.id: node.url for node in self._registry.readable(now_s)}
            if shards.is_readable_from(reachable):
                return answer_json(messages.LocateBody(urls, shards.located(reachable)))
            expected = self._registry.not_dead((node for one in shards.records for node in one.nodes), now_s)
            if not urls and shards.is_readable_from(expected):
                raise NotEnoughDatanodes(f"too many shards of the stripe of block {text} are on unreachable datanodes")
        if not urls and record.live and (away := self._registry.not_dead(record.nodes, self._monotonic())):
            names = ", ".join(node[:8] for node in away)
            raise NotEnoughDatanodes(f"every replica of block {text} is on an unreachable datanode: {names}")
        return answer_json(messages.LocateBody(urls))


def _is_stored(txn: ReadTxn, extents: Sequence[Extent]) -> bool:
    """Return whether all extents are on datanodes, with none deferred."""
    return all(find_deferred(txn, block) is None for block in {extent.block for extent in extents})


def _blocks_of(extents: list[Extent]) -> list[BlockId]:
    return list(dict.fromkeys(extent.block for extent in extents))


def _resolver(txn: ReadTxn, who: Principal) -> CachingResolver:
    return CachingResolver(txn if who.user is None else ReadView(txn, who.user, by_number=False))


def _find_file(txn: ReadTxn, resolver: CachingResolver, target: RequestPath, who: Principal) -> Attr:
    """Look up a file that `who` may read."""
    is_shared_itself = who.link and tuple(target.path.names) == _shared_path(who)
    with naming(target.text):
        if who.scope.is_limited and not is_shared_itself:
            require_within(txn, GetAttr(ByPath(target, followed)), who.scope)
        attr = resolver.find(target.path)
        require(who.user, attr, READ)
        if attr.type is not FileType.FILE:
            raise IsADirectory if attr.is_dir else InvalidArgument("not a regular file")
    return attr


def _require_reach(txn: ReadTxn, who: Principal, path: TreePath, ino: InodeId) -> None:
    """Raise AccessDenied or Stale unless `who` can read this file at `path`. No error shows the path."""
    with suppress(NotFound, NotADirectory, IsADirectory):
        if _find_file(txn, _resolver(txn, who), RequestPath(path, ""), who).ino == ino:
            return
    raise Stale("the file was removed or moved after its path was resolved: request the path again")


def _find_part(txn: ReadTxn, resolver: CachingResolver, part: messages.BatchPart, who: Principal) -> _FoundPart:
    target = _target(who, part.path)
    attr = _find_file(txn, resolver, target, who)
    # Not cut to the file's size: a long layout is read later, when the file may have grown.
    end = FILE_SIZE_MAX if part.end is None else min(part.end, FILE_SIZE_MAX)
    span = range(min(part.start, end), end)
    extents, rest = read_some(txn, attr.ino, min(span.start, attr.size), min(end, attr.size), _SHORT_EXTENTS)
    layout = b""
    if rest is None and _is_stored(txn, extents):
        layout = messages.encode_part(messages.LayoutBody(attr.ino, attr.version, attr.size, attr.mtime_ns, extents))
    return _FoundPart(attr.ino, ResolvedFile(target.path, attr.version), span, layout, rest is not None)


def _shared_path(reader: Principal) -> tuple[bytes, ...]:
    """Return the path of what a link shares, which is its reader's whole scope."""
    (path,) = reader.scope.directories
    return path


def _target(who: Principal, encoded: str) -> RequestPath:
    """Parse a path that a datanode sends. For a share link, it is relative to the shared directory."""
    target = parse_target(encoded)
    return in_tree(_shared_path(who), target) if who.link else target


def _ino(request: web.Request) -> InodeId:
    text = request.match_info["ino"]
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise InvalidArgument(f"{text!r} is not an inode number")
    return InodeId(int(text))
