"""An engine of a group whose last sync fails: it says so, and the folder is free for the next one."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import lmdb
import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import SYSTEM, SystemDisk
from tests.fixtures.logs import FakeSharedLog


class Disk(SystemDisk):
    has_failed = False

    def sync_store(self, env: Any) -> None:
        if self.has_failed:
            raise lmdb.Error("mdb_env_sync: Input/output error")
        super().sync_store(env)


def test_the_folder_is_given_up(tmp_path: Path) -> None:
    disk = Disk()

    def opened() -> LmdbEngine:
        return FakeSharedLog().lead(tmp_path, SYSTEM._replace(disk=disk))

    engine = opened()
    asyncio.run(engine.transact(lambda txn: txn.put(b"key", b"value")))
    disk.has_failed = True
    with pytest.raises(InputOutput, match="cannot be written"):
        engine.close()
    disk.has_failed = False
    opened().close()
