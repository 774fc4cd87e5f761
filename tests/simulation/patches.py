"""What no port reaches (ports.py), replaced in one place: the chance of libraries, limits, and a few parts of DFS.

For a process that does nothing else.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import random
import shutil
import tempfile
from collections.abc import Callable
from functools import partial, partialmethod
from pathlib import Path
from typing import Any, Final

import aiohappyeyeballs
import msgspec
from aiohttp._websocket.writer import WebSocketWriter

from tests.simulation import threads, virtual_time
from tests.simulation.loop import SimulatedLoop
from tests.simulation.network import Connected
from tests.simulation.ports import SYNC_S, DiskPort
from tests.simulation.processes import CURRENT

_REPLAN_S: Final = 10.0
"""So often repair looks for what nobody has told it of: waiting for that costs as much as all that is done."""
_DIRECTORIES: Final = 4
"""Of a volume's blocks, of which there are some dozens here: each sync of a volume looks into all of them."""
_AHEAD_BYTES: Final = 1 << 14
"""Of zeros in the log of a group: each sync of it reads them."""
_LOG_BYTES: Final = 1 << 16
"""In a file of that log: each sync of it reads all of the file, and the next one is begun several times in a run."""
_COMMITS: Final = 20
"""Synced together: a run has some hundred."""

_real_copy: Final = shutil.copyfile


def patch_all(loop: SimulatedLoop, scheduler: threads.Scheduler, chance: random.Random) -> None:
    """Once everything of DFS is imported."""
    virtual_time.follow(loop)
    threads.use(scheduler)
    random.seed(chance.random())
    os.urandom = chance.randbytes
    random._urandom = chance.randbytes  # type: ignore[attr-defined]  # of secrets
    masks = inspect.signature(WebSocketWriter.__init__).parameters["random"].default  # made when aiohttp is imported
    masks.seed(chance.random())
    vars(random)["SystemRandom"] = lambda: random.Random(chance.random())
    aiohappyeyeballs.start_connection = _start_connection
    _patch_parts(chance)


async def _start_connection(addr_infos: Any, **_: object) -> Any:
    return Connected(addr_infos[0][4][:2])


def _patch_parts(chance: random.Random) -> None:
    """What the simulated world has no place for."""
    from dfslib.datanode import scrub
    from dfslib.datanode.store import block_index, block_store
    from dfslib.datanode.web import lent_socket
    from dfslib.namenode.group.raft import log
    from dfslib.namenode.metadata import fixed_commit
    from dfslib.namenode.metadata.lmdb_engine import LmdbEngine
    from dfslib.namenode.repair import worker
    from dfslib.namenode.verification.checking import Checker

    for module in (block_index, block_store, scrub):
        vars(module)["DIRECTORIES"] = _DIRECTORIES
    vars(worker)["_REPLAN_EVERY_S"] = _REPLAN_S
    vars(fixed_commit)["_COMMITS"] = _COMMITS
    vars(log).update(_AHEAD_BYTES=_AHEAD_BYTES, _FILE_BYTES=_LOG_BYTES)
    commit = LmdbEngine._commit

    def slow_commit(engine: LmdbEngine, group: Any) -> Any:
        """The thread waits for the disk, and is stopped behind it, too: committed, and nobody was told."""
        threads.sleep(SYNC_S * chance.random())
        outcomes = commit(engine, group)
        threads.sleep(SYNC_S / 8 * chance.random())
        return outcomes

    LmdbEngine._commit = slow_commit  # type: ignore[method-assign,assignment]
    Checker._run = partialmethod(_check, chance)  # type: ignore[assignment]
    lent_socket.LentSocket.send = lambda self, data: 0  # type: ignore[method-assign]
    lent_socket.LentSocket.receive = lambda self, timeout_s: b""  # type: ignore[method-assign]


async def _check(checker: Any, chance: random.Random, order: Any, progress: Callable[[int], None]) -> Any:
    """What the child process does, on a copy: LMDB opens a store once in a process."""
    from dfslib.namenode.verification.child import carry_out

    def run() -> Any:
        with tempfile.TemporaryDirectory(dir=Path(order.folder).parent) as copy:
            _real_copy(Path(order.folder) / "data.mdb", Path(copy) / "data.mdb")
            return carry_out(msgspec.structs.replace(order, folder=copy), progress, DiskPort(disk, chance))

    disk = CURRENT.get().disk
    try:
        return await asyncio.to_thread(partial(_apart, run) if disk and disk.may_end_readers else run)
    finally:
        checker._after_end()


def _apart(check: Callable[[], Any]) -> Any:
    """In a true process."""
    from dfslib.namenode.verification.store_check import Verdict

    answer, ours = os.pipe()
    if not (process := os.fork()):
        threads.leave()
        try:
            os.write(ours, msgspec.json.encode(check()))
        finally:
            os._exit(0)
    os.close(ours)
    with open(answer, "rb") as file:  # noqa: PTH123 - a descriptor
        found = file.read()
    status = os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
    return msgspec.json.decode(found, type=Verdict) if found else Verdict(f"who reads it ends with {status}")
