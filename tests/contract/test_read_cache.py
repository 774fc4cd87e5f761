"""The cache of reads answers as the store does, and no more of the store is read than an answer needs."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import lmdb
from hypothesis import given
from hypothesis import strategies as st

from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.read_cache import CachedTxn
from dfslib.runtime.system import SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS, Txn
from tests.fixtures.logs import UNBUFFERED

# Few, so that they meet the ends of gaps; some lie before and behind all keys of the store's own.
KEYS = st.builds(
    bytes.__add__, st.sampled_from([b"!!", b"ia", b"ib", b"\xff\xff"]), st.sampled_from([b"", b"\0", b"1", b"2", b"3"])
)


def store_of(folder: Path, keys: set[bytes]) -> Any:
    """LMDB's environment, in which each of the keys is its own value."""

    def fill(txn: Txn) -> None:
        txn.put(CHECKSUMS, b"")
        for key in keys:
            txn.put(key, key)

    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        asyncio.run(engine.transact(fill))
    return lmdb.open(str(folder), readonly=True)


@given(st.sets(KEYS), st.lists(st.tuples(KEYS, KEYS), min_size=10))
def test_it_answers_as_the_store_does(keys: set[bytes], questions: list[tuple[bytes, bytes]]) -> None:
    with TemporaryDirectory() as folder, store_of(Path(folder), keys) as env, env.begin() as txn:
        store, cache = LmdbTxn(txn), CachedTxn(txn)
        for start, end in questions:
            assert list(cache.scan(start, end)) == list(store.scan(start, end))
            assert cache.get(start) == (start if start in keys else None)


def test_one_search_answers_for_all_keys_of_its_gap(tmp_path: Path) -> None:
    with store_of(tmp_path, {b"ia1", b"ia5", b"ib1"}) as env, env.begin() as txn:
        cache = CachedTxn(txn)
        assert cache.get(b"ia2") is None
        assert cache.get(b"ib2") is None
        cache.has_read_file = False
        assert (cache.get(b"ia4"), cache.get(b"ib9"), list(cache.scan(b"ia3", b"ia5"))) == (None, None, [])
        assert not cache.has_read_file
        assert list(cache.scan(b"ia3", b"ia6")) == [(b"ia5", b"ia5")]
        assert (cache.get(b"ia1"), cache.get(b"ia5")) == (b"ia1", b"ia5")


def test_an_empty_scan_answers_for_its_gap(tmp_path: Path) -> None:
    with store_of(tmp_path, {b"ia1", b"ia5"}) as env, env.begin() as txn:
        cache = CachedTxn(txn)
        assert list(cache.scan(b"ia2", b"ia3")) == []
        cache.has_read_file = False
        assert (list(cache.scan(b"ia3", b"ia5")), cache.get(b"ia4"), cache.has_read_file) == ([], None, False)
        assert list(cache.scan(b"ia1", b"ia6")) == [(b"ia1", b"ia1"), (b"ia5", b"ia5")]


def test_a_gap_ends_with_its_commit(tmp_path: Path) -> None:
    def put(key: bytes) -> None:
        asyncio.run(engine.transact(lambda txn: txn.put(key, b"")))

    with closing(LmdbEngine(tmp_path, SYSTEM, schema=UNBUFFERED)) as engine:
        put(CHECKSUMS)
        assert engine.read(lambda txn: txn.get(b"ia1")) is None
        put(b"ia2")
        assert engine.read(lambda txn: txn.get(b"ia2")) == b""


def test_the_kernel_is_told_not_to_read_ahead_of_a_lookup(tmp_path: Path) -> None:
    with closing(LmdbEngine(tmp_path, SYSTEM)):
        _, _, of_store = Path("/proc/self/smaps").read_text().partition(f"{tmp_path / DATA}\n")
    assert "rr" in of_store.partition("VmFlags:")[2].partition("\n")[0].split()  # "random read" in proc_pid_smaps(5)
