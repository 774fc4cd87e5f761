"""Commits of many keys that come behind the store's others, as those of a restore do."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import lmdb
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dfslib.errors import Unavailable
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import verify_at_rest
from dfslib.namenode.store.lmdb_txn import APPENDED_KEYS, LmdbTxn
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS, FORMAT, KEY_MAX, UNCOUNTED, ReadTxn, Summed, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE, OWN_KEYS, RUNS, Digest, scan_digest
from tests.fixtures.logs import FakeSharedLog, writes_after

VALUE = bytes(100)
IN_THE_WAY = {b"a00007 between": b"1", FORMAT: b"2", b"z": bytes(30_000)}


def many(kind: bytes) -> dict[bytes, bytes | None]:
    return {b"%b%05d" % (kind, number): VALUE for number in range(APPENDED_KEYS)}


def commit(engine: LmdbEngine, writes: Writes) -> None:
    asyncio.run(engine.transact(lambda txn: txn.write_all(writes)))


def summed(writes: Writes) -> Summed:
    digest = Digest()
    for key, value in writes.items():
        digest.change(key, None, value)
    return in_pairs([(key, value) for key, value in writes.items() if value is not None], digest.value)


def in_pairs(records: list[tuple[bytes, bytes]], digest: bytes) -> Summed:
    return Summed([records[at : at + 2].copy for at in range(0, len(records) + 1, 2)], digest)


@pytest.mark.parametrize("first", [{}, {CHECKSUMS: b""}], ids=["plain", "with checksums"])
@pytest.mark.parametrize(
    "commits",
    [
        [IN_THE_WAY, many(b"a"), many(b"b")],
        [IN_THE_WAY, many(b"a") | {FORMAT: b"other", b"z": b"shorter"}],
        [IN_THE_WAY, many(b"a") | {b"z": None}],
        [many(b"b"), many(b"a"), many(b"t"), many(b"u")],
        [dict(reversed(many(b"a").items()))],
    ],
    ids=["keys in the way", "which are replaced", "or deleted", "many in the way", "in no order"],
)
def test_the_store_has_what_was_written(tmp_path: Path, first: Writes, commits: list[Writes]) -> None:
    wanted: dict[bytes, bytes | None] = {}
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        for writes in (first, {b"0": b""}, {b"1": b""}, {b"2": b""}, *commits):
            commit(engine, writes)
            wanted |= writes
        head = engine.history.head
    verify_at_rest(tmp_path)
    with lmdb.open(str(tmp_path), readonly=True) as env, env.begin() as txn:
        store = LmdbTxn(txn)
        assert store.get(UNCOUNTED) is not None
        assert (store.number, scan_digest(store)) == (head.number, head.digest)
        found = {key: store.get(key) for key, _ in store.scan(b"", b"\xff" * KEY_MAX) if key not in OWN_KEYS}
        assert found == {key: value for key, value in wanted.items() if value is not None}


def test_the_pages_are_full(tmp_path: Path) -> None:
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        for writes in ({CHECKSUMS: b""}, many(b"a"), many(b"b"), many(b"c")):
            commit(engine, writes)
    assert (tmp_path / DATA).stat().st_size < 1.5 * 3 * APPENDED_KEYS * len(VALUE)


def test_a_damaged_key_in_the_way_gets_no_new_checksum(tmp_path: Path) -> None:
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, {CHECKSUMS: b"", b"x": b"", b"y": b"as written", b"z": b""})
    (tmp_path / DATA).write_bytes((tmp_path / DATA).read_bytes().replace(b"as written", b"as changed"))
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine, pytest.raises(Unavailable, match="not what was written"):
        commit(engine, many(b"a"))


def test_another_namenode_repeats_them(tmp_path: Path) -> None:
    with closing(FollowerStore(tmp_path / "other", DISK, EXECUTOR)) as other:
        other.open()
        with closing(FakeSharedLog(other.apply).lead(tmp_path / "leader")) as engine:
            for writes in ({CHECKSUMS: b""}, many(b"a"), many(b"b")):
                asyncio.run(engine.transact(summed(writes)))
            assert (other.history, other.doubts) == (engine.history, 0)


def test_new_keys_whose_sum_is_told_are_not_hashed(tmp_path: Path) -> None:
    told = in_pairs([(b"a", b"1"), (b"b", b"")], b"sixteen bytes, 1")
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, {CHECKSUMS: b""})
        wanted = Digest(engine.history.head.digest)
        wanted.add(told.digest)
        cursor = engine.tail.cursor(1)
        asyncio.run(engine.transact(told))
        assert engine.history.head.digest == wanted.value
        assert dict(writes_after(cursor)) == {
            2: {b"a": b"1", b"b": b"", LINEAGE: engine.read(lambda txn: txn.get(LINEAGE))}
        }


def test_a_long_read_sees_no_keys_whose_sum_is_told(tmp_path: Path) -> None:
    def read(txn: ReadTxn) -> list[bytes]:
        commit(engine, many(b"0"))
        asyncio.run(engine.transact(summed({b"b": b"new"})))
        commit(engine, many(b"c"))
        return [key for key, _ in txn.scan(b"a", b"d")]

    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, {CHECKSUMS: b"", **many(b"a"), **many(b"aa"), **many(b"ab")})
        assert b"b" not in engine.read_long(read)


_KEYS = st.sampled_from([b"", b"!", CHECKSUMS, b"a", b"b", b"c", FORMAT, LINEAGE, RUNS, b"z", bytes(512), UNCOUNTED])
_RECORDS = st.lists(st.tuples(_KEYS, st.sampled_from([b"", b"value"])), max_size=4)


@settings(deadline=None)
@given(st.lists(_RECORDS | _RECORDS.map(sorted), max_size=5))
@example([[(b"z", b"")], [(b"a", b""), (b"c", b""), (b"b", b"")], [(b"d", b""), (b"d", b"twice")]])
@example([[(CHECKSUMS, b"")], [(b"z", b"")], [(b"a", b"")], [(FORMAT, b"1")], [(b"z", b"again")], [(b"z" * 512, b"")]])
def test_any_summed_records_come_to_what_they_do_one_by_one(commits: list[list[tuple[bytes, bytes]]]) -> None:
    wanted: dict[bytes, bytes] = {}
    with TemporaryDirectory() as folder, closing(LmdbEngine(Path(folder), SYSTEM)) as engine:
        for records in commits:
            digest = Digest()
            digest.add_records(records)
            if all(0 < len(key) <= KEY_MAX and key not in {*OWN_KEYS, UNCOUNTED} for key, _ in records):
                asyncio.run(engine.transact(in_pairs(records, digest.value)))
                wanted.update(records)
            else:
                with pytest.raises(ValueError, match=r"a key must have|reserved for the engine"):
                    asyncio.run(engine.transact(in_pairs(records, digest.value)))
            found = engine.read(lambda txn: dict(txn.scan(b"", UNCOUNTED)))
            assert {key: value for key, value in found.items() if key not in OWN_KEYS} == wanted
            assert engine.read(scan_digest) == engine.history.head.digest


@pytest.mark.parametrize("other", [{}, {b"a00007": b"old"}, {b"b": b"another"}], ids=["alone", "among", "beside"])
@pytest.mark.parametrize("when", ["store", "memtable", "before in the commit", "behind in the commit"])
def test_a_told_sum_leads_to_the_store_s(tmp_path: Path, other: Writes, when: str) -> None:
    transactions = [summed(other), summed(many(b"a"))]

    async def together() -> None:
        await asyncio.gather(*map(engine.transact, reversed(transactions) if "behind" in when else transactions))

    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        commit(engine, {CHECKSUMS: b"", **(other if when == "store" else {})})
        commit(engine, other if when == "memtable" else {})
        if "commit" not in when:
            del transactions[0]
        asyncio.run(together())
        assert engine.read(scan_digest) == engine.history.head.digest
