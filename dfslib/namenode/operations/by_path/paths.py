"""Access by path, for every protocol without a mount session.

The metadata alone cannot answer for a path in two cases: a mount has unflushed changes along it
(exclusive_leases.py), or it leads into an export (exported.py). `Paths.open` and the `ClientPath` that it returns
handle both, so a protocol handler only parses its request, opens the path, and formats the result.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, TypeVar

from dfslib.errors import AccessDenied, DfsError, Exported, NotFound
from dfslib.model import Attr, Entry, InodeId
from dfslib.namenode.operations.by_path.exclusive_leases import DirectoryLeases, held_along
from dfslib.namenode.operations.by_path.exported import ExportClient, ExportedEntry, ExportPath
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import FindUsable, GetAttr, ListXattrs
from dfslib.namenode.operations.service import Service
from dfslib.tree.lookup import TreePath, resolve
from dfslib.tree.operations.operation import Query
from dfslib.tree.operations.places import ByPath, followed, name_itself, unfollowed
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.tree.transactions.engine import MetadataEngine

T = TypeVar("T")


class Listings(Protocol):
    """Lists directories of the tree with a client's permissions."""

    def of(self, directory: Attr, who: Principal, after: bytes, limit: int | None) -> AsyncIterator[list[Entry]]:
        """Return pages of the entries that `who` may see. Raises AccessDenied."""
        ...

    def may_list(self, directory: Attr, who: Principal) -> bool:
        """Return whether the directory's mode lets `who` list it."""
        ...


class Paths:
    """Opens paths for clients."""

    def __init__(
        self,
        engine: MetadataEngine,
        service: Service,
        leases: DirectoryLeases,
        exports: ExportClient,
        listings: Listings,
    ) -> None:
        self._engine = engine
        self._service = service
        self._leases = leases
        self._exports = exports
        self._listings = listings

    async def open(
        self, who: Principal, target: RequestPath, other: RequestPath | None = None, *, is_deep: bool = False
    ) -> ClientPath:
        """Return a `ClientPath` for use during one request, after mounts have flushed their changes along the path.

        `other` is the request's second path, such as the destination of a rename. `is_deep` also waits for changes
        anywhere below the paths; writes need it, and so do reads of whole trees. The path need not exist.
        """
        await self.recall(who, [target.path] if other is None else [target.path, other.path], is_deep=is_deep)
        return ClientPath(self._service, self._exports, self._listings, who, target)

    async def find(
        self, who: Principal, target: RequestPath, *, follow: bool = True, is_deep: bool = False
    ) -> tuple[ClientPath, Attr, ExportPath | None]:
        """Open a path, and return it with the result of `ClientPath.find`.

        Most lookups end at a file or at nothing, and search no leased directory. One walk then shows both.
        """
        path = ClientPath(self._service, self._exports, self._listings, who, target)
        if self._leases.directories():
            searched: set[InodeId] = set()
            place = ByPath(target, lambda txn, _: resolve(txn, target.path, follow=follow, searched=searched))
            try:
                attr = path.look(GetAttr(place))
                if not attr.is_dir and not self._leases.held_by_others(None, searched):
                    return path, attr, None
            except DfsError as error:
                if isinstance(error, NotFound) and not self._leases.held_by_others(None, searched):
                    error.path = target.text
                    raise
            await self.recall(who, [target.path], is_deep=is_deep)
        return path, *await path.find(follow=follow)

    @property
    def has_exclusive_leases(self) -> bool:
        """Whether `recall` may have to wait."""
        return bool(self._leases.directories())

    async def recall(
        self, who: Principal, paths: Iterable[TreePath], *, is_deep: bool = False, may_wait: bool = True
    ) -> None:
        """Wait until mounts have flushed their changes along these paths, and with `is_deep` anywhere below them.

        Changes outside the scope of `who` are not waited for. Only requests that resolve many paths themselves call
        this directly. Raises Unavailable, with the mount's name, if that takes too long. Without `may_wait` it raises
        that at once, but still sends the recalls, so that a retry succeeds if the mounts are healthy.
        """
        leases = self._leases
        if not leases.directories():
            return
        find_held = partial(held_along, leases, who.scope, list(paths), is_deep)
        until_s = leases.deadline_s() if may_wait else 0.0
        while held := self._engine.read(find_held):  # a flush may change how a path resolves
            await leases.recall_directories(held, until_s=until_s)

    async def until_snapshots_expire(self) -> None:
        """Wait until mounts no longer show what has just been removed from snapshots. That takes about a second."""
        await self._leases.until_snapshots_expire()


class ClientPath:
    """The path of one request, in the tree or in an export. Every method acts with the permissions of `who`."""

    def __init__(
        self, service: Service, exports: ExportClient, listings: Listings, who: Principal, target: RequestPath
    ) -> None:
        self._service = service
        self._exports = exports
        self._listings = listings
        self.who: Final = who
        self.target: Final = target

    def look(self, query: Query[T]) -> T:
        """Run a query on the tree. Raises Exported if its path leads into an export."""
        return self._service.look(query, Context(who=self.who))

    def stat(self, *, follow: bool = True) -> Attr:
        """Return the attributes of the path in the tree. Raises Exported if it leads into an export."""
        with naming(self.target.text):
            return self.look(GetAttr(ByPath(self.target, followed if follow else unfollowed)))

    async def find(self, *, follow: bool = True) -> tuple[Attr, ExportPath | None]:
        """Return the attributes of the path, and its location if it is in an export.

        The attributes of an export's top directory come from the metadata, and its entries from the exporter.
        """
        try:
            attr = self.stat(follow=follow)
        except Exported as found:
            with naming(self.target.text):
                place = self._exports.place(InodeId(found.export), found.rest)
                if place is None:  # the export was removed meanwhile
                    raise NotFound from None
                return await self._exports.attr(place, self.who, follow=follow), place
        place = self._exports.place(attr.ino) if attr.is_dir else None
        return attr, place if place is not None and self._may_list(attr) else None

    def _may_list(self, export: Attr) -> bool:
        """Return whether the client may list an export's top directory.

        This is checked here because the exporter knows neither the tree's modes nor token scopes. If the client may
        not, its request is answered from the metadata instead.
        """
        try:
            self.look(FindUsable(ByPath(self.target, followed)))
        except AccessDenied:  # the export is an ancestor of the token's scope
            return False
        return self._listings.may_list(export, self.who)

    def entries(
        self, attr: Attr, place: ExportPath | None, after: bytes = b"", limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Return pages of the directory entries that the client may see. `attr` and `place` come from `find`."""
        if place is None:
            return self._listings.of(attr, self.who, after, limit)
        return self._exports.entries(place, self.who, after, limit)

    async def xattrs(self, place: ExportPath | None) -> dict[bytes, bytes]:
        """Return the extended attributes. `place` comes from `find`."""
        if place is None:
            return self.look(ListXattrs(ByPath(self.target, followed)))
        return await self._exports.xattrs(place, self.who)

    async def dispatch(
        self, in_tree: Callable[[], Awaitable[T]], in_export: Callable[[ExportedEntry], Awaitable[T]]
    ) -> T:
        """Call the handler `in_tree`. If that finds the path to be inside an export, call `in_export` instead.

        Errors of both get the request's path.
        """
        try:
            with naming(self.target.text):
                return await in_tree()
        except Exported:
            place = self._locate(self.target)
            if place is None:  # another path of the request leads into an export
                raise
            with naming(self.target.text):
                return await in_export(
                    ExportedEntry(self._exports, self.target, place, self._locate, self._service.now_ns)
                )

    def _locate(self, target: RequestPath) -> ExportPath | None:
        """Return the location of a path in an export, or None if it is in the tree."""
        try:
            with suppress(NotFound):
                self.look(GetAttr(ByPath(target, name_itself)))
        except Exported as found:
            return self._exports.place(InodeId(found.export), [name for name in found.rest if name])
        return None
