"""A leader's engine: a commit is applied only after the shared log has it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from dfslib.errors import InvalidArgument, Unavailable
from dfslib.namenode.replication.log.port import Deposed
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import SYSTEM
from dfslib.tree.transactions.engine import KEY_MAX, ReadTxn, Txn, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE, RUNS
from tests.fixtures.logs import FakeSharedLog


class Others:
    """A leader, and the log that it shares with the other namenodes."""

    def __init__(self, folder: Path) -> None:
        self.commits: list[tuple[int, Writes]] = []
        self.failures: list[Exception] = []
        self.asked = threading.Event()
        self.answers = threading.Event()
        self.answers.set()
        self.log = FakeSharedLog(self._wait)
        self.engine = self.log.lead(folder)
        self.engine.on_failed = self.failures.append

    def _wait(self, number: int, writes: Writes) -> None:
        self.asked.set()
        self.answers.wait()
        self.commits.append((number, writes))


@pytest.fixture
def others(tmp_path: Path) -> Iterator[Others]:
    made = Others(tmp_path)
    yield made
    made.answers.set()
    made.engine.close()


def put(txn: Txn, key: bytes, value: bytes = b"1") -> bytes:
    txn.put(key, value)
    return key


def get(key: bytes) -> Callable[[ReadTxn], bytes | None]:
    return lambda txn: txn.get(key)


def test_others_are_given_all_that_a_commit_writes(others: Others) -> None:
    for key in (b"a", b"b"):
        asyncio.run(others.engine.transact(partial(put, key=key)))
    asyncio.run(others.engine.transact(get(b"a")))
    (first, started), (second, went_on) = others.commits
    assert (first, second) == (1, 2)
    assert list(started) == [b"a", RUNS, LINEAGE]
    assert list(went_on) == [b"b", LINEAGE]
    assert others.engine.read(lambda txn: dict(txn.scan(b"", b"\xff" * KEY_MAX))) == {**started, **went_on}


def test_a_commit_is_seen_once_others_have_it(others: Others) -> None:
    async def run() -> None:
        others.answers.clear()
        call = asyncio.create_task(others.engine.transact(partial(put, key=b"a")))
        await asyncio.to_thread(others.asked.wait)
        assert others.engine.read(get(b"a")) is None
        others.answers.set()
        await call
        assert others.engine.read(get(b"a")) == b"1"

    asyncio.run(run())


def test_who_is_deposed_commits_and_tells_nothing_more(others: Others, tmp_path: Path) -> None:
    asyncio.run(others.engine.transact(partial(put, key=b"a")))
    others.log.is_deposed = True
    with pytest.raises(Unavailable, match="taken over"):
        asyncio.run(others.engine.transact(get(b"a")))  # which may be old
    with pytest.raises(Unavailable, match="outcome unknown"):
        asyncio.run(others.engine.transact(partial(put, key=b"b")))
    with pytest.raises(Unavailable, match="taken over"):
        others.engine.read(get(b"a"))
    others.log.is_deposed = False
    with pytest.raises(Unavailable, match="another namenode leads"):
        asyncio.run(others.engine.transact(partial(put, key=b"c")))
    assert others.engine.read(lambda txn: [txn.get(key) for key in (b"a", b"b", b"c")]) == [b"1", None, None]
    (failure,) = others.failures
    assert isinstance(failure, Deposed)
    others.engine.close()
    again = LmdbEngine(tmp_path, SYSTEM)
    assert again.history.head.number == 1
    again.close()


def test_a_log_is_not_given_more_than_it_carries(others: Others) -> None:
    """Functions that wait together, and write much, come in several commits."""

    async def run() -> None:
        others.answers.clear()
        first = asyncio.create_task(others.engine.transact(partial(put, key=b"first")))
        await asyncio.to_thread(others.asked.wait)
        calls = [others.engine.transact(partial(put, key=b"%d" % n, value=bytes(3 << 20))) for n in range(7)]
        waiting = asyncio.gather(first, *calls)
        await asyncio.sleep(0)
        others.answers.set()
        assert await waiting == [b"first", *(b"%d" % n for n in range(7))]

    asyncio.run(run())
    assert [len([key for key in writes if key.isdigit()]) for _, writes in others.commits] == [0, 3, 3, 1]


def test_a_function_that_fails_alone_fails_alone(others: Others) -> None:
    def wrong(txn: Txn) -> None:
        txn.put(b"a", b"")
        raise InvalidArgument("no")

    with pytest.raises(InvalidArgument):
        asyncio.run(others.engine.transact(wrong))
    assert others.commits == []


def test_a_replayed_log_keeps_the_commits_that_lmdb_lacks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dfslib.namenode.store.applier._MEMTABLE_KEYS", 5)
    monkeypatch.setattr("dfslib.namenode.store.committer._FLUSH_AFTER_S", 1e6)
    log, lags = FakeSharedLog(is_replayed=True), set()
    engine = log.lead(tmp_path)
    for number in range(20):
        asyncio.run(engine.transact(partial(put, key=b"%d" % number)))
        stored, last = engine.positions
        assert log.trimmed <= stored
        lags.add(last - stored)
    engine.close()
    assert (max(lags), log.trimmed) == (4, 16)
