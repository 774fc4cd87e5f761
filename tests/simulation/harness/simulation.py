"""A process that simulates others: their time, network, threads and disks, of which a seed decides the order."""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import random
import shutil
import tempfile
import traceback
import zlib
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, TextIO

import msgspec

from dfslib.namenode.api.page import app as page
from dfslib.wire import messages, session
from tests.simulation.harness import patches
from tests.simulation.harness.children import Child
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import World, where
from tests.simulation.harness.loop import SimulatedLoop
from tests.simulation.harness.network import Network
from tests.simulation.harness.ports import ports_of
from tests.simulation.harness.processes import CURRENT
from tests.simulation.harness.threads import Scheduler, ThreadPoolExecutor

_COLLECT_S: Final = 300.0
_LASTS_MAX_S: Final = 900.0
"""Of simulated time. A seed takes a minute or two of it, and no wait of a trial has a bound of more than five."""
BROKEN: Final = 3
"""The exit status of a process whose work has raised something. Python and faulthandler end one with 1."""
STUCK_S: Final = 600.0
"""Of true time, for a process whose own time stands still. A seed takes seconds, on a busy machine some more."""
_IN_MEMORY: Final = Path("/dev/shm")
"""Nothing here is to survive, and syncs are simulated."""
_FOLDER: Final = "dfs-simulation-{}-"


class Simulation:
    """`trace` gets what a person would want to know, with the time in seconds."""

    def __init__(self, seed: int, trace: TextIO) -> None:
        self.seed = seed
        self._trace = trace
        self._digest = 0
        self._broken: Broken | None = None
        self.loop = SimulatedLoop()
        self._network = Network(self.loop, self.chance("network"))
        self.loop.network = self._network
        scheduler = Scheduler(self.loop, self.chance("threads"))
        self.loop.threads = scheduler
        of_hosts = self.chance("system")
        self.loop.start_child = partial(Child, scheduler, of_hosts)
        patches.patch_all(self.loop, scheduler, of_hosts)
        self.loop.set_default_executor(ThreadPoolExecutor(10_000))
        self._folder = Path(tempfile.mkdtemp(prefix=_FOLDER.format(os.getpid()), dir=_folders()))
        os.chdir(self._folder)  # paths are told, and are the same each time
        Path("hosts").mkdir()
        ports = partial(ports_of, chance=of_hosts)
        self.world = World(self.loop, self._network, self.chance("work"), Path("hosts"), self.tell, ports)
        _tell_logs(self.world)

    @property
    def digest(self) -> int:
        """Of the trace, and of every byte that was sent."""
        return self._digest ^ self._network.digest

    def tell(self, what: str) -> None:
        line = f"{self.loop.now_s:10.4f} {what}"
        self._digest = zlib.crc32(line.encode(), self._digest)
        print(line, file=self._trace, flush=True)

    def chance(self, what: str) -> random.Random:
        return random.Random(f"{self.seed} {what}")

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Raises Broken, and what nobody expects."""
        gc.freeze()
        gc.disable()  # finalizers close connections: when is not for the interpreter to choose
        self.loop.call_later(_COLLECT_S, self._collect)
        task = self.loop.create_task(work)

        def caught(_: object, context: dict[str, Any]) -> None:
            self._give_up(Broken(f"nobody has caught this: {context['message']}"), context.get("exception"))

        def late() -> None:
            self._give_up(Broken(f"no end within {_LASTS_MAX_S:g} s of simulated time: it waits in {where(work)}"))

        self.loop.set_exception_handler(caught)
        self.loop.call_later(_LASTS_MAX_S, late)
        task.add_done_callback(lambda _: self.loop.stop())
        try:
            self.loop.run_forever()
        finally:
            shutil.rmtree(self._folder)
        if self._broken is not None:
            raise self._broken
        task.result()

    def _give_up(self, broken: Broken, cause: BaseException | None = None) -> None:
        """Nothing is cancelled: that might wait, too."""
        if self._broken is None:
            self._broken, broken.__cause__ = broken, cause
            self.loop.stop()

    def _collect(self) -> None:
        gc.collect()
        self.loop.call_later(_COLLECT_S, self._collect)


def prepare() -> None:
    """Do once what each process that is forked from this one would do when it first needs it."""
    page._assets()
    page._document()
    for module in (messages, session):
        for kind in vars(module).values():
            if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                msgspec.msgpack.Decoder(kind)  # the class keeps what its annotations say
    gc.collect()
    gc.freeze()


def simulate(
    seed: int, trace: TextIO, work: Callable[[Simulation], Coroutine[Any, Any, None]], stuck_s: float = STUCK_S
) -> NoReturn:
    """Ends the process, so that nothing of the simulated ones is finished by the interpreter: with 0 where the work was
    done, and with `BROKEN` where it has raised something, which is the end of the trace then."""
    faulthandler.dump_traceback_later(stuck_s, exit=True, file=trace)
    status = 0
    simulation = Simulation(seed, trace)
    try:
        simulation.run(work(simulation))
    except BaseException:  # noqa: BLE001 - whatever it is, it stands in the trace
        status = BROKEN
        traceback.print_exc(file=trace)
    print(f"seed {seed}, digest {simulation.digest:08x}", file=trace, flush=True)
    os._exit(status)


def clear_away(process: int) -> None:
    """The files of a simulation whose process was ended in the midst of it."""
    for folder in _folders().glob(f"{_FOLDER.format(process)}*"):
        shutil.rmtree(folder)


def _folders() -> Path:
    return _IN_MEMORY if _IN_MEMORY.is_dir() else Path(tempfile.gettempdir())


def _tell_logs(world: World) -> None:
    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            world.warnings.append(self.format(record))
            world.tell(f"{CURRENT.get().name} says {record.levelname}: {world.warnings[-1]}")

    logging.basicConfig(level=logging.WARNING, handlers=[Handler()], force=True)
