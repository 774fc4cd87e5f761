"""Looks up a path with a client's permissions, in the metadata or on an exporter."""

from __future__ import annotations

from typing import TypeVar

from aiohttp import web

from dfslib.errors import AccessDenied, Exported, NotFound
from dfslib.model import Attr, InodeId
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.access.permissions import LIST, may
from dfslib.namenode.exports.client import ExportedFiles, ExportPath
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.operation import Query
from dfslib.namenode.operations.places import ByPath, followed, unfollowed
from dfslib.namenode.operations.queries import FindUsable, GetAttr
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.targets import RequestPath, naming

T = TypeVar("T")


class PathLookup:
    def __init__(self, service: Service, exported: ExportedFiles) -> None:
        self._service = service
        self._exported = exported

    async def find(
        self, request: web.Request, target: RequestPath, *, follow: bool = True
    ) -> tuple[Attr, ExportPath | None]:
        """Return the attributes of a path, and its location if it is in an export.

        The attributes of an export's top directory come from the metadata, and its entries from the exporter.
        """
        try:
            attr = self.stat(request, target, follow=follow)
        except Exported as found:
            with naming(target.text):
                place = self._exported.place(InodeId(found.export), found.rest)
                if place is None:  # the export was removed meanwhile
                    raise NotFound from None
                return await self._exported.attr(place, principal_of(request), follow=follow), place
        place = self._exported.place(attr.ino) if attr.is_dir else None
        return attr, place if place is not None and self._may_list(request, target, attr) else None

    def _may_list(self, request: web.Request, target: RequestPath, export: Attr) -> bool:
        """Return whether the client may list an export's top directory.

        The exporter knows neither the tree's modes nor token scopes. A client that may not gets the tree's answer.
        """
        try:
            self.look(request, FindUsable(ByPath(target, followed)))
        except AccessDenied:  # the export is an ancestor of the token's scope
            return False
        return may(principal_of(request).user, export, LIST)

    def stat(self, request: web.Request, target: RequestPath, *, follow: bool = True) -> Attr:
        with naming(target.text):
            return self.look(request, GetAttr(ByPath(target, followed if follow else unfollowed)))

    def look(self, request: web.Request, query: Query[T]) -> T:
        return self._service.look(query, Context(who=principal_of(request)))
