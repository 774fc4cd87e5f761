"""`/cluster/config` exports the configuration file (GET) and imports one (POST)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Any, Final

import msgspec
from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument, NotFound
from dfslib.namenode.access.admission import log_action, principal_of
from dfslib.namenode.config_file import checking, importing
from dfslib.namenode.config_file.applying import Cluster
from dfslib.namenode.config_file.exporting import FileWalk, read_tables
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.context import INTERNAL, Context
from dfslib.namenode.operations.principal import ANYBODY, THE_CLUSTER
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.snapshots import DeleteSnapshot, TakeSnapshot, find_named
from dfslib.namenode.sessions.table import Sessions
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import pieces
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import parse_target
from dfslib.tree.transactions.engine import MetadataReader
from dfslib.wire import config_file, routes
from dfslib.wire.api import allowed
from dfslib.wire.config_file import BODY_MAX, ConfigFile, SavedFile, Stage
from dfslib.wire.params import Params

_ROOT: Final = parse_target("/")
_SNAPSHOT_NS: Final = 86_400 * 10**9
"""The snapshot of an export expires after this time, if a crash has left it."""
_WRITE_S: Final = 60
_QUIET_PAGES: Final = 50
"""After this many pages without an entry an empty line is sent, so that no client or proxy times out."""


class ConfigRoutes:
    def __init__(
        self,
        engine: MetadataReader,
        service: Service,
        paths: Paths,
        sessions: Sessions,
        cluster: Cluster,
        settings: Mapping[str, Any],
        tasks: Tasks,
        chance: Random,
    ) -> None:
        self._engine = engine
        self._service = service
        self._paths = paths
        self._sessions = sessions
        self._cluster = cluster
        self._body_timeout_s: float = settings["DFS_BODY_TIMEOUT"]
        self._tasks = tasks
        self._chance = chance
        self._reading = asyncio.Lock()
        """Exports take turns, so that together they use one thread."""
        self._importing = asyncio.Lock()
        """Bounds the memory for documents."""

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.CLUSTER_CONFIG, self.export, allow_head=False),
            web.post(routes.CLUSTER_CONFIG, self.load),
        ]

    async def export(self, request: web.Request) -> web.StreamResponse:
        name = Params(request.rel_url.raw_query_string, allowed("GET", routes.CLUSTER_CONFIG)).raw("snapshot")
        async with self._snapshot(name) as generation:
            async with self._reading:
                tables = await asyncio.to_thread(self._engine.read, partial(read_tables, generation))
                head = await asyncio.to_thread(config_file.encode_head, tables)
            log_action(request, "export-config", snapshot=generation)
            response = web.StreamResponse(headers={"Content-Type": "application/json", "Cache-Control": "no-store"})
            await response.prepare(request)
            try:
                await _write(response, head)
                await self._write_files(response, FileWalk(generation))
            except (DfsError, TimeoutError) as error:  # after the headers, only a truncated body can signal it
                raise ConnectionAbortedError(f"the export of the configuration failed: {error!r}") from error
        await response.write_eof(config_file.END)
        return response

    async def _write_files(self, response: web.StreamResponse, walk: FileWalk) -> None:
        separator, quiet = b"\n", 0
        while not walk.is_done:
            async with self._reading:
                page = await asyncio.to_thread(self._engine.read, walk.read_page)
            if page:
                await _write(response, separator + b",\n".join(map(msgspec.json.encode, page)))
                separator, quiet = b",\n", 0
            elif (quiet := quiet + 1) % _QUIET_PAGES == 0:
                await _write(response, b"\n")

    @asynccontextmanager
    async def _snapshot(self, name: bytes | None) -> AsyncIterator[int]:
        """Yield the generation of the root's snapshot with this name, or else of a temporary one."""
        label = name or b"config-" + self._chance.randbytes(6).hex().encode()
        try:
            if name is None:
                await self._paths.recall(THE_CLUSTER, [_ROOT.path], is_deep=True)
                await self._service.run(
                    TakeSnapshot(ByPath(_ROOT, followed), label, _SNAPSHOT_NS, THE_CLUSTER), INTERNAL
                )
            try:
                snapshot = self._engine.read(lambda txn: find_named(txn, _ROOT, label))
            except NotFound:
                raise NotFound("the root has no snapshot with this name: `dfs snapshot ls /` lists them") from None
            yield snapshot.generation
        finally:
            if name is None:  # in a task, which outlives a cancelled request
                await asyncio.shield(self._tasks.spawn(self._delete_snapshot(label), "delete a temporary snapshot"))

    async def _delete_snapshot(self, name: bytes) -> None:
        with suppress(NotFound):
            await self._service.run(DeleteSnapshot(_ROOT, name), INTERNAL)

    async def load(self, request: web.Request) -> web.Response:
        params = Params(request.rel_url.raw_query_string, allowed("POST", routes.CLUSTER_CONFIG))
        stage, has_more, who = _stage(params), params.flag("more"), principal_of(request)
        # On an open cluster, the first imported token would otherwise shut the importer out halfway.
        context = Context(who=THE_CLUSTER if who == ANYBODY else who, address=request.remote or "")
        async with self._importing:
            document, files = await asyncio.to_thread(_checked, await self._body(request))
            await asyncio.to_thread(self._engine.read, partial(checking.require_no_conflict, document))
            run = importing.Import(self._service, context)
            if stage is Stage.BEFORE:
                steps = importing.steps_before(document, files, self._cluster)
            else:
                steps = importing.steps_of_files(document, files)
                if not has_more:
                    steps += importing.last_steps(document, self._cluster)
                    run.note(document.omitted)
            try:
                with self._sessions.leases.paused():  # or a busy mount could get leases faster than they are recalled
                    await self._paths.recall(who, [_ROOT.path], is_deep=True)
                    for step in steps:
                        await run.run(step)
            finally:
                self._sessions.quotas_changed()
                log_action(request, "import-config", stage=stage, **run.result.applied)
        return answer_json(run.result)

    async def _body(self, request: web.Request) -> bytes:
        if not request.content_length or request.content_length > BODY_MAX:
            raise InvalidArgument(
                f"the request needs a Content-Length of 1 to {BODY_MAX} bytes: `dfs config import` sends any file"
            )
        return b"".join([piece async for piece in pieces(request, self._body_timeout_s)])


def _stage(params: Params) -> Stage:
    try:
        return Stage((params.text("stage") or Stage.AFTER).strip().lower())
    except ValueError:
        raise InvalidArgument("parameter 'stage' must be before or after") from None


def _checked(data: bytes) -> tuple[ConfigFile, list[SavedFile]]:
    document = config_file.parse(data)
    checking.check(document)
    return document, list(config_file.parse_files(document))


async def _write(response: web.StreamResponse, data: bytes) -> None:
    async with asyncio.timeout(_WRITE_S):
        await response.write(data)
