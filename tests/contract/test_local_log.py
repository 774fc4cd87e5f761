"""A single namenode's log and memtable: every acknowledged commit survives, whatever else the disk has."""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import random
import shutil
import threading
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import lmdb
import pytest

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.local import FOLDER as LOG
from dfslib.namenode.replication.log.local import read_log
from dfslib.namenode.store import applier, committer
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import reading
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.store_check import check_store
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS, KEY_MAX, UNCOUNTED, ReadTxn, Txn, Writes
from dfslib.tree.transactions.hash_chain import OWN_KEYS, scan_digest
from tests import interleaving
from tests.deadline import until
from tests.fixtures.logs import UNBUFFERED

PAGE = 4096
SECTOR = 512
Keys = dict[bytes, bytes]


class Moment(NamedTuple):
    """The files when a commit has been acknowledged. `log` has the content of each file in the log folder."""

    number: int
    keys: Keys
    store: bytes
    log: dict[str, bytes]


@pytest.fixture
def chance() -> random.Random:
    return interleaving.chance()


@pytest.fixture
def small_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make segments and the memtable small, and never flush by the clock."""
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 4 * PAGE)
    monkeypatch.setattr(segments, "_AHEAD_BYTES", PAGE)
    monkeypatch.setattr(applier, "_MEMTABLE_BYTES", 4 * PAGE)
    monkeypatch.setattr(committer, "_FLUSH_AFTER_S", 1e6)


def write(engine: LmdbEngine, writes: Writes) -> None:
    asyncio.run(engine.transact(partial(apply, writes)))


def apply(writes: Writes, txn: Txn) -> None:
    for key, value in writes.items():
        txn.delete(key) if value is None else txn.put(key, value)


def some_writes(chance: random.Random) -> Writes:
    """Return a random change of about 2 KB."""
    values = [None, b"", chance.randbytes(100), chance.randbytes(chance.choice((10, 500)))]
    return {b"%02d" % chance.randrange(30): chance.choice(values) for _ in range(4)} | {b"last": chance.randbytes(1500)}


def after(keys: Keys, writes: Writes) -> Keys:
    return {key: value for key, value in {**keys, **writes}.items() if value is not None}


def keys_of(txn: ReadTxn) -> Keys:
    return {key: value for key, value in txn.scan(b"", b"\xff" * KEY_MAX) if key not in OWN_KEYS}


def log_files(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (folder / LOG).iterdir()}


@pytest.fixture
def moments(tmp_path: Path, chance: random.Random, small_log: None) -> list[Moment]:
    """Run one engine whose memtable and segments fill up several times."""
    folder, found = tmp_path / "db", []
    keys: Keys = {}
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        for writes in [{CHECKSUMS: b""}, *(some_writes(chance) for _ in range(30))]:
            write(engine, writes)
            keys = after(keys, writes)
            found.append(Moment(engine.history.head.number, keys, (folder / DATA).read_bytes(), log_files(folder)))
    assert 2 < len({moment.store for moment in found}) < 10
    return found


@pytest.fixture
def lagging(moments: list[Moment]) -> list[Moment]:
    """Return a commit that LMDB has, followed by three that it lacks."""
    runs = (list(run) for _, run in itertools.groupby(moments, lambda moment: moment.store))
    return [run for run in runs if len(run) > 3][1][:4]


def left(tmp_path: Path, store: bytes, log: dict[str, bytes]) -> Path:
    folder = tmp_path / "left"
    shutil.rmtree(folder, ignore_errors=True)
    (folder / LOG).mkdir(parents=True)
    (folder / DATA).write_bytes(store)
    for name, data in log.items():
        (folder / LOG / name).write_bytes(data)
    return folder


def opened(folder: Path) -> tuple[int, Keys]:
    """Return what a check and an engine find. The engine then commits more, and must leave everything in LMDB."""
    verdict = check_store(folder, DISK, at_rest=True)
    engine = LmdbEngine(folder, SYSTEM)
    number, keys = engine.read(lambda txn: (txn.number, keys_of(txn)))
    assert (verdict.damage, verdict.is_summed, verdict.number) == ("", True, number)
    write(engine, {b"later": b"1"})
    write(engine, {b"later": b"2"})
    head = engine.history.head
    engine.close()
    with reading(folder, with_log=False) as txn:
        assert (txn.number, scan_digest(txn), keys_of(txn)) == (number + 2, head.digest, keys | {b"later": b"2"})
    return number, keys


def test_acknowledged_commits_survive_a_power_cut(tmp_path: Path, moments: list[Moment]) -> None:
    for moment in moments:
        assert opened(left(tmp_path, moment.store, moment.log)) == (moment.number, moment.keys)


def test_a_torn_record_loses_no_other(tmp_path: Path, moments: list[Moment], chance: random.Random) -> None:
    """Any of the sectors of the last write may have reached the disk."""
    for old, new in itertools.pairwise(moments[1:]):
        name = max(name for name in new.log if name.endswith(".log"))
        written = new.log[name]
        before = old.log.get(name, b"").ljust(len(written), b"\0")
        for _ in range(4):
            sectors = (chance.choice((before, written))[at : at + SECTOR] for at in range(0, len(written), SECTOR))
            with reading(left(tmp_path, old.store, old.log | {name: b"".join(sectors)})) as txn:
                assert (txn.number, keys_of(txn)) in [(old.number, old.keys), (new.number, new.keys)]
        assert opened(tmp_path / "left") in [(old.number, old.keys), (new.number, new.keys)]


def with_damage(moment: Moment, value: bytes, mask: int) -> dict[str, bytes]:
    """Return the log with the bits of `mask` flipped in the first byte of `value`."""
    return {name: data.replace(value, bytes([value[0] ^ mask]) + value[1:]) for name, data in moment.log.items()}


@pytest.mark.parametrize("index", [1, 2, 3])
def test_a_flipped_bit_in_the_log_is_repaired(tmp_path: Path, lagging: list[Moment], index: int) -> None:
    last = lagging[-1]
    folder = left(tmp_path, last.store, with_damage(last, lagging[index].keys[b"last"], 0b100))
    assert opened(folder) == (last.number, last.keys)


@pytest.mark.parametrize("index", [1, 2, 3])
def test_an_unreadable_commit_that_lmdb_lacks_is_damage(tmp_path: Path, lagging: list[Moment], index: int) -> None:
    last = lagging[-1]
    folder = left(tmp_path, last.store, with_damage(last, lagging[index].keys[b"last"], 0xFF))
    message = f"ends with commit {lagging[index - 1].number}"
    assert message in check_store(folder, DISK, at_rest=True).damage
    for _ in range(2):  # the first attempt must not destroy the evidence
        with pytest.raises(InputOutput, match=message):
            LmdbEngine(folder, SYSTEM)


def test_an_unreadable_commit_that_lmdb_has_is_harmless(tmp_path: Path, lagging: list[Moment]) -> None:
    last = lagging[0]
    folder = left(tmp_path, last.store, with_damage(last, last.keys[b"last"], 0xFF))
    assert opened(folder) == (last.number, last.keys)


@pytest.mark.parametrize("size", [0, 100, None], ids=["emptied", "truncated", "deleted"])
def test_a_lost_segment_is_damage(tmp_path: Path, lagging: list[Moment], size: int | None) -> None:
    folder = left(tmp_path, lagging[-1].store, lagging[-1].log)
    path = segments.segment_paths(folder / LOG)[-1]
    path.unlink() if size is None else os.truncate(path, size)
    assert f"commit {lagging[-1].number} was made" in check_store(folder, DISK, at_rest=True).damage


@pytest.mark.usefixtures("small_log")
def test_no_commit_is_lost_after_the_log_folder_is_deleted(tmp_path: Path) -> None:
    folder = tmp_path / "db"
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        for key in (CHECKSUMS, b"a", b"b"):
            write(engine, {key: b""})
        shutil.rmtree(folder / LOG)
        for key in (b"c", b"d"):
            write(engine, {key: b""})
            crashed = left(tmp_path, (folder / DATA).read_bytes(), log_files(folder))
            assert opened(crashed)[1] == engine.read(keys_of)
        assert engine.positions == (4, 5)


@pytest.mark.usefixtures("small_log")
def test_on_a_nearly_full_disk_each_commit_is_flushed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for value in (b"1", b"2"):
        write(engine, {b"k": value})
    assert engine.positions == (1, 2)
    monkeypatch.setattr(DISK, "space", lambda _: os.statvfs_result((PAGE, PAGE, *(1000,) * 8)))
    write(engine, {b"k": b"3"})
    assert (engine.positions, stored(engine)) == ((3, 3), 3)
    engine.close()


def fill_disk(patch: pytest.MonkeyPatch, *, for_lmdb: bool) -> None:
    """Leave no space for the log to grow, and optionally none for LMDB."""

    def refuse_log(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    def refuse_store(_: LmdbTxn) -> None:
        raise lmdb.DiskError("mdb_txn_commit: No space left on device")

    patch.setattr(DISK, "space", lambda _: os.statvfs_result((PAGE, PAGE, *(0,) * 8)))
    patch.setattr(segments.SegmentWriter, "reserve", refuse_log)
    if for_lmdb:
        patch.setattr(LmdbTxn, "finish", refuse_store)


@pytest.mark.parametrize("log_has_space", [False, True])
@pytest.mark.usefixtures("small_log")
def test_a_write_refused_for_space_never_comes_back(tmp_path: Path, log_has_space: bool) -> None:
    folder, reserve = tmp_path / "db", segments.SegmentWriter.reserve
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        cursor = engine.tail.cursor(0, is_early=True)
        for key in (CHECKSUMS, b"a"):
            write(engine, {key: b""})
        with pytest.MonkeyPatch.context() as patch:
            fill_disk(patch, for_lmdb=True)
            if log_has_space:
                patch.setattr(segments.SegmentWriter, "reserve", reserve)
            with pytest.raises(NoSpace):
                write(engine, {b"refused": b""})
        crashed = left(tmp_path, (folder / DATA).read_bytes(), log_files(folder))
        assert opened(crashed) == (2, {CHECKSUMS: b"", b"a": b""})
        write(engine, {b"b": b""})
        assert [b"refused" in record.data for record in cursor.read()] == [False] * 3
    assert opened(folder) == (3, {CHECKSUMS: b"", b"a": b"", b"b": b""})


@pytest.mark.usefixtures("small_log")
def test_commits_that_only_lmdb_has_space_for_leave_a_harmless_gap(tmp_path: Path) -> None:
    folder = tmp_path / "db"
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        cursor = engine.tail.cursor(0)
        for key in (CHECKSUMS, b"a"):
            write(engine, {key: b""})
        with pytest.MonkeyPatch.context() as patch:
            fill_disk(patch, for_lmdb=False)
            for key in (b"b", b"c"):
                write(engine, {key: b""})
        write(engine, {b"d": b""})
        assert [record.head.number for record in cursor.read()] == [1, 2, 3, 4, 5]
        assert [record.head.number for record in read_log(folder).records()] == [1, 2, 5]
        crashed = left(tmp_path, (folder / DATA).read_bytes(), log_files(folder))
        assert opened(crashed) == (5, engine.read(keys_of))


@pytest.mark.usefixtures("small_log")
def test_the_log_keeps_what_a_cursor_has_not_passed(tmp_path: Path, chance: random.Random) -> None:
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        cursor = engine.tail.cursor(0)
        for _ in range(40):
            write(engine, some_writes(chance))
    assert list(read_log(tmp_path).records()) == cursor.read()
    with closing(LmdbEngine(tmp_path, SYSTEM, opened=False)) as engine:
        again = engine.tail.cursor(0)
        engine.open()
        assert again.read() == cursor.read()
        again.advance(30)
        write(engine, {b"k": b""})
    assert 20 < next(read_log(tmp_path).records()).head.number <= 31


def test_a_log_does_not_continue_an_older_store(tmp_path: Path, moments: list[Moment]) -> None:
    damage = check_store(left(tmp_path, moments[0].store, moments[-1].log), DISK, at_rest=True).damage
    assert "ends with commit 1," in damage


def test_a_log_does_not_continue_a_store_that_has_diverged(tmp_path: Path, lagging: list[Moment]) -> None:
    folder = left(tmp_path, lagging[0].store, {})
    with closing(LmdbEngine(folder, SYSTEM)) as other:
        write(other, {b"another": b"past"})
    folder = left(tmp_path, (folder / DATA).read_bytes(), lagging[-1].log)
    assert "follows a different commit" in check_store(folder, DISK, at_rest=True).damage


def test_the_log_of_a_deleted_store_is_not_applied_to_a_new_one(tmp_path: Path, lagging: list[Moment]) -> None:
    folder = left(tmp_path, b"", lagging[-1].log)
    (folder / DATA).unlink()
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        assert engine.read(keys_of) == {}


def test_a_namenode_that_joins_a_group_keeps_its_logged_commits(tmp_path: Path, lagging: list[Moment]) -> None:
    last = lagging[-1]
    with closing(FollowerStore(left(tmp_path, last.store, last.log), DISK, EXECUTOR)) as store:
        store.open()
        assert (store.history.head.number, store.read(keys_of)) == (last.number, last.keys)
    assert not (tmp_path / "left" / LOG).exists()


def test_a_start_rewrites_no_synced_record(
    tmp_path: Path, lagging: list[Moment], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power cut during such a write could tear an acknowledged commit."""
    folder, writes = left(tmp_path, lagging[-1].store, lagging[-1].log), []
    monkeypatch.setattr(segments, "write_at", lambda *args: writes.append(args))
    LmdbEngine(folder, SYSTEM).close()
    assert writes == []


def test_on_a_full_disk_the_log_is_replayed_and_kept(tmp_path: Path, lagging: list[Moment]) -> None:
    last = lagging[-1]
    folder = left(tmp_path, last.store, last.log)
    with pytest.MonkeyPatch.context() as patch:
        fill_disk(patch, for_lmdb=True)
        with closing(LmdbEngine(folder, SYSTEM)) as engine:
            asyncio.run(until(lambda: engine.was_full))
            assert engine.read(keys_of) == last.keys
    assert opened(folder) == (last.number, last.keys)


@pytest.mark.usefixtures("small_log")
def test_a_failed_sync_stops_the_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    failures: list[Exception] = []
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        engine.on_failed = failures.append
        write(engine, {b"a": b""})
        with monkeypatch.context() as patch, pytest.raises(Unavailable, match="outcome unknown"):
            patch.setattr(DISK, "sync_data", fail)
            write(engine, {b"b": b""})
        with pytest.raises(Unavailable):
            write(engine, {b"c": b""})
        assert (engine.read(keys_of), len(failures)) == ({b"a": b""}, 1)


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
    with pytest.raises(ValueError, match="reserved for the engine"):
        write(engine, {UNCOUNTED: b""})
    engine.close()


@pytest.mark.usefixtures("small_log")
def test_a_reader_that_has_taken_the_memtable_before_lmdb_got_it_sees_one_commit(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, SYSTEM)
    for value in (b"1", b"2"):
        write(engine, {b"a": value, b"b": value})
    memtable = engine._applier.views.memtable
    assert memtable.writes()
    write(engine, {b"a": b"3", b"c": bytes(16 * PAGE)})
    with engine._applier._env.begin() as txn:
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
    with engine._applier._env.begin() as txn:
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


def test_without_buffering_each_commit_is_one_lmdb_transaction(tmp_path: Path) -> None:
    """Older releases read the commit number from LMDB, and do not know the log."""
    with closing(LmdbEngine(tmp_path, SYSTEM, schema=UNBUFFERED)) as engine:
        for number in range(1, 4):
            write(engine, {b"k": b"%d" % number})
            assert engine._applier._env.info()["last_txnid"] == number
