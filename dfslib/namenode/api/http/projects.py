"""`/projects` and `/quotas`."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import Exported, InvalidArgument, NotFound
from dfslib.model import ROOT
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.api.http.files.parsing import identity_of, split_url
from dfslib.namenode.history.space.meter import Meter
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.projects import Limit, MakeProjectDirectory, RemoveProject, RemoveQuota, SetProject
from dfslib.namenode.operations.service import Service
from dfslib.namenode.quotas.listing import containing, list_projects, with_history
from dfslib.namenode.quotas.marking import Marker
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.table import Sessions
from dfslib.transfer.answers import answer_json
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByPath, followed, name_itself
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataReader
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.params import Params
from dfslib.wire.projects import LIMIT_MAX, NO_LIMIT, ProjectsBody

_STEPS_AT_ONCE: Final = 4
"""Steps of the walk before the response, so that a small tree is ready at once."""


class ProjectRoutes:
    def __init__(
        self,
        engine: MetadataReader,
        service: Service,
        paths: Paths,
        sessions: Sessions,
        marker: Marker,
        room: Room,
        meter: Meter,
    ) -> None:
        self._engine = engine
        self._service = service
        self._paths = paths
        self._sessions = sessions
        self._leased_among = sessions.leased_among
        self._marker = marker
        self._room = room
        self._meter = meter

    def routes(self) -> list[web.RouteDef]:
        path = r"{path:(?:/[\s\S]*)?}"
        return [
            web.get(routes.PROJECTS + path, self.show),
            web.put(routes.PROJECTS + path, self.create),
            web.post(routes.PROJECTS + path, self.make_directory),
            web.delete(routes.PROJECTS + path, self.remove),
            web.put(routes.QUOTAS + path, self.set_quota),
            web.delete(routes.QUOTAS + path, self.remove_quota),
        ]

    async def show(self, request: web.Request) -> web.Response:
        target, query = split_url(request)
        params = Params(query, allowed("GET", routes.PROJECTS))
        who, directory = principal_of(request), ROOT
        if target.path.names or params.flag("flush"):
            path = await self._paths.open(who, target, is_deep=params.flag("flush"))
            try:
                attr = path.stat()
            except Exported:
                return answer_json(ProjectsBody([]))
            directory = attr.ino if attr.is_dir else attr.project
        if params.flag("flush"):
            await self._room.reap()
        if params.flag("containing"):
            found = self._engine.read(partial(containing, directory=directory, who=who))
        else:
            found = await asyncio.to_thread(self._engine.read, partial(list_projects, directory=directory, who=who))
        return answer_json(ProjectsBody(with_history(found, self._meter.history_of)))

    async def create(self, request: web.Request) -> web.Response:
        path, params = await self._open(request, routes.PROJECTS)
        operation = SetProject(ByPath(path.target, followed), self._leased_among, params.flag("parents"))
        return self._answer(path, await self._change(request, path, params, operation))

    async def make_directory(self, request: web.Request) -> web.Response:
        path, params = await self._open(request, routes.PROJECTS)
        max_bytes, max_files = (params.number(name, 1, LIMIT_MAX) for name in ("max_bytes", "max_files"))
        operation = MakeProjectDirectory(ByPath(path.target, name_itself), max_bytes, max_files)
        return self._answer(path, await self._run(request, path, params, operation))

    async def remove(self, request: web.Request) -> web.Response:
        path, params = await self._open(request, routes.PROJECTS)
        await self._change(request, path, params, RemoveProject(ByPath(path.target, followed), self._leased_among))
        return web.Response(status=204)

    async def set_quota(self, request: web.Request) -> web.Response:
        path, params = await self._open(request, routes.QUOTAS)
        limits = _limit(params, "max_bytes"), _limit(params, "max_files")
        if limits == (None, None):
            raise InvalidArgument("nothing to set: give max_bytes or max_files", path.target.text)
        operation = SetProject(ByPath(path.target, followed), self._leased_among, params.flag("parents"), *limits)
        return self._answer(path, await self._change(request, path, params, operation))

    async def remove_quota(self, request: web.Request) -> web.Response:
        path, params = await self._open(request, routes.QUOTAS)
        return self._answer(path, await self._change(request, path, params, RemoveQuota(ByPath(path.target, followed))))

    async def _open(self, request: web.Request, route: str) -> tuple[ClientPath, Params]:
        target, query = split_url(request)
        params = Params(query, allowed(request.method, route))
        return await self._paths.open(principal_of(request), target), params

    async def _change(self, request: web.Request, path: ClientPath, params: Params, operation: Operation) -> Done:
        """Run an administrator's operation, notify the mounts, and take the first steps of the walk."""
        try:
            with self._sessions.leases.paused():  # or a busy mount could get leases faster than they are recalled
                done = await self._run(request, path, params, operation)
        finally:  # a cancelled operation may still commit; the mounts' next claims follow it
            self._sessions.quotas_changed()
        assert done.attr is not None
        for _ in range(_STEPS_AT_ONCE):
            if not await self._marker.advance(done.attr.ino):
                break
        return done

    async def _run(self, request: web.Request, path: ClientPath, params: Params, operation: Operation) -> Done:
        identity = identity_of(request, f"{request.method} {type(operation).__name__}", path.target.raw, params)
        context = Context(who=path.who, identity=identity, address=request.remote or "")
        with naming(path.target.text):
            return (await self._service.run(operation, context)).done

    def _answer(self, path: ClientPath, done: Done) -> web.Response:
        assert done.attr is not None
        if not (found := self._engine.read(partial(containing, directory=done.attr.ino, who=path.who))):
            raise NotFound("another client has removed the project meanwhile", path.target.text)
        return answer_json(with_history(found, self._meter.history_of)[0], 201 if done.created else 200)


def _limit(params: Params, name: str) -> Limit | None:
    if params.raw(name) is None:
        return None
    return Limit(None if params.raw(name) == NO_LIMIT.encode() else params.number(name, 1, LIMIT_MAX))
