"""Turns a member into a group of one after `dfs namenode open --force`, when a majority is lost for good.

The request (leaderless.py) is recorded in the folder, and the process restarts. It then:

- applies its whole log to the store;
- starts a new epoch, which outdates whatever the other members sent to datanodes;
- takes a new directory id and a log that names no other member.

The others no longer recognise this member, so it has no part in anything they still decide. They are evicted when they
come back (eviction.py).
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from pathlib import Path

from dfslib.errors import InputOutput
from dfslib.namenode.recovery.restore.filling import begin_epoch
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.group.leaving import give_up_log
from dfslib.namenode.replication.raft.log import begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.tree import records
from dfslib.wire.namenodes import PeerBody

log = logging.getLogger("dfs.group")


async def go_on_alone(directory: Directory, own: PeerBody, ports: Ports) -> Directory:
    """Carry out a recorded `open --force`, if there is one, and return the directory, which may have a new id.

    It is safe to interrupt and repeat. Raises Unavailable if another process has the folder, InputOutput or OSError.
    """
    if not (lost := directory.lost):
        return directory
    await asyncio.to_thread(give_up_log, directory.path, ports)
    await _begin_epoch(directory.path, ports)
    directory.give_up([*directory.given_up, *(one for one in lost if one not in directory.given_up)])
    directory = directory.renewed(ports.chance)
    begin(directory.log, directory.id, [Peer(own.id, own.url, directory.id)], ports.disk)
    directory.lose([])
    log.critical(event("this namenode continues alone", given_up=",".join(str(one.id) for one in lost)))
    return directory


async def _begin_epoch(folder: Path, ports: Ports) -> None:
    engine = LmdbEngine(folder, ports)
    try:
        cluster = engine.read(records.get_cluster)
        if cluster is None:
            raise InputOutput("this namenode cannot continue alone: it has no metadata", str(folder))
        until_ns = engine.history.head.time_ns or ports.clock.wall_ns()
        await engine.transact(partial(begin_epoch, cluster.epoch + 1, until_ns))
    finally:
        await asyncio.to_thread(engine.close)
