"""The namenode's log as it arrives at a datanode."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

from dfslib.datanode import node
from dfslib.datanode.store.block_store import BlockStore
from dfslib.model import BlockId
from dfslib.transfer.log_connection import open_log
from dfslib.wire.log import Append, Batch
from tests.deadline import DEADLINE_S, until
from tests.unit.datanode.fake_cluster import cluster


def test_the_log_does_not_wait_behind_blocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    is_busy, may_go_on = threading.Event(), threading.Event()

    def delete_slowly(_: BlockStore, block: BlockId) -> bool:
        is_busy.set()
        return may_go_on.wait()

    monkeypatch.setattr(node, "_DISK_THREADS", 1)
    monkeypatch.setattr(BlockStore, "delete", delete_slowly)
    name = f"{1:06}-{1:020}-0123abcd"

    async def test() -> None:
        async with cluster(tmp_path) as made:
            deleting = asyncio.ensure_future(made.http.delete(f"{made.urls[0]}/blocks/{5:016x}"))
            try:
                await until(is_busy.is_set)
                async with open_log(made.http, made.urls[0], DEADLINE_S) as connection:
                    await connection.send(Batch(1, [Append(name, [b"record"])]), DEADLINE_S)
            finally:
                may_go_on.set()
                (await deleting).close()

    asyncio.run(test())
    assert next(tmp_path.glob(f"*/log/{name}")).read_bytes().endswith(b"record")
