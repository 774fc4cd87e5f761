"""The log of a single namenode, and the memtable: whatever a disk has of them, what was acknowledged is there."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import shutil
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.metadata.engine import CHECKSUMS, KEY_MAX, UNCOUNTED, ReadTxn, Txn, Writes
from dfslib.namenode.metadata.lineage import OWN_KEYS, scan_digest
from dfslib.namenode.store import lmdb_engine, local_log
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import reading
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.local_log import LOG, find_logged
from dfslib.namenode.store.repeated_store import RepeatedStore
from dfslib.namenode.store.store_check import check_store
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from tests import interleaving
from tests.deadline import until

PAGE = 4096
SECTOR = 512
Keys = dict[bytes, bytes]


class Moment(NamedTuple):
    """When a commit has been acknowledged. `log`: as the last sync has left it."""

    number: int
    keys: Keys
    store: bytes
    log: bytes


@pytest.fixture
def chance() -> random.Random:
    return interleaving.chance()


@pytest.fixture
def small_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """LMDB is given commits when it is full, which is soon, and never by the clock."""
    monkeypatch.setattr(local_log, "_FILE_BYTES", 16 * PAGE)
    monkeypatch.setattr(lmdb_engine, "_LAG_S", 1e6)
    monkeypatch.setattr(lmdb_engine, "_NEARLY_FULL", 2)  # else it would write while a test reads its file


def write(engine: LmdbEngine, writes: Writes) -> None:
    asyncio.run(engine.transact(partial(apply, writes)))


def apply(writes: Writes, txn: Txn) -> None:
    for key, value in writes.items():
        txn.delete(key) if value is None else txn.put(key, value)


def some_writes(chance: random.Random) -> Writes:
    """A change, of one to three pages."""
    values = [None, b"", chance.randbytes(100), chance.randbytes(chance.choice((10, 3000)))]
    return {b"%02d" % chance.randrange(30): chance.choice(values) for _ in range(4)} | {b"last": chance.randbytes(8)}


def after(keys: Keys, writes: Writes) -> Keys:
    return {key: value for key, value in {**keys, **writes}.items() if value is not None}


def keys_of(txn: ReadTxn) -> Keys:
    return {key: value for key, value in txn.scan(b"", b"\xff" * KEY_MAX) if key not in OWN_KEYS}


@pytest.fixture
def moments(tmp_path: Path, chance: random.Random, monkeypatch: pytest.MonkeyPatch, small_log: None) -> list[Moment]:
    """Of one process, whose log is full several times."""
    folder, synced, sync = tmp_path / "db", [b""], DISK.sync_data

    def look_and_sync(fd: int) -> None:
        synced.append((folder / LOG).read_bytes())
        sync(fd)

    found = []
    keys: Keys = {}
    with monkeypatch.context() as patch:
        patch.setattr(DISK, "sync_data", look_and_sync)
        engine = LmdbEngine(folder, SYSTEM)
        for writes in [{CHECKSUMS: b""}, *(some_writes(chance) for _ in range(40))]:
            write(engine, writes)
            keys = after(keys, writes)
            found.append(Moment(engine.history.head.number, keys, (folder / DATA).read_bytes(), synced[-1]))
        engine.close()
    assert 2 < len({moment.store for moment in found}) < 10
    return found


@pytest.fixture
def lagging(moments: list[Moment]) -> list[Moment]:
    """Three in a row, of whose commits LMDB has none; and before them the last one that it has."""
    runs = (list(run) for _, run in itertools.groupby(moments, lambda moment: moment.store))
    return [run for run in runs if len(run) > 3][1][:4]


def left(tmp_path: Path, store: bytes, log: bytes) -> Path:
    folder = tmp_path / "left"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    (folder / DATA).write_bytes(store)
    if log:
        (folder / LOG).write_bytes(log)
    return folder


def opened(folder: Path) -> tuple[int, Keys]:
    """What a check and an engine find, which goes on from there and leaves all in LMDB."""
    verdict = check_store(folder, DISK, at_rest=True)
    engine = LmdbEngine(folder, SYSTEM)
    number, keys = engine.read(lambda txn: (txn.number, keys_of(txn)))
    assert (verdict.damage, verdict.is_summed, verdict.number) == ("", True, number)
    write(engine, {b"later": b"1"})
    write(engine, {b"later": b"2"})
    head = engine.history.head
    engine.close()
    assert not (folder / LOG).exists()
    with reading(folder) as txn:
        assert (txn.number, scan_digest(txn), keys_of(txn)) == (number + 2, head.digest, keys | {b"later": b"2"})
    return number, keys


def test_what_was_acknowledged_is_there_without_power(tmp_path: Path, moments: list[Moment]) -> None:
    for moment in moments:
        assert opened(left(tmp_path, moment.store, moment.log)) == (moment.number, moment.keys)


def torn(before: bytes, behind: bytes, chance: random.Random) -> Iterator[bytes]:
    """A write of which each page is there, absent or zeros; and some of which any sectors are."""
    pages = [at for at in range(PAGE, len(behind), PAGE) if before[at : at + PAGE] != behind[at : at + PAGE]]
    sources = before, behind, bytes(len(behind))
    choices = [[one for one in each for _ in range(8)] for each in itertools.product(sources, repeat=len(pages))]
    choices += [chance.choices(sources, k=8 * len(pages)) for _ in range(2)]
    for choice in choices:
        log = bytearray(before)
        sectors = (page + at for page in pages for at in range(0, PAGE, SECTOR))
        for at, source in zip(sectors, choice, strict=True):
            log[at : at + SECTOR] = source[at : at + SECTOR]
        yield bytes(log)


def test_a_record_that_is_torn_takes_nothing_with_it(
    tmp_path: Path, moments: list[Moment], chance: random.Random
) -> None:
    for old, new in itertools.pairwise(moments[1:]):
        for log in torn(old.log, new.log, chance):
            with reading(left(tmp_path, old.store, log)) as txn:
                assert (txn.number, keys_of(txn)) in [(old.number, old.keys), (new.number, new.keys)]
        assert opened(tmp_path / "left") in [(old.number, old.keys), (new.number, new.keys)]


def test_a_bit_that_changes_before_the_last_record_is_damage(
    tmp_path: Path, lagging: list[Moment], chance: random.Random
) -> None:
    last = lagging[-1]
    second = next(at for at in range(2 * PAGE, len(last.log), PAGE) if lagging[1].log[at:][:99] != last.log[at:][:99])
    for at in (0, 4, 23, *range(PAGE, PAGE + 30), second, second + 16, second + 60):
        log = bytearray(last.log)
        log[at] ^= 1 << chance.randrange(8)
        folder = left(tmp_path, last.store, bytes(log))
        assert LOG in check_store(folder, DISK, at_rest=True).damage, at
        with pytest.raises(InputOutput, match=LOG):
            LmdbEngine(folder, SYSTEM)


@pytest.mark.parametrize("size", [0, 2 * PAGE])
def test_a_log_that_is_cut_off_is_damage(tmp_path: Path, lagging: list[Moment], size: int) -> None:
    folder = left(tmp_path, lagging[-1].store, lagging[-1].log)
    os.truncate(folder / LOG, size)
    assert "cut off" in check_store(folder, DISK, at_rest=True).damage


@pytest.mark.usefixtures("small_log")
def test_a_log_that_somebody_has_deleted_is_made_anew(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for value in (b"1", b"2"):
        write(engine, {b"k": value})
    (tmp_path / LOG).unlink()
    for value in (bytes(16 * PAGE), b"last"):
        write(engine, {b"k": value})
    assert b"last" in (tmp_path / LOG).read_bytes()
    engine.close()


@pytest.mark.usefixtures("small_log")
def test_on_a_disk_that_fills_up_lmdb_is_given_each_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for value in (b"1", b"2"):
        write(engine, {b"k": value})
    assert engine.positions == (1, 2)
    monkeypatch.setattr(DISK, "space", lambda _: os.statvfs_result((PAGE, PAGE, *(1000,) * 8)))
    write(engine, {b"k": b"3"})
    assert (engine.positions, stored(engine)) == ((3, 3), 3)
    engine.close()


def test_a_log_does_not_go_on_from_an_older_store(tmp_path: Path, moments: list[Moment]) -> None:
    assert "is missing" in check_store(left(tmp_path, moments[0].store, moments[-1].log), DISK, at_rest=True).damage


def test_a_log_does_not_go_on_from_another_past(tmp_path: Path, lagging: list[Moment]) -> None:
    folder = left(tmp_path, lagging[0].store, b"")
    other = LmdbEngine(folder, SYSTEM)
    write(other, {b"another": b"past"})
    other.close()
    (folder / LOG).write_bytes(lagging[-1].log)
    assert "goes on from another commit" in check_store(folder, DISK, at_rest=True).damage


def test_a_log_whose_store_is_gone_is_not_given_to_the_next_one(tmp_path: Path, lagging: list[Moment]) -> None:
    folder = left(tmp_path, b"", lagging[-1].log)
    (folder / DATA).unlink()
    engine = LmdbEngine(folder, SYSTEM)
    assert engine.read(keys_of) == {}
    engine.close()


def test_who_joins_a_group_has_what_was_in_the_log(tmp_path: Path, lagging: list[Moment]) -> None:
    last = lagging[-1]
    store = RepeatedStore(left(tmp_path, last.store, last.log), DISK, EXECUTOR)
    store.open()
    assert (store.history.head.number, store.read(keys_of)) == (last.number, last.keys)
    store.close()
    assert not (tmp_path / "left" / LOG).exists()


def test_a_start_writes_over_no_record_that_the_disk_has(tmp_path: Path, lagging: list[Moment]) -> None:
    folder = left(tmp_path, lagging[-1].store, lagging[-1].log)
    os.utime(folder / LOG, ns=(0, 0))
    LmdbEngine(folder, SYSTEM).close()
    assert (folder / LOG).stat().st_mtime_ns == 0


def test_with_a_full_disk_the_log_is_read_and_stays(tmp_path: Path, lagging: list[Moment]) -> None:
    last = lagging[-1]
    folder = left(tmp_path, last.store, last.log)
    engine = LmdbEngine(folder, SYSTEM, opened=False)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dfslib.namenode.store.map_size._map_bytes", lambda _: PAGE)  # LMDB takes the size of its file
        patch.setattr(LmdbTxn, "finish", lambda txn: txn.write(b"large", bytes(1 << 20)))
        engine.open()
        asyncio.run(until(lambda: engine._full))
        assert engine.read(keys_of) == last.keys
        engine.close()
    assert opened(folder) == (last.number, last.keys)


@pytest.mark.usefixtures("small_log")
def test_memtable_and_store_read_as_one(tmp_path: Path, chance: random.Random) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    keys: Keys = {}

    def compare(txn: ReadTxn) -> None:
        names = [b"%02d" % number for number in range(31)]
        assert [txn.get(name) for name in names] == [keys.get(name) for name in names]
        start, end = sorted(chance.sample(names, 2))
        assert list(txn.scan(start, end)) == sorted(item for item in keys.items() if start <= item[0] < end)

    for number in range(1, 200):
        writes = some_writes(chance)
        write(engine, writes)
        keys = after(keys, writes)
        assert engine.read(lambda txn: txn.number) == number
        engine.read(compare)
        engine.read_long(compare)
        asyncio.run(engine.transact(compare))
    with pytest.raises(ValueError, match="the engine alone"):
        write(engine, {UNCOUNTED: b""})
    engine.close()


@pytest.mark.usefixtures("small_log")
def test_a_reader_that_has_taken_the_memtable_before_lmdb_got_it_sees_one_commit(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for value in (b"1", b"2"):
        write(engine, {b"a": value, b"b": value})
    memtable = engine._memtable
    assert memtable.writes
    write(engine, {b"a": b"3", b"c": bytes(16 * PAGE)})
    with engine._env.begin() as txn:
        seen = memtable.over(LmdbTxn(txn))
        assert (seen.number, seen.get(b"a"), seen.get(b"b")) == (3, b"3", b"2")
    engine.close()


@pytest.mark.usefixtures("small_log")
def test_readers_in_other_threads_see_whole_commits_and_never_an_older_one(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    write(engine, {b"1": b"1"})
    is_over = threading.Event()

    def read() -> None:
        while not is_over.is_set():
            acknowledged = engine.history.head.number
            number, keys = engine.read(lambda txn: (txn.number, keys_of(txn)))
            assert number >= acknowledged
            assert keys == {b"%d" % number: b"1"}

    with EXECUTOR.pool(2, "reader") as pool:
        readers = [pool.submit(read) for _ in range(2)]
        try:
            for number in range(2, 100):
                write(engine, {b"%d" % (number - 1): None, b"%d" % number: b"1"})
        finally:
            is_over.set()
        for reader in readers:
            reader.result()
    engine.close()


def stored(engine: LmdbEngine) -> int:
    with engine._env.begin() as txn:
        return LmdbTxn(txn).number


def test_lmdb_is_given_commits_where_no_other_follows(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for number in range(3):
        write(engine, {b"k": b"%d" % number})
    asyncio.run(until(lambda: stored(engine) == 3))
    engine.close()


@pytest.mark.usefixtures("small_log")
def test_a_child_is_shown_all_that_was_acknowledged(tmp_path: Path) -> None:
    async def shown() -> int:
        async with engine.shared_with_child():
            return stored(engine)

    engine = LmdbEngine(tmp_path, SYSTEM)
    for number in range(3):
        write(engine, {b"k": b"%d" % number})
    assert (stored(engine), asyncio.run(shown())) == (1, 3)
    engine.close()


def test_a_store_that_may_not_lag_is_as_the_builds_before_have_it(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM, may_lag=lambda _: False)
    for number in range(1, 4):
        write(engine, {b"k": b"%d" % number})
        assert engine._env.info()["last_txnid"] == number
    assert not (tmp_path / LOG).exists()
    engine.close()


@pytest.mark.parametrize(("pages", "keys"), [(16, 2000), (1000, 20)])
def test_small_commits_stay_in_the_log_until_the_journal_could_be_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pages: int, keys: int
) -> None:
    monkeypatch.setattr(local_log, "_FILE_BYTES", pages * PAGE)
    monkeypatch.setattr(lmdb_engine, "_MEMTABLE_KEYS", keys)
    unsynced: list[tuple[int, Writes]] = []
    are_logged: list[bool] = []

    def journal(number: int, writes: Writes) -> None:
        unsynced.append((number, writes))
        are_logged.append(find_logged(tmp_path, engine.history.head)[-len(unsynced) :] == unsynced)

    engine = LmdbEngine(tmp_path, SYSTEM, on_stored=unsynced.clear)
    write(engine, {CHECKSUMS: b""})
    engine.journal(journal)
    for number in range(50):
        write(engine, {b"%d" % number: b""})
    engine.close()
    assert (are_logged, unsynced) == ([True] * 50, [])
