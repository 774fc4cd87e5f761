"""A store with checksums gives what was written, or says that it is damaged."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

import lmdb
import msgspec
import pytest

from dfslib.errors import NoSpace, Unavailable
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import verify_at_rest
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.read_cache import CachedTxn
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from dfslib.tree.records import ClusterRecord, decode_cluster, put_cluster
from dfslib.tree.transactions.engine import CHECKSUMS, FORMAT, KEY_MAX, DamagedMetadata, ReadTxn, Txn, Writes
from dfslib.tree.transactions.hash_chain import OWN_KEYS, scan_digest
from dfslib.tree.transactions.write_buffer import WriteBuffer
from tests.fixtures.logs import FakeSharedLog

# Some pages of them, so that there is a page that leads to the others.
RECORDS = {b"key%03d" % number: b"value%03d" % number + bytes(400) for number in range(0, 60, 2)}
ASKED = [b"key%03d" % number for number in range(61)]


def write(writes: Writes, txn: Txn) -> None:
    for key, value in writes.items():
        txn.delete(key) if value is None else txn.put(key, value)


def commit(engine: LmdbEngine, writes: Writes) -> None:
    asyncio.run(engine.transact(partial(write, writes)))


def everything(txn: ReadTxn) -> dict[bytes, bytes]:
    return {key: value for key, value in txn.scan(b"", b"\xff" * KEY_MAX) if key not in OWN_KEYS}


def as_stored(folder: Path) -> dict[bytes, bytes]:
    with lmdb.open(str(folder), readonly=True) as env, env.begin() as txn:
        return dict(txn.cursor())


@contextmanager
def flipped(folder: Path, place: int, bit: int = 0) -> Iterator[None]:
    """As a disk does it: the file's time stays."""
    with (folder / DATA).open("r+b", buffering=0) as file:
        status, (byte,) = os.fstat(file.fileno()), os.pread(file.fileno(), 1, place)
        os.pwrite(file.fileno(), bytes([byte ^ 1 << bit]), place)
        os.utime(file.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
        yield
        os.pwrite(file.fileno(), bytes([byte]), place)


def outcomes(txn: ReadTxn) -> set[str]:
    """Of looking for each key that there is and for those between them, and of scans from each."""

    def outcome(read: Callable[[], object], right: object) -> str:
        try:
            return "right" if read() == right else "wrong"
        except DamagedMetadata:
            return "refused"

    def scan(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        return list(txn.scan(start, end))

    found = {outcome(partial(txn.get, key), RECORDS.get(key)) for key in ASKED}
    for start, end in zip(ASKED, ASKED[3:], strict=False):
        found.add(outcome(partial(scan, start, end), [one for one in RECORDS.items() if start <= one[0] < end]))
    return found


@pytest.mark.slow
@pytest.mark.parametrize(("has_checksums", "worst"), [(True, "refused"), (False, "wrong")])
def test_a_bit_of_a_key_or_a_value_changes(tmp_path: Path, has_checksums: bool, worst: str) -> None:
    """Also of the keys in the page that leads to the others."""
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, RECORDS | ({CHECKSUMS: b""} if has_checksums else {}))
    data = (tmp_path / DATA).read_bytes()
    keys = list(re.finditer(rb"key\d\d\d", data))
    assert len(keys) > len(RECORDS)
    places = [key.start() + at for key in keys for at in (0, 4, 5)] + [one.end() for one in re.finditer(b"value", data)]
    found: set[str] = set()
    with lmdb.open(str(tmp_path), readonly=True) as env:
        for place in places:
            for bit in (0, 1, 2, 7):
                with flipped(tmp_path, place, bit), env.begin() as txn, closing(CachedTxn(txn)) as cached:
                    found |= outcomes(LmdbTxn(txn)) | outcomes(cached)
    assert found == {"right", worst}


def test_what_has_changed_is_neither_read_nor_replaced_nor_given_to_others(tmp_path: Path) -> None:
    told: list[str] = []
    agreed: list[int] = []

    def on_damage(reason: str) -> bool:
        told.append(reason)
        return False

    engine = FakeSharedLog(lambda number, _: agreed.append(number)).lead(tmp_path)
    engine.on_damage = on_damage
    with closing(engine):
        commit(engine, RECORDS | {CHECKSUMS: b""})
        with flipped(tmp_path, (tmp_path / DATA).read_bytes().index(b"value010")):
            with pytest.raises(Unavailable, match="damaged"):
                engine.read(lambda txn: txn.get(b"key010"))
            with pytest.raises(Unavailable, match="damaged"):
                commit(engine, {b"key010": b"other"})
    assert told == ["key b'key010' or its value is not what was written"] * 2
    assert agreed == [1]


def test_checksums_come_and_go_with_their_key_and_change_nothing_else(tmp_path: Path) -> None:
    """Also in a store that repeats the commits."""
    records = RECORDS | {FORMAT: b"plain", b"empty": b"", b"\xfe" * KEY_MAX: b"longest"}
    fills_its_pages = {b"long": bytes(2 * 4096 - 16)}
    steps: list[tuple[Writes, int]] = [
        (records, 0),
        ({CHECKSUMS: b"", b"key001": b"with it"}, 4),
        ({b"key002": None, b"key004": b"changed"}, 4),
        ({CHECKSUMS: None, **fills_its_pages}, 0),
    ]
    wanted: dict[bytes, bytes] = {}
    for writes, longer in steps:
        wanted = {key: value for key, value in {**wanted, **writes}.items() if value is not None}
        with closing(FollowerStore(tmp_path / "repeats", DISK, EXECUTOR)) as repeats:
            repeats.open()
            with closing(FakeSharedLog(repeats.apply).lead(tmp_path / "leads")) as engine:
                commit(engine, writes)
                assert engine.read(everything) == repeats.read(everything) == wanted
                assert engine.read(scan_digest) == engine.history.head.digest
        for folder in (tmp_path / "leads", tmp_path / "repeats"):
            verify_at_rest(folder)
            stored = as_stored(folder)
            assert stored[FORMAT] == b"plain"
            assert {len(stored[key]) - len(value) for key, value in wanted.items() if key != FORMAT} == {longer}


def test_no_bit_of_the_clusters_record_changes_unseen() -> None:
    record, txn = ClusterRecord("c" * 32, 1 << 60, 6, 3), WriteBuffer(Mock())
    put_cluster(txn, record)
    data = txn.writes[FORMAT]
    assert data is not None
    assert msgspec.msgpack.decode(data, type=ClusterRecord) == record, "as builds read it that know of no checksum"
    assert decode_cluster(msgspec.msgpack.encode(record)) == record, "as they write it"
    for bit in range(8 * len(data)):
        with suppress(DamagedMetadata, msgspec.DecodeError):
            assert decode_cluster((int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))) == record


def test_checksums_do_not_come_where_they_would_fill_the_disk(tmp_path: Path) -> None:
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, {b"%d" % number: bytes(1000) for number in range(2000)})
        little = patch("dfslib.namenode.store.applier.free_bytes", return_value=2 << 20)
        with little, pytest.raises(NoSpace):
            commit(engine, {CHECKSUMS: b""})
        commit(engine, {CHECKSUMS: b""})
        with little:
            commit(engine, {CHECKSUMS: b"", FORMAT: b"they are there already"})
