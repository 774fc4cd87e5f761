"""A whole cluster in the simulated world: the namenode, datanodes and mounts as they are, each a process that may die.

A process that has died is followed by one that finds its files as the kernel has them, or, without power, the disk.
"""

from __future__ import annotations

import asyncio
import math
import random
import shutil
import signal
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from pathlib import Path
from typing import Any, Final, TypeVar

from dfslib.datanode.node import DataNode
from dfslib.errors import DfsError, Fenced, InputOutput, NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.process.watchdog import report_death
from dfslib.mount.vfs import VFS
from dfslib.namenode.node import NameNode
from dfslib.namenode.replication.group.member import GroupMember
from dfslib.namenode.sessions.lease_table import LEASE_WAIT_S
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess, serve_in_loop
from dfslib.vfs.options import Options
from dfslib.wire.session import Step
from tests.simulation.harness.disk import Disk
from tests.simulation.harness.kernel import Kernel, caller
from tests.simulation.harness.loop import SimulatedLoop
from tests.simulation.harness.network import Network
from tests.simulation.harness.processes import CURRENT, OUTSIDE, Process

T = TypeVar("T")
PORT: Final = 8180
_AGAIN_S: Final = 0.5
"""An orchestrator starts what has ended after so long."""
_AGAIN_MAX_S: Final = 4.0
"""And waits twice as long each time, up to this, for what was told that another one has its place."""
STOP_S: Final = 5.0
_DRIFT_MAX: Final = 0.005
"""Of servers' clocks: ten times what those of machines have."""
_HANGS_S: Final = 300.0
"""Whatever a program asks for has an answer, or an error, by then."""


class Died(Exception):
    """The process that was to do something has ended before it was done."""


def where(coroutine: Any) -> str:
    """The functions that wait for one another."""
    names = []
    while hasattr(coroutine, "cr_frame") and coroutine.cr_frame is not None:
        names.append(f"{coroutine.__qualname__}:{coroutine.cr_frame.f_lineno}")
        coroutine = coroutine.cr_await
    return " > ".join(names)


class World:
    """What processes run in. `tell` is given each event that a person would want to know of."""

    def __init__(
        self,
        loop: SimulatedLoop,
        network: Network,
        chance: random.Random,
        folder: Path,
        tell: Callable[[str], None],
        ports_of: Callable[[Process], Ports],
    ) -> None:
        self.loop = loop
        self.network = network
        self.chance = chance
        self.folder = folder
        self.tell = tell
        self.ports_of = ports_of
        self.warnings: list[str] = []
        """What processes have logged."""
        self.namenodes: list[str] = []
        """Their URLs."""
        self.outages = 0
        """How often all servers have lost their power together."""
        self.on_outage: Callable[[], object] = lambda: None
        self.on_loss: Callable[[str, float], object] = lambda mount, since_s: None
        """Told of a mount, and since when its operations may be lost (it has died) or late (it was evicted)."""
        self.scope = ""
        """The directory that the tokens of all mounts are limited to. Set it before the cluster begins."""
        self.mount_token = ""
        self.admin: dict[str, str] = {}
        """The header with which HTTP clients authenticate, once the cluster has tokens."""
        self.users: list[object] = []
        """Who has connections that nobody closes; kept, since one that is collected complains."""
        self._context = copy_context()

    def later(self, delay_s: float, call: Callable[[], object]) -> None:
        """Whatever becomes of the process in whose step this is asked for."""
        self.loop.call_later(delay_s, call, context=self._context)

    def fail(self, why: str) -> None:
        """End the run, from a step in which DFS might catch an exception."""

        def raising() -> None:
            raise AssertionError(why)

        self.later(0, raising)

    def start(self, process: Process, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """A task of that process."""
        context = copy_context()
        context.run(CURRENT.set, process)
        return self.loop.create_task(coroutine, context=context)

    async def run(self, process: Process, coroutine: Coroutine[Any, Any, T]) -> T:
        """Have the process do it. Raises Died, and what it raises."""
        died: asyncio.Future[None] = self.loop.create_future()

        def tell() -> None:
            if not died.done():
                died.set_result(None)

        if not process.is_alive:
            coroutine.close()
            raise Died
        process.on_death.append(tell)
        task = self.start(process, coroutine)
        either: list[asyncio.Future[Any]] = [task, died]
        done, _ = await asyncio.wait(either, timeout=_HANGS_S, return_when=asyncio.FIRST_COMPLETED)
        process.on_death.remove(tell)
        if not done:
            raise AssertionError(f"{process} has not done it for {_HANGS_S:g} s: it waits in {where(coroutine)}")
        if not task.done():
            raise Died
        return task.result()


class Server:
    """A namenode or a datanode. It is started again whenever it has ended."""

    def __init__(self, world: World, name: str, ip: str, node_class: type[Any], settings: dict[str, str]) -> None:
        """`settings`: `FOLDER` stands for that of its data."""
        self.name = name
        self.folder = world.folder / f"{name}-0"
        self.process = Process(name, ip)
        self.wall_offset_ns = 0
        self._drift = world.chance.uniform(-_DRIFT_MAX, _DRIFT_MAX)
        self._world = world
        self._class = node_class
        self._node: object = None
        self._settings = dict(settings)
        self.disk = Disk(self.folder, random.Random(world.chance.random()))
        self.starts = 0
        self.is_leaving = False
        """It is being removed from its group, and may end for good."""
        self._fenced = 0
        """How often it was told that another one has its place."""
        self._silently = self._loses_power = False
        self._copy: Path | None = None
        self._away_s = _AGAIN_S

    @property
    def leads(self) -> bool:
        """It takes itself for the leader of a group."""
        return self.follows(self)

    def follows(self, leader: Server) -> bool:
        """It takes that one for the leader of its group."""
        url = self._node._leader_url() if isinstance(self._node, GroupMember) else None
        return self.process.is_alive and f"//{leader.process.ip}:" in (url or "")

    def start(self) -> None:
        self.starts += 1
        self._silently, self._loses_power, self._away_s = False, False, _AGAIN_S
        self._world.tell(f"{self.name} starts")
        process = self.process = Process(self.name, self.process.ip)
        process.wall_offset_ns, process.drift, process.disk = self.wall_offset_ns, self._drift, self.disk
        process.on_death.append(self._died)
        self._world.network.host_answers(process)
        task = self._world.start(process, self._run())
        task.add_done_callback(lambda _: self._left(process, task))

    async def _run(self) -> None:
        environment = {name: value.replace("FOLDER", str(self.folder)) for name, value in self._settings.items()}
        stop_s = float(environment.setdefault("DFS_STOP_TIMEOUT", str(STOP_S)))
        environment = {"DFS_AUTH": "open", "DFS_JOIN": "open", **environment}
        node = self._node = self._class.from_env(
            {"DFS_HOST": self.process.ip, "DFS_PORT": str(PORT), "DFS_LOCAL_SOCKET": "off", **environment},
            self._world.ports_of(self.process),
        )
        stop = asyncio.Event()
        self._world.loop.add_signal_handler(signal.SIGTERM, stop.set)
        await serve_in_loop(node, self.process.ip, PORT, stop_s, stop=stop)

    def _left(self, process: Process, task: asyncio.Task[None]) -> None:
        """It has ended by itself, or as it was told to."""
        error = task.exception()
        self._world.tell(f"{self.name} ends{f': {error!r}' if error else ''}")
        if isinstance(error, Fenced):
            self._fenced += 1
            self._away_s = min(_AGAIN_S * 2**self._fenced, _AGAIN_MAX_S)
        if self.is_leaving:
            self._away_s = math.inf
        process.end()
        if isinstance(error, InputOutput) and self._class is NameNode and process.has_failed_sync:
            return  # it has to end: a second sync might succeed falsely
        if isinstance(error, NoSpace) and self.disk.is_full:
            return  # it was to clear its store for a restore, and tries again with its next start
        if error is not None and not self.is_leaving and not isinstance(error, RestartProcess | OSError | Fenced):
            raise error

    def _died(self) -> None:
        """It is started again on what the kernel has of its files, or the disk."""
        how = " without power" if self._loses_power else " with its host" if self._silently else ""
        self._world.tell(f"{self.name} is gone{how}")
        self._world.network.lose(self.process, silently=self._silently)
        self.folder = self._world.folder / f"{self.name}-{self.starts}"
        (self.disk.lose_power if self._loses_power else self.disk.go_on)(self.folder)
        if self._copy is not None:
            self.disk.replace(self._copy)
            self._copy = None
        self._world.later(self._away_s, self.start)

    def kill(
        self, steps: int = 0, *, silently: bool = False, loses_power: bool = False, away_s: float = _AGAIN_S
    ) -> None:
        """SIGKILL, after so many steps; `silently`: its host goes with it, `loses_power`: and what it had in memory."""
        if loses_power and not self.process.is_alive:
            self.folder = self.folder.with_name(f"{self.folder.name}-off")
            self.disk.lose_power(self.folder)
            return
        self._silently, self._loses_power, self._away_s = silently or loses_power, loses_power, away_s
        self.process.dies_after = steps

    def copy(self, target: Path) -> None:
        """Back up its folder, as it is now."""
        if self.folder.exists():
            shutil.copytree(self.folder, target, ignore=shutil.ignore_patterns("lock.mdb"))

    def set(self, name: str, value: str) -> None:
        """A variable of its environment, from its next start on."""
        self._settings[name] = value

    def set_back(self, copy: Path) -> None:
        """End it, and have it find that copy."""
        self._copy = copy
        self.kill()

    def terminate(self, away_s: float = _AGAIN_S) -> None:
        """SIGTERM."""
        if self.process.is_alive:
            self._away_s = away_s
            self._world.tell(f"{self.name} is told to stop")
            self._world.loop.signal(self.process, signal.SIGTERM)


class Mount:
    """A mount, with what a kernel would have cached of it. `completes`: with `-o meta=local`."""

    def __init__(self, world: World, number: int, *, completes: bool) -> None:
        self._completes = completes
        self.name = f"mount{number}"
        self.process = Process(self.name, f"10.0.3.{number + 1}")
        self.process.is_alive = False
        self.is_there = asyncio.Event()
        self._untold_since_s = 0.0
        self.vfs: VFS
        self.kernel: Kernel
        self._world = world

    async def start(self) -> None:
        """Again and again, where the namenode is away. Raises AssertionError where it stays away."""
        end_s = self._world.loop.time() + _HANGS_S
        while True:
            assert self._world.loop.time() < end_s, f"{self.name} has not begun for {_HANGS_S:g} s"
            self._world.tell(f"{self.name} starts")
            self.process = Process(self.name, self.process.ip)
            self._world.network.host_answers(self.process)
            try:
                await self._world.run(self.process, self._begin())
                break
            except DfsError as error:
                self._world.tell(f"{self.name} ends: {error}")
                self._world.network.lose(self.process, silently=False)
                self.process.end()
                await asyncio.sleep(_AGAIN_S)
        self.is_there.set()

    async def _begin(self) -> None:
        options = Options(8 << 20, 20.0, completes=self._completes, token=self._world.mount_token or None)
        self.vfs = VFS(",".join(self._world.namenodes), self.name, options, self._world.ports_of(self.process))
        self.kernel = Kernel()
        self.kernel.attach(self.vfs)
        self._follow_steps()
        await self.vfs.start()

    def _follow_steps(self) -> None:
        """Note since when it has unflushed operations. It may discard none of them."""
        steps = self.vfs._writeback._steps
        add = steps.add

        def added(step: Step, *details: Any) -> None:
            if not steps:
                self._untold_since_s = self._world.loop.time()
            add(step, *details)

        def lost(step: Step, error: DfsError) -> None:
            self._world.fail(f"{self.name} is alive and discards {step}: {error!r}")

        steps.add, steps._lose = added, lost  # type: ignore[method-assign]

    def evicted(self, grace_s: float) -> None:
        """Others go on without its unflushed operations, which take effect later or go to /lost+found."""
        if self.vfs._writeback._steps:
            waited_s = self._world.loop.time() - self._untold_since_s
            if waited_s < grace_s * (1 - _DRIFT_MAX) - LEASE_WAIT_S:
                self._world.fail(f"{self.name} is evicted with operations that are only {waited_s:.2f} s old")
            self._doubt_unflushed("is evicted")

    def _doubt_unflushed(self, why: str) -> None:
        if self.vfs._writeback._steps:
            self._world.tell(f"{self.name} {why} with operations unflushed since {self._untold_since_s:.4f}")
            self._world.on_loss(self.name, self._untold_since_s)

    async def directory(self, name: bytes) -> InodeId:
        """Return a directory in the root. It is created, unless it is the scope and so exists."""
        if self._world.scope:
            return (await self._world.run(self.process, self.vfs.lookup(caller(), ROOT, name))).ino
        return (await self._world.run(self.process, self.vfs.mkdir(caller(), ROOT, name, 0o777))).ino

    def pause(self, seconds: float) -> None:
        """As on a host that swaps, or in a VM that migrates."""
        if self.is_there.is_set() and self.process.held is None:
            self._world.tell(f"{self.name} is paused for {seconds:.1f} s")
            self.process.pause()
            self._world.later(seconds, self.process.resume)

    def kill(self, *, silently: bool, away_s: float) -> None:
        """Unless its host goes with it, its watchdog reports that."""
        if self.is_there.is_set():
            self._world.tell(f"{self.name} is killed{' with its host' if silently else ''}")
            self.is_there.clear()
            self._doubt_unflushed("dies")
            self._world.network.lose(self.process, silently=silently)
            self.process.end()
            if not silently:
                report = report_death(",".join(self._world.namenodes), self.vfs._session._id, self._world.mount_token)
                self._world.start(Process(f"{self.name}-watchdog", self.process.ip), report)
            self._world.later(away_s, self._start_again)

    def _start_again(self) -> None:
        """Nobody waits for it, so the loop is told where it fails."""
        self._world.start(OUTSIDE, self.start()).add_done_callback(asyncio.Task.result)


class Cluster:
    """`settings` are the namenodes'. Several form a group. `mounts`: whether each completes names itself."""

    def __init__(
        self, world: World, namenodes: int, datanodes: int, mounts: Sequence[bool], settings: dict[str, str]
    ) -> None:
        ips = [f"10.0.1.{number + 1}" for number in range(namenodes)]
        world.namenodes = [f"http://{ip}:{PORT}/" for ip in ips]
        settings = {"DFS_DB_PATH": "FOLDER/db", **settings}
        if namenodes == 1:
            self.namenodes = [Server(world, "namenode", ips[0], NameNode, {**settings, "DFS_NEW_CLUSTER": "true"})]
        else:
            peers = ",".join(f"{number}@{ip}:{PORT}" for number, ip in enumerate(ips, 1))
            settings = {**settings, "DFS_PEERS": peers, "DFS_INSECURE": "true"}
            self.namenodes = [
                Server(world, f"namenode{number}", ip, NameNode, {**settings, "DFS_NODE_ID": str(number)})
                for number, ip in enumerate(ips, 1)
            ]
        self._world = world
        self.datanodes = [self.new_datanode(f"datanode{number}", f"10.0.2.{number + 1}") for number in range(datanodes)]
        self.mounts = [Mount(world, number, completes=completes) for number, completes in enumerate(mounts)]
        self.grace_s = float(settings.get("DFS_SESSION_GRACE", 60))
        self._follow_evictions()

    def _follow_evictions(self) -> None:
        end = Sessions.end

        async def ended(sessions: Sessions, session: Session) -> None:
            for mount in self.mounts:
                if session.is_evicted and mount.is_there.is_set() and mount.vfs._session._id == session.id:
                    mount.evicted(self.grace_s)
            await end(sessions, session)

        Sessions.end = ended  # type: ignore[method-assign,assignment]

    @property
    def is_group(self) -> bool:
        return len(self.namenodes) > 1

    def new_datanode(self, name: str, ip: str) -> Server:
        urls = ",".join(self._world.namenodes)
        return Server(
            self._world,
            name,
            ip,
            DataNode,
            {"DFS_FS_ROOT": "FOLDER", "DFS_NAMENODE_URL": urls, "DFS_RESERVED_SPACE": "0"},
        )

    @property
    def servers(self) -> list[Server]:
        return [*self.namenodes, *self.datanodes]

    def cut_off(self, one: Server | Mount) -> None:
        """It runs; nothing comes to it from other servers, nor from it to them."""
        for other in self.servers:
            if other is not one:
                self._world.network.cut(one.process, other.process)
                self._world.network.cut(other.process, one.process)
