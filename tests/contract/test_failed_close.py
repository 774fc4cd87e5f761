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


class Disk(SystemDisk):
    has_failed = False

    def sync_store(self, env: Any) -> None:
        if self.has_failed:
            raise lmdb.Error("mdb_env_sync: Input/output error")
        super().sync_store(env)


@pytest.mark.parametrize("has_log", [False, True])
def test_the_folder_is_given_up(tmp_path: Path, has_log: bool) -> None:
    disk = Disk()

    def opened() -> LmdbEngine:
        on_fixed = (lambda _: None) if has_log else None
        return LmdbEngine(tmp_path, SYSTEM._replace(disk=disk), agree=lambda *_: None, on_fixed=on_fixed)

    engine = opened()
    asyncio.run(engine.transact(lambda txn: txn.put(b"key", b"value")))
    disk.has_failed = True
    with pytest.raises(InputOutput, match="cannot be written"):
        engine.close()
    disk.has_failed = False
    opened().close()
