"""Commit rates of the Raft log alone: three processes with a log and a store each, without HTTP requests or files.

Run as a program, this module is one member. It prints a line when it becomes the leader. It then reads lines of
"CLIENTS SECONDS" and answers each with the commits per second.
"""

from __future__ import annotations

import asyncio
import select
import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from itertools import count
from pathlib import Path

import uvloop
from aiohttp import web

from bench.groups import VALUE
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.shared import SharedCommitLog
from dfslib.namenode.replication.raft.driver import RaftLog
from dfslib.namenode.replication.raft.log import begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.store.lmdb_engine import Leader, LmdbEngine
from dfslib.runtime.checkout import command_of
from dfslib.runtime.system import CLOCK, DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS, Txn
from tests.cluster.harness.real_cluster import free_ports
from tests.deadline import DEADLINE_S

_keys = count()


class LogMembers:
    """A Raft group of three log-only processes, started on creation. Raises TimeoutError if no leader is elected."""

    def __init__(self, folder: Path) -> None:
        ports = [str(port) for port in free_ports(3)]
        command = partial(subprocess.Popen, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._processes = [command([*command_of(__name__), str(folder / port), port, *ports]) for port in ports]
        outputs = {process.stdout: process for process in self._processes if process.stdout is not None}
        ready, _, _ = select.select(outputs, [], [], DEADLINE_S)
        if not ready:
            self.close()
            raise TimeoutError("the Raft group elected no leader")
        self._leader = outputs[ready[0]]
        ready[0].readline()

    def commits(self, clients: int, seconds: float) -> float:
        """Run `clients` concurrent writers on the leader for `seconds`, and return the commits per second."""
        assert self._leader.stdout is not None
        print(clients, seconds, file=self._leader.stdin, flush=True)
        return float(self._leader.stdout.readline())

    def close(self) -> None:
        for process in self._processes:
            with process:
                process.kill()


async def run_member(folder: Path, port: int, ports: Sequence[int]) -> None:
    peers = [Peer(number, f"http://127.0.0.1:{one}/", f"{one:032x}") for number, one in enumerate(ports, 1)]
    own = peers[ports.index(port)]
    replica = StoreReplica(folder, CLOCK.wall_ns, DISK, EXECUTOR, has_log=True)
    await replica.open()
    begin(folder / "raft", own.folder, peers, DISK)
    log = RaftLog(folder / "raft", own, replica, lambda: [bytes(32)], SYSTEM)
    app = web.Application()
    app.add_routes(log.routes())
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(log.run())
        await log.until_leading()
        replica.close()
        engine = LmdbEngine(folder, SYSTEM, leader=Leader(SharedCommitLog(log, EXECUTOR)))
        await engine.transact(lambda txn: txn.put(CHECKSUMS, b""))
        print("leads", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            clients, seconds = line.split()
            print(await _rate(engine, int(clients), float(seconds)), flush=True)


async def _rate(engine: LmdbEngine, clients: int, seconds: float) -> float:
    def put(txn: Txn) -> None:
        txn.put(b"%d" % next(_keys), VALUE)

    async def client() -> int:
        done = 0
        while time.perf_counter() < began_s + seconds:
            await engine.transact(put)
            done += 1
        return done

    began_s = time.perf_counter()
    return sum(await asyncio.gather(*(client() for _ in range(clients)))) / (time.perf_counter() - began_s)


if __name__ == "__main__":
    uvloop.run(run_member(Path(sys.argv[1]), int(sys.argv[2]), [int(port) for port in sys.argv[3:]]))
