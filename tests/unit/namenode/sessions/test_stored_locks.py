"""How the mounts' lock manager treats WebDAV's stored locks."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from dfslib.errors import LockLost
from dfslib.model import InodeId
from dfslib.namenode.sessions.locking.waits import WRITE, LockWaits
from dfslib.wire.session import SetLock

FILE = InodeId(7)


def test_an_evicted_mount_cannot_reclaim_a_lock_that_webdav_has_held_since() -> None:
    async def scenario() -> None:
        locks = LockWaits(itertools.count(100).__next__)
        locks.end_reclaims()
        wanted = {"ino": FILE, "owner": 1, "kind": WRITE, "start": 0, "end": 9, "pid": 1, "flock": False, "wait": False}
        generation = await locks.acquire("old", 1, SetLock(**wanted))
        locks.drop_session("old")
        assert locks.reclaimable() == {FILE}
        locks.granted_elsewhere(FILE, write=False)
        with pytest.raises(LockLost):
            await locks.acquire("new", 1, SetLock(**wanted, reclaim=True, generation=generation))

    asyncio.run(scenario())
