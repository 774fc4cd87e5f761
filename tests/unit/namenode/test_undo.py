"""Long reads: they see one commit whatever is committed meanwhile, and the store does not grow for them."""

from __future__ import annotations

import asyncio
import itertools
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib.errors import DfsError
from dfslib.namenode.store import applier, undo
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.committer import Schema
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.store_check import PROGRESS_KEYS, Verdict
from dfslib.runtime.system import SYSTEM
from dfslib.tree.records import RestoringRecord, put_restoring
from dfslib.tree.transactions.engine import KEY_MAX, ReadTxn, Txn, Writes
from tests.fixtures.logs import UNBUFFERED
from tests.unit.namenode.stores import CLUSTER, everything

END = b"\xff" * KEY_MAX
KEYS = st.integers(0, 40).map(lambda number: (b"%02d" % number).ljust(KEY_MAX if number % 7 == 0 else 0, b"."))
COMMITS = st.dictionaries(KEYS, st.none() | st.binary(max_size=3), max_size=8)


def writing(writes: Writes) -> Callable[[Txn], None]:
    def write(txn: Txn) -> None:
        for key, value in writes.items():
            txn.delete(key) if value is None else txn.put(key, value)

    return write


def commit(engine: LmdbEngine, writes: Writes) -> None:
    asyncio.run(engine.transact(writing(writes)))


def numbered(count: int, value: bytes = b"old") -> Writes:
    return {b"k%07d" % number: value for number in range(count)}


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[LmdbEngine]:
    """LMDB is given each commit."""
    with closing(LmdbEngine(tmp_path / "db", SYSTEM, schema=UNBUFFERED)) as opened:
        yield opened


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(
    first=st.dictionaries(KEYS, st.binary(max_size=3), min_size=10),
    later=st.lists(COMMITS, max_size=15),
    room=st.sampled_from((100, 1000, undo.UNDONE_BYTES)),
    lagging=st.sampled_from((0, 12)),
)
def test_a_long_read_sees_one_commit(first: dict[bytes, bytes], later: list[Writes], room: int, lagging: int) -> None:
    """Also where the file has no room for all that is to be undone."""

    def read(txn: ReadTxn) -> None:
        waiting = list(later)
        for _ in range(3):
            found = []
            for key, value in txn.scan(b"", END):
                found.append((key, value))
                if waiting and len(found) % 3 == 0:
                    commit(engine, waiting.pop())
            assert found == sorted(wanted.items())
        assert all(txn.get(key) == wanted.get(key) for writes in later for key in writes)
        assert txn.number == number

    with (
        tempfile.TemporaryDirectory() as folder,
        closing(LmdbEngine(Path(folder), SYSTEM)) as engine,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(undo, "SNAPSHOT_KEYS", 1)
        patch.setattr(undo, "UNDONE_BYTES", room)
        patch.setattr(applier, "_MEMTABLE_KEYS", lagging)
        commit(engine, first)
        commit(engine, {b"00": b"in the memtable"})
        number, wanted = engine.read(everything)
        engine.read_long(read)


@pytest.mark.slow
def test_the_store_does_not_grow_for_a_long_read(
    engine: LmdbEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(undo, "SNAPSHOT_KEYS", 300)
    commit(engine, numbered(30_000))
    values = itertools.count()

    def growth(txn: ReadTxn) -> int:
        before = (tmp_path / "db" / DATA).stat().st_size
        for _ in itertools.islice(txn.scan(b"", END), 0, None, 100):
            commit(engine, {b"k0020000": b"%d" % next(values)})
        return (tmp_path / "db" / DATA).stat().st_size - before

    assert 10 * engine.read_long(growth) < engine.read(growth)


def test_a_read_that_begins_within_a_commit_does_not_see_it(
    engine: LmdbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file lacks that commit, and has the next one."""
    monkeypatch.setattr(undo, "SNAPSHOT_KEYS", 1)
    commit(engine, numbered(50))
    wanted = engine.read(everything)

    def begin() -> Iterator[tuple[int, dict[bytes, bytes]] | None]:
        with engine.undo.kept() as file, undo.past_commit(engine._applier._env, file) as txn:
            yield None
            yield everything(txn)

    reading = begin()
    with monkeypatch.context() as patch:
        patch.setattr(LmdbTxn, "finish", lambda _: next(reading))
        commit(engine, {b"k0000040": b"new"})
    commit(engine, {b"k0000041": b"new"})
    assert list(reading) == [wanted]


def test_a_commit_that_has_failed_is_not_taken_for_the_next_one(
    tmp_path: Path, engine: LmdbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is the last one in the file, which has no room for the one that got its number."""
    monkeypatch.setattr(undo, "SNAPSHOT_KEYS", 1)
    monkeypatch.setattr(undo, "UNDONE_BYTES", 200)
    commit(engine, numbered(50))
    wanted = engine.read(everything)

    def fail(_: LmdbTxn) -> None:
        raise lmdb.DiskError("the disk is full")

    def read(txn: ReadTxn) -> tuple[int, dict[bytes, bytes]]:
        with monkeypatch.context() as patch, pytest.raises(DfsError):
            patch.setattr(LmdbTxn, "finish", fail)
            patch.setattr(SYSTEM.disk, "space", lambda _: os.statvfs_result((4096, 4096, *(0,) * 8)))
            commit(engine, {b"k0000001": b"never"})
        commit(engine, numbered(50, b"new"))
        return everything(txn)

    assert engine.read_long(read) == wanted


@pytest.mark.slow
def test_a_process_checks_a_store_that_changes_all_the_time(
    engine: LmdbEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What it reads has to add up to what its commit says, and the pages of that commit are used again meanwhile. LMDB
    is given some commits at a time."""
    monkeypatch.setattr(engine._committer, "_schema", Schema())
    monkeypatch.setattr(applier, "_MEMTABLE_KEYS", 20)
    count = PROGRESS_KEYS + 50_000
    commit(engine, numbered(count))
    asyncio.run(engine.transact(lambda txn: put_restoring(txn, RestoringRecord(CLUSTER))))

    async def check() -> Verdict:
        checking = asyncio.create_task(Checker(tmp_path / "db", undo=engine.shared_with_child).check(in_turn=False))
        for turn in itertools.count():
            if checking.done():
                break
            gone, changed = (b"k%07d" % (turn * step % count) for step in (7919, 104_729))
            await engine.transact(writing({gone: None, changed: b"new", gone + b"-": b"made"}))
        return await checking

    verdict = asyncio.run(check())
    assert (verdict.damage, verdict.is_summed) == ("", True)
    assert verdict.number < engine.history.head.number
