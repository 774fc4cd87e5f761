"""`/schedules`: lists, sets and removes snapshot schedules, and turns automatic snapshots on or off."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from dfslib.errors import InvalidArgument, NotFound
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.history.snapshots import canonical, context_of, lock_ns_of, may_reach
from dfslib.namenode.api.http.history.versions import Versions
from dfslib.namenode.history.schedules.schedule import KEPT_MAX, KINDS, RemoveSchedule, SetSchedule, SwitchAutomatic
from dfslib.namenode.history.schedules.scheduler import Scheduler, ScheduleStatus
from dfslib.namenode.history.schedules.undo import Undo
from dfslib.namenode.history.snapshots.table import Kind
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.service import Service
from dfslib.transfer.answers import answer_json
from dfslib.tree.operations.operation import Operation
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text
from dfslib.wire.params import Params
from dfslib.wire.paths import is_at_or_below
from dfslib.wire.schedules import ScheduleBody, SchedulesBody


class ScheduleRoutes:
    def __init__(
        self,
        engine: MetadataEngine,
        paths: Paths,
        service: Service,
        scheduler: Scheduler,
        undo: Undo,
        lock_max_s: float,
    ) -> None:
        self._lock_max_s = lock_max_s
        self._engine = engine
        self._paths = paths
        self._service = service
        self._scheduler = scheduler
        self._undo = undo

    def routes(self) -> list[web.RouteDef]:
        path = routes.SCHEDULES + r"{path:(?:/[\s\S]*)?}"
        return [web.get(path, self.list_all), web.put(path, self.put), web.delete(path, self.delete)]

    async def list_all(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        Params(query, allowed("GET", routes.SCHEDULES))
        with naming(path.target.text):
            live = Versions(self._engine, path).live
            top = self._engine.read(partial(canonical, live, path.target.raw))
            statuses = self._engine.read(self._scheduler.statuses)
            found = [_body(one) for one in statuses if is_at_or_below(one.path, top) and may_reach(path, one.path)]
            if not found and live is None:
                raise NotFound
        return answer_json(SchedulesBody(self._engine.read(self._undo.is_on), found))

    async def put(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        params = Params(query, allowed("PUT", routes.SCHEDULES))
        with naming(path.target.text):
            change = _change_of(path, params, lock_ns_of(params, self._lock_max_s, least_s=0))
            await self._service.run(change, context_of(request, path, params))
        return web.Response(status=204)

    async def delete(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        params = Params(query, allowed("DELETE", routes.SCHEDULES))
        with naming(path.target.text):
            await self._service.run(RemoveSchedule(path.target), context_of(request, path, params))
        return web.Response(status=204)


def _change_of(path: ClientPath, params: Params, lock_ns: int | None) -> Operation:
    kept = {kind: count for kind in KINDS if (count := params.number(kind, 0, KEPT_MAX)) is not None}
    if params.raw("auto") is None:
        if not kept and lock_ns is None:
            raise InvalidArgument("nothing to set: give hourly, daily, monthly, lock or auto")
        return SetSchedule(ByPath(path.target, followed), kept, lock_ns)
    if kept or lock_ns is not None or path.target.path.names:
        raise InvalidArgument("'auto' applies to the whole tree: give it without a directory or other parameters")
    return SwitchAutomatic(params.flag("auto"))


def _body(status: ScheduleStatus) -> ScheduleBody:
    schedule, (path, path_bytes) = status.schedule, exact_text(status.path)
    return ScheduleBody(
        path=path,
        path_bytes=path_bytes,
        hourly=schedule.kept(Kind.HOURLY),
        daily=schedule.kept(Kind.DAILY),
        monthly=schedule.kept(Kind.MONTHLY),
        lock_s=schedule.lock_ns // 10**9,
        most_kept=schedule.most_kept,
        last_ns=max(one.taken_ns for one in schedule.series.values()) or None,
        overdue=status.is_overdue,
        problem=status.problem,
    )
