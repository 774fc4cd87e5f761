"""The child process that checks a namenode's store, as the event loop starts it: its pipes, its work and its end."""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import signal
import tempfile
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from dfslib.namenode.replication.log.local import FOLDER as LOG
from dfslib.namenode.store import check_process as child
from dfslib.namenode.store.environment import DATA
from tests.simulation.harness import threads
from tests.simulation.harness.ports import DiskPort
from tests.simulation.harness.processes import CURRENT, Process

_STDOUT: Final = 1
_STDERR: Final = 2


class Child(asyncio.SubprocessTransport):
    """It stands for its pipes, too. It ends with the process that has started it."""

    def __init__(
        self,
        scheduler: threads.Scheduler,
        chance: random.Random,
        protocol: asyncio.SubprocessProtocol,
        command: Sequence[str],
    ) -> None:
        assert command[-1] == child.__name__, f"{command} is not simulated"
        super().__init__()
        self._scheduler = scheduler
        self._protocol = protocol
        self._parent = CURRENT.get()
        self._disk = DiskPort(self._parent.disk, chance)
        self._process = Process(self._parent.name, self._parent.ip)
        self._parent.on_death.append(self._process.end)
        self._in_parent = partial(asyncio.get_running_loop().call_soon, context=copy_context())
        self._status: int | None = None
        self._has_order = False
        self._ended = asyncio.Event()
        protocol.connection_made(self)

    # What asyncio.subprocess calls.

    def write(self, data: bytes) -> None:
        """To its input: the order, in one piece."""
        self._has_order = True
        context = copy_context()
        context.run(CURRENT.set, self._process)
        self._scheduler.start(partial(self._run, msgspec.json.decode(data, type=child.Order)), context)

    def kill(self) -> None:
        self._end(-signal.SIGKILL)

    def get_pipe_transport(self, fd: int) -> Child | None:
        return None if fd == _STDERR else self

    def get_pid(self) -> int:
        return 0

    def get_returncode(self) -> int | None:
        return self._status

    async def _wait(self) -> int | None:
        await self._ended.wait()
        return self._status

    def is_closing(self) -> bool:
        """Nobody closes its input, and asyncio would complain of that."""
        return self._has_order

    def close(self) -> None: ...

    # What the child does.

    def _run(self, order: child.Order) -> None:
        if self._parent.disk is not None and self._parent.disk.may_end_readers:
            self._end(self._check_apart(order))
        else:
            self._check(order, self._say)
            self._end(0)

    def _check(self, order: child.Order, say: Callable[[bytes], object]) -> None:
        """On a copy: LMDB opens a store once in a process."""
        if order.source:  # nobody has the new store open
            child.answer(order, say, self._disk)
            return
        with tempfile.TemporaryDirectory(dir=Path(order.folder).parent) as copy:
            if (store := Path(order.folder) / DATA).exists():
                shutil.copyfile(store, Path(copy) / DATA)
            if (order.at_rest or not order.whole) and (log := Path(order.folder) / LOG).exists():
                shutil.copytree(log, Path(copy) / LOG)
            child.answer(msgspec.structs.replace(order, folder=copy), say, self._disk)

    def _check_apart(self, order: child.Order) -> int:
        """In a true process; how that has ended."""
        output, ours = os.pipe()
        if not (process := os.fork()):
            self._scheduler.leave()
            try:
                self._check(order, partial(os.write, ours))
                os._exit(0)
            finally:
                os._exit(1)
        os.close(ours)
        with open(output, "rb") as file:  # noqa: PTH123 - a descriptor
            self._say(file.read())
        return os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])

    def _say(self, lines: bytes) -> None:
        self._in_parent(self._protocol.pipe_data_received, _STDOUT, lines)

    def _end(self, status: int) -> None:
        if self._process.is_alive:
            self._process.end()
            self._in_parent(self._tell_end, status)

    def _tell_end(self, status: int) -> None:
        self._status = status
        self._protocol.pipe_connection_lost(_STDOUT, None)
        self._protocol.process_exited()
        self._ended.set()
