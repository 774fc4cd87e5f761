"""The namenode's side of sessions in this process, over real WebSockets: mounts are cut off, sessions end, and the
namenode is started again as a test says. There are no datanodes: what is written stays in the metadata, as small writes
do at first.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from typing import Any, cast

from aiohttp import web
from aiohttp.test_utils import TestServer

from dfslib.errors import NotEnoughDatanodes
from dfslib.model import BlockId, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.access.reclaim_tokens import ReclaimTokens
from dfslib.namenode.blocks.deferral import Admission
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.health.status import ClusterStatus
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.history.snapshots.engine import TreeEngine
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import Steps
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.app import SessionRoutes
from dfslib.namenode.sessions.contexts import Contexts
from dfslib.namenode.sessions.quota_grants import QuotaGrants
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.table import Sessions
from dfslib.namenode.sessions.volumes import Volumes
from dfslib.namenode.sessions.writeback import WritebackRequests
from dfslib.namenode.sessions.writing import Writing
from dfslib.runtime.system import CHANCE, EXECUTOR, SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.security.keys import root_of
from dfslib.tree import content, records
from dfslib.tree.create import make_root
from dfslib.tree.deferred import find_deferred
from dfslib.vfs.options import Options
from dfslib.wire import routes
from tests.deadline import DEADLINE_S
from tests.fixtures.memory_engine import MemoryEngine
from tests.model.namenode_parts import NO_CHANGES, NO_GATEWAYS
from tests.unit.namenode.no_limits import NO_LIMITS


class _Deferral:
    """Takes all that is small."""

    def __init__(self) -> None:
        self._ids = itertools.count(1)

    def new_id(self) -> BlockId:
        return BlockId(next(self._ids))

    allows_write_back = True

    def admit_acknowledged(self, size: int) -> Admission:
        return Admission(lambda: None, lambda attr: True)

    def admit(self, ino: InodeId, size: int, copies: int) -> Admission:
        return Admission(lambda: None, lambda attr: True)


class _Blocks:
    """Of which there are none."""

    def copies(self, replication: int) -> int:
        return 1

    def has_ample_space(self, size: int) -> bool:
        return False

    def must_wait(self, *_: object) -> bool:
        raise NotEnoughDatanodes

    def schedule_all_reports(self) -> None: ...
    def recheck_holders(self, blocks: object) -> None: ...


class _Unsynced:
    """The metadata is durable."""

    async def sync(self, ino: InodeId) -> None: ...
    def shared(self, source: InodeId, target: InodeId) -> None: ...
    def noted(self, ino: InodeId) -> None: ...


class Door:
    """By which one mount comes to the namenode."""

    def __init__(self, namenode: InProcess) -> None:
        self._namenode = namenode
        self.is_open = True
        self._inside: set[asyncio.Task[object]] = set()
        self.server = TestServer(self._app())

    def _app(self) -> web.Application:
        app = web.Application()
        app.add_routes([web.get(routes.SESSION, self._session)])
        return app

    async def _session(self, request: web.Request) -> web.StreamResponse:
        if not self.is_open:
            raise web.HTTPServiceUnavailable
        task = asyncio.current_task()
        assert task is not None
        self._inside.add(task)
        try:
            return await self._namenode.routes.session(request)
        finally:
            self._inside.discard(task)

    async def all_out(self) -> None:
        """Its connections end."""
        for task in self._inside:
            task.cancel()
        await asyncio.gather(*self._inside, return_exceptions=True)


class InProcess:
    def __init__(self, chance: random.Random) -> None:
        self.engine = TreeEngine(MemoryEngine(EXECUTOR, chance))
        self._stamps = itertools.count(1)
        self._deferral: Any = _Deferral()
        self._tasks = Tasks()
        self.doors: list[Door] = []
        self.mounts: list[VFS] = []
        self.routes: SessionRoutes

    async def start(self, mounts: int, *, completes: bool = False) -> None:
        await self.engine.transact(lambda txn: make_root(txn, 1))
        self._begin()
        for number in range(mounts):
            door = Door(self)
            await door.server.start_server()
            self.doors.append(door)
            options = Options(1 << 20, DEADLINE_S, completes=completes)
            vfs = VFS(str(door.server.make_url("/")), f"m{number}", options, SYSTEM)
            await vfs.start()
            self.mounts.append(vfs)

    def _begin(self) -> None:
        blocks: Any = _Blocks()
        nothing: Any = None
        unsynced: Any = _Unsynced()
        stamp = self._stamps.__next__
        self.sessions = Sessions(
            self.engine, cast(BlockWriter, blocks), Registry(1e9, 1e9), 1e9, time.monotonic, stamp, CHANCE, EXECUTOR
        )
        self.sessions.load()
        service, asking = (
            Service(self.engine, time.time_ns, stamp, recalls=self.sessions.leases),
            Contexts(self.sessions.locks),
        )
        writing = Writing(service, asking, self.sessions, blocks, nothing, self._deferral, unsynced)
        reading = Reading(
            service, Entries(self.engine, Steps(self.engine)), Steps(self.engine), cast(ClusterStatus, None)
        )
        writeback = WritebackRequests(
            self.engine, service, self.sessions, asking, self._deferral, writing, ReclaimTokens(root_of(b""))
        )
        quotas = QuotaGrants(self.engine, service, Room(self.engine, self.sessions, time.time_ns))
        requests = Requests(
            service,
            self.sessions,
            asking,
            reading,
            writing,
            ReclaimTokens(root_of(b"")),
            writeback,
            quotas,
            NO_GATEWAYS,
            NO_CHANGES,
        )
        cluster = Cluster()
        volumes = Volumes(self.engine, service, self.sessions, stamp, time.monotonic)
        self.routes = SessionRoutes(self.sessions, requests, volumes, cluster, self._tasks, NO_LIMITS)

    async def restart(self) -> None:
        """As a new process on the same metadata."""
        old = self.sessions
        self._begin()
        for session in old.all():
            for task in session.running.values():
                task.cancel()
        for door in self.doors:
            await door.all_out()

    async def cut(self, number: int) -> None:
        """The mount is cut off, and its session stays for now."""
        self.doors[number].is_open = False
        await self.doors[number].all_out()

    async def give_up(self, number: int) -> None:
        """The grace time of a mount that is cut off is over."""
        for session in self.sessions.all():
            if session.name == f"m{number}":
                await self.sessions.end(session)
        await self.sessions.run_once()

    async def evict(self, number: int) -> None:
        """The mount is cut off, and its session ends."""
        await self.cut(number)
        await self.give_up(number)

    def content(self, ino: InodeId) -> bytes:
        """What the metadata has of the file."""

        def read(txn: Any) -> bytes:
            attr = records.get_attr(txn, ino)
            data = bytearray(attr.size)
            for extent in content.read_extents(txn, ino):
                block = find_deferred(txn, extent.block) or b""
                data[extent.offset : extent.end] = block[extent.block_offset :][: extent.length]
            return bytes(data)

        return self.engine.read(read)

    async def close(self) -> None:
        for door in self.doors:
            door.is_open = True
        for vfs in self.mounts:
            await vfs.close()
        for door in self.doors:
            await door.all_out()
            await door.server.close()
        await self._tasks.close()
