"""Unfinished uploads are kept from the garbage collector until they have been idle for long."""

from __future__ import annotations

import asyncio
from random import Random

from dfslib.namenode.files.uploads import IDLE_S, Uploads
from dfslib.runtime.clocks import Clock
from dfslib.tree import records
from dfslib.tree.fsck.check import check
from dfslib.tree.uploads import begin_upload
from tests.model.namenode_parts import Parts


def test_only_idle_uploads_expire():
    async def scenario():
        parts, now_s = Parts(Random(1)), 0.0
        await parts.begin()
        engine = parts.engine
        problems = engine.read(lambda txn: list(check(txn)))
        uploads = Uploads(engine, Clock(parts.now_ns, lambda: now_s), Random(0))
        inodes = [(await engine.transact(lambda txn: begin_upload(txn, b"digest", 0, 1))).ino for _ in range(3)]
        _, used, receiving = inodes

        async def left():
            await uploads.expire()
            await parts.collector.run_once()
            assert engine.read(lambda txn: list(check(txn))) == problems
            return engine.read(lambda txn: [ino for ino in inodes if records.find_attr(txn, ino)])

        assert await left() == inodes
        with uploads.using(receiving):
            with uploads.using(used):
                now_s = IDLE_S - 1
            assert await left() == inodes
            now_s = IDLE_S
            assert await left() == [used, receiving]
            now_s = 3 * IDLE_S
            assert await left() == [receiving]
        now_s = 4 * IDLE_S
        assert await left() == []

    asyncio.run(scenario())
