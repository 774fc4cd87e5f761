"""A store is filled from files, whatever ends the process in between; LMDB, real files."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import pytest

from dfslib.errors import Unavailable
from dfslib.model import ROOT, FileType, NodeId
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore import batches, filling
from dfslib.namenode.recovery.restore import from_archive as recovery_module
from dfslib.namenode.recovery.restore.fetching import Fetched
from dfslib.namenode.recovery.restore.filling import apply, clear, mark
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.archive.chains import Chain
from dfslib.namenode.replication.archive.stretches import decode_commit
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import (
    Encoder,
    FileName,
    Header,
    lineage_in,
    name_of,
    read_header,
    read_records,
)
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, SYSTEM
from dfslib.tree import keys, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.records import ClusterRecord
from dfslib.tree.transactions.engine import CHECKSUMS, KEY_MAX, MetadataEngine, ReadTxn, Txn, Watch
from dfslib.tree.transactions.hash_chain import OWN_KEYS
from dfslib.tree.transactions.history import History
from dfslib.version import FORMAT_VERSION
from tests.deadline import DEADLINE_S
from tests.unit.namenode.nobody import NOBODY
from tests.unit.namenode.open_gate import OpenGate, no_migration

T = TypeVar("T")
CLUSTER = "c1"
FILES = 60
FILE = NewInode(type=FileType.FILE, mode=0o644)
ABOUT = Header("checkpoint", CLUSTER, 3, 0, 0, 123)


class Ended(Exception):
    """The process ends here."""


class Mortal:
    """An engine that commits so many transactions, and then is no more."""

    def __init__(self, engine: LmdbEngine, left: int) -> None:
        self._engine = engine
        self.tail = engine.tail
        self.left = left

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        return self._engine.read(fn)

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        return self._engine.read_long(fn)

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        if self.left == 0:
            raise Ended
        self.left -= 1
        return await self._engine.transact(fn, by)

    def watch(self, listener: Watch) -> None:
        self._engine.watch(listener)

    @property
    def positions(self) -> tuple[int, int]:
        return self._engine.positions

    @property
    def is_shared(self) -> bool:
        return self._engine.is_shared

    @property
    def run(self) -> bytes:
        return self._engine.run

    @property
    def history(self) -> History:
        return self._engine.history

    def close(self) -> None:
        self._engine.close()


def everything(txn: ReadTxn) -> dict[bytes, bytes]:
    """But for what the engine keeps for itself."""
    return {bytes(key): bytes(value) for key, value in txn.scan(b"", b"\xff" * KEY_MAX) if key not in OWN_KEYS}


def begin(txn: Txn) -> None:
    records.put_cluster(txn, ClusterRecord(CLUSTER, 1, FORMAT_VERSION, 3))
    txn.put(CHECKSUMS, b"")
    make_root(txn, 1)


def make_file(txn: Txn, number: int) -> None:
    create(txn, ROOT, b"f%03d" % number, FILE, number)


async def fill(engine: LmdbEngine, numbers: range) -> None:
    for number in numbers:
        await engine.transact(partial(make_file, number=number))


def make_copy(folder: Path) -> tuple[Fetched, dict[bytes, bytes]]:
    """A checkpoint and a journal that overlaps it, and what they lead to."""
    folder.mkdir()
    engine = LmdbEngine(folder / "store", SYSTEM)
    cursor = engine.tail.cursor(0)
    asyncio.run(engine.transact(begin))
    asyncio.run(fill(engine, range(FILES // 2)))
    checkpoint = engine.read(lambda txn: write_snapshot(txn, ABOUT, folder / "new", DISK))
    asyncio.run(fill(engine, range(FILES // 2, FILES)))
    asyncio.run(engine.transact(lambda txn: txn.delete(keys.node(NodeId("none")))))
    found, commits = engine.read(everything), [decode_commit(record) for record in cursor.read()]
    history = engine.history
    engine.close()
    before = lineage_in(commits[FILES // 4 - 1])
    assert before is not None
    commits = commits[FILES // 4 :]
    journal = Header(
        "journal", CLUSTER, 3, commits[0][0], commits[-1][0], 456, head=history.head, runs=history.runs,
        before=before.chain,
    )  # fmt: skip
    encoder = Encoder()
    paths = [folder / str(name_of(checkpoint)), folder / str(name_of(journal))]
    (folder / "new").rename(paths[0])
    paths[1].write_bytes(encoder.header(journal) + encoder.records(commits) + encoder.end())
    chain = Chain(name_of(checkpoint), (name_of(journal),))
    copies = [(name, "http://n") for name in chain.files]
    return Fetched(chain, [checkpoint, journal], paths, 3, copies), found


def recovery_of(engine: MetadataEngine, folder: Path, *, new_cluster: bool = False) -> Recovery:
    return Recovery(
        NOBODY,
        engine,
        engine.tail,
        OpenGate(),
        Registry(5, 60),
        folder,
        SYSTEM,
        no_migration,
        new_cluster=new_cluster,
    )


async def restore(engine: MetadataEngine, fetched: Fetched) -> None:
    await mark(engine, CLUSTER)
    await clear(engine)
    await apply(engine, fetched, 7, lambda _: None)


def without_what_a_restore_changes(found: dict[bytes, bytes]) -> dict[bytes, bytes]:
    return {key: value for key, value in found.items() if key not in (keys.CLUSTER, keys.LAST_INODE, keys.RESTORED)}


def require_restored(engine: LmdbEngine, wanted: dict[bytes, bytes]) -> None:
    found = engine.read(everything)
    assert without_what_a_restore_changes(found) == without_what_a_restore_changes(wanted)
    assert engine.read(lambda txn: list(check(txn))) == []
    assert engine.read(records.get_cluster) == ClusterRecord(CLUSTER, 1, FORMAT_VERSION, 7)
    restored = engine.read(records.get_restored)
    assert restored is not None
    assert (restored.until_ns, restored.held_s) == (456, filling.HOLD_S)
    assert engine.read(records.last_inode) == 1 + FILES + 16_000_000


def test_ended_after_each_transaction_it_begins_anew_and_never_opens_half(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(filling, "_CLEARED_KEYS", 20)
    monkeypatch.setattr(batches, "_BATCH_KEYS", 20)
    monkeypatch.setattr(batches, "_TIMES_ALONE", 1)
    fetched, wanted = make_copy(tmp_path / "copy")
    folder = tmp_path / "store"
    for transactions in range(1000):
        engine = LmdbEngine(folder, SYSTEM)
        recovery = recovery_of(engine, folder, new_cluster=transactions > 0)
        if transactions:
            asyncio.run(recovery.load())
            assert recovery.cluster.state is State.WAITING  # and no new cluster, whatever the variable says
            assert set(engine.read(everything)) == {keys.RESTORING}
        try:
            asyncio.run(restore(Mortal(engine, transactions + 1), fetched))
            break
        except Ended:
            pass
        finally:
            engine.close()
    assert transactions >= 5
    engine = LmdbEngine(folder, SYSTEM)
    require_restored(engine, wanted)
    recovery = recovery_of(engine, folder)
    asyncio.run(recovery.load())
    assert (recovery.cluster.state, recovery.cluster.id, recovery.cluster.epoch) == (State.OPEN, CLUSTER, 7)
    engine.close()


def test_what_is_out_of_date_is_set_aside_whatever_ends_the_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(filling, "_CLEARED_KEYS", 20)
    monkeypatch.setattr(batches, "_BATCH_KEYS", 20)
    monkeypatch.setattr(batches, "_TIMES_ALONE", 1)
    folder = tmp_path / "store"
    engine = LmdbEngine(folder, SYSTEM)
    asyncio.run(engine.transact(begin))
    asyncio.run(mark(engine, CLUSTER, set_aside=True))
    asyncio.run(fill(engine, range(FILES)))  # what was under way when the namenode knew that it is out of date
    wanted = engine.read(everything)
    engine.close()
    for transactions in range(1000):
        engine = LmdbEngine(folder, SYSTEM)
        recovery = recovery_of(Mortal(engine, transactions), folder)
        try:
            asyncio.run(recovery.load())
            break
        except Ended:
            pass
        finally:
            engine.close()
        aside = sorted(folder.glob("outdated-*.checkpoint"))
        assert aside
        with aside[0].open("rb") as file:
            assert read_header(file).cluster_id == CLUSTER
            found = dict(record for frame in read_records(file) for record in frame)
            assert {key: value for key, value in found.items() if key not in OWN_KEYS} == wanted
    assert transactions > 3
    assert recovery.cluster.state is State.WAITING
    engine = LmdbEngine(folder, SYSTEM)
    assert set(engine.read(everything)) == {keys.RESTORING}
    mark_now = engine.read(records.get_restoring)
    assert mark_now is not None
    assert (mark_now.cluster_id, mark_now.set_aside) == (CLUSTER, False)
    engine.close()


def test_a_snapshot_that_cannot_be_ended_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = LmdbEngine(tmp_path / "store", SYSTEM)
    asyncio.run(engine.transact(begin))

    def stop(_: Encoder) -> bytes:
        raise Ended

    monkeypatch.setattr(Encoder, "end", stop)
    with pytest.raises(Ended):
        engine.read(lambda txn: write_snapshot(txn, ABOUT, tmp_path / "file", DISK))
    assert not (tmp_path / "file").exists()
    engine.close()


def test_what_an_operator_has_restored_is_not_restored_once_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The namenode's own attempt waited meanwhile; what was written since would be lost with it."""
    fetched, _ = make_copy(tmp_path / "copy")
    engine = LmdbEngine(tmp_path / "store", SYSTEM)
    recovery = recovery_of(engine, tmp_path / "store")
    attempts: list[int] = []

    async def fetch(*_: object) -> Fetched:
        attempts.append(recovery.cluster.epoch)
        await asyncio.sleep(0)
        return fetched

    async def run() -> None:
        joiner = Joiner(NodeId("n"), "http://n", CLUSTER, 3)
        with pytest.raises(Unavailable):
            await recovery.admit(joiner)
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
            group.create_task(recovery.restore(None))
            await asyncio.sleep(0)
            group.create_task(recovery.run_until_open())
            await asyncio.sleep(0)
        assert recovery.cluster.state is State.OPEN

    async def bring_logs(*_: object) -> list[dict[FileName, Path]]:
        return []

    monkeypatch.setattr(recovery_module, "fetch", fetch)
    monkeypatch.setattr(recovery_module, "bring_logs", bring_logs)
    asyncio.run(run())
    engine.close()
    assert attempts == [0]
