"""Stores outgrow their first map while threads and other processes read them."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from dfslib.model import FileType
from dfslib.namenode.api.events import deriving
from dfslib.namenode.api.events.changes import Commit
from dfslib.namenode.api.events.event_store import EventStore
from dfslib.namenode.store import map_size
from dfslib.namenode.store.environment import DATA, Syncs
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import SYSTEM
from tests.deadline import DEADLINE_S
from tests.fixtures.logs import FakeSharedLog

SPARE = 4 << 20
VALUE = b"v" * 400_000


@pytest.fixture(autouse=True)
def small_maps(monkeypatch):
    monkeypatch.setattr(map_size, "SPARE_BYTES", SPARE)


async def fill(engine, count, prefix=b"k"):
    for number in range(count):
        await engine.transact(lambda txn, key=prefix + b"%03d" % number: txn.put(key, VALUE))


def count_values(txn):
    return sum(value == VALUE for _, value in txn.scan(b"k", b"l"))


@pytest.mark.parametrize("syncs", [Syncs.ALL_BUT_LAST, Syncs.ALL])
def test_a_leader_and_a_follower_grow(tmp_path, syncs):
    follower = FollowerStore(tmp_path / "follower", SYSTEM.disk, SYSTEM.executor, syncs)
    follower.open()
    leader = FakeSharedLog(follower.apply, is_replayed=syncs is Syncs.ALL).lead(tmp_path / "leader")
    asyncio.run(fill(leader, 60))
    assert (leader.read(count_values), follower.read(count_values)) == (60, 60)
    leader.close()
    follower.close()
    assert (tmp_path / "follower" / DATA).stat().st_size > 4 * SPARE


def test_growth_waits_for_a_reading_thread(tmp_path):
    engine, is_reading, may_end = LmdbEngine(tmp_path, SYSTEM), Event(), Event()
    asyncio.run(fill(engine, 1))

    def read(txn):
        is_reading.set()
        assert may_end.wait(DEADLINE_S)
        return count_values(txn)

    with ThreadPoolExecutor() as pool:
        reading = pool.submit(engine.read, read)
        assert is_reading.wait(DEADLINE_S)
        asyncio.run(fill(engine, 6))
        may_end.set()
        assert reading.result() == 1
    asyncio.run(fill(engine, 60))
    assert engine.read(count_values) == 60
    engine.close()


CHILD = """
import sys
from pathlib import Path
from dfslib.namenode.store import map_size
from dfslib.namenode.store import undo
from dfslib.namenode.store.lmdb_file import reading
map_size.SPARE_BYTES, undo.SNAPSHOT_KEYS = 1 << 20, 1
with reading(Path(sys.argv[1]), int(sys.argv[2]), with_log=False) as txn:
    print(flush=True)
    input()
    print(*(len(list(txn.scan(b"k", b"l"))) for _ in range(20)))
"""


def test_a_child_keeps_its_snapshot_when_the_store_outgrows_its_map(tmp_path):
    engine = LmdbEngine(tmp_path, SYSTEM)

    async def run():
        await fill(engine, 2)
        async with engine.shared_with_child() as undo:
            child = await asyncio.create_subprocess_exec(
                sys.executable, "-c", CHILD, tmp_path, str(undo),
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=[undo],
            )  # fmt: skip
            await child.stdout.readline()
            await fill(engine, 60)
            return (await child.communicate(b"\n"))[0]

    assert asyncio.run(run()).split() == [b"2"] * 20
    engine.close()


def test_the_event_store_grows(tmp_path):
    kept = EventStore(tmp_path, SYSTEM.disk, SYSTEM.executor)
    kept.begin(0, b"chain")
    events = [deriving.Event(deriving.Kind.CREATED, b"n" * 200, FileType.FILE, 2, 0)] * 1000
    for number in range(1, 81):
        kept.add([(Commit(number, b"chain", 0, []), events)])
    assert kept.done == 80
    kept.close(sync=False)
    assert (tmp_path / DATA).stat().st_size > 3 * SPARE
