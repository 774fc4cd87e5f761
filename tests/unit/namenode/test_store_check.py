"""The whole check of a store: whatever is done to its file is found, or changes nothing of what it holds."""

from __future__ import annotations

import asyncio
import re
import shutil
from pathlib import Path

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dfslib.namenode.store import checkpoint_check as checking
from dfslib.namenode.store import checkpoint_format as files
from dfslib.namenode.store.checkpoint_format import Header, name_of, read_records
from dfslib.namenode.store.environment import DATA, LOCKS
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.store_check import check_store, quick_check
from dfslib.runtime.system import DISK
from dfslib.tree import keys, records
from dfslib.tree.records import RestoringRecord, Totals
from dfslib.tree.transactions.engine import UNCOUNTED, Txn
from dfslib.tree.transactions.hash_chain import LINEAGE, RUNS, decode_lineage
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION
from tests.cluster.harness.store_harms import meta_numbers
from tests.unit.namenode.stores import CLUSTER, HARMS, change_store, everything, harm_store, make_store, open_store

FILES = 60
ABOUT = Header("checkpoint", CLUSTER, 3, 0, 0, 123, nodes=("n1",))
without_checksums = pytest.mark.parametrize("format", [FIRST_FORMAT], indirect=True)


@pytest.fixture(scope="module", params=[FIRST_FORMAT, FORMAT_VERSION], ids="format {}".format)
def format(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture(scope="module")
def good(format: int, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("store") / "good"
    make_store(folder, FILES, format=format)
    return folder


def copy_of(good: Path, name: str) -> Path:
    folder = good.parent / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    shutil.copy(good / DATA, folder / DATA)
    return folder


def content_after(folder: Path) -> tuple[int, dict[bytes, bytes]]:
    """All that it holds after it has been written on for a while, but for what tells runs apart."""
    engine = open_store(folder)
    change_store(engine, 30, FILES)
    number, found = engine.read(everything)
    engine.close()
    return number, {key: value for key, value in found.items() if key not in (LINEAGE, RUNS)}


def test_a_good_store_is_right(good: Path) -> None:
    verdict = check_store(good, DISK, at_rest=True)
    assert (verdict.damage, verdict.cluster_id, verdict.faults) == ("", CLUSTER, ())
    assert verdict.is_summed
    assert verdict.keys > FILES


def test_quick_check_finds_damage_in_a_session_s_stored_result(tmp_path: Path) -> None:
    make_store(tmp_path, 1)
    engine = open_store(tmp_path)
    results = {keys.result_slot("s", slot): b"result %d" % slot for slot in range(3)}
    asyncio.run(engine.transact(lambda txn: txn.write_all(results)))
    engine.close()
    assert quick_check(tmp_path).damage == ""
    (tmp_path / DATA).write_bytes((tmp_path / DATA).read_bytes().replace(b"result 1", b"result 7"))
    assert "is not what was written" in quick_check(tmp_path).damage


@pytest.mark.slow
@given(st.sampled_from(sorted(HARMS)), st.integers(0, 1 << 32))
@settings(max_examples=200, deadline=None)
def test_every_harm_is_found_or_changes_nothing(good: Path, format: int, name: str, seed: int) -> None:
    folder = copy_of(good, "harmed")
    harm_store(folder, HARMS[name], seed)
    # The store alone does not tell these: see test_meta_pages_that_have_changed_their_order.
    older, newer = meta_numbers((good / DATA).read_bytes())
    numbers = meta_numbers((folder / DATA).read_bytes())
    assume(numbers != [older - 1, older] and (numbers != [newer, newer + 1] or format == FORMAT_VERSION))
    if not check_store(folder, DISK, at_rest=True).damage:
        assert content_after(folder) == content_after(copy_of(good, "other"))
        assert check_store(folder, DISK, at_rest=True).damage == ""


@pytest.mark.slow
@given(st.integers(0, 1 << 32))
@settings(max_examples=30, deadline=None)
def test_many_flipped_bits_are_found(good: Path, seed: int) -> None:
    folder = copy_of(good, "harmed")
    for number in range(100):
        harm_store(folder, HARMS["flip"], seed + number)
    if not check_store(folder, DISK, at_rest=True).damage:
        assert content_after(folder) == content_after(copy_of(good, "other"))


@pytest.mark.parametrize("format", [FORMAT_VERSION], indirect=True)
def test_a_changed_count_of_commits_is_found(good: Path) -> None:
    """It is in no sum, and with another number the store would pass for one that has no sum."""
    data = (good / DATA).read_bytes()
    assert UNCOUNTED in data
    for place in (0, len(UNCOUNTED) - 1, *range(len(UNCOUNTED), len(UNCOUNTED) + 8)):
        harmed = bytearray(data)
        for found in re.finditer(UNCOUNTED, data):
            harmed[found.start() + place] ^= 1
        folder = copy_of(good, "counted")
        (folder / DATA).write_bytes(harmed)
        assert check_store(folder, DISK, at_rest=True).damage


@pytest.mark.parametrize("size", [0, 1, 4096, 8192])
def test_what_is_too_short_is_damaged(good: Path, size: int) -> None:
    folder = copy_of(good, "short")
    data = (folder / DATA).read_bytes()
    (folder / DATA).write_bytes(data[:size])
    assert check_store(folder, DISK, at_rest=True).damage
    (folder / DATA).write_bytes(bytes(size))
    assert check_store(folder, DISK, at_rest=True).damage


@without_checksums
def test_a_changed_value_that_can_be_read_is_found(good: Path, tmp_path: Path) -> None:
    """Under the engine, so that every page is right, and nothing but what the commits say tells."""
    import lmdb

    folder = copy_of(good, "changed")
    with lmdb.open(str(folder), map_size=1 << 30) as env, env.begin(write=True) as txn:
        found = records.encode(Totals(1, 2, 3))
        assert txn.put(keys.TOTALS, found)
        number = LmdbTxn(txn).number
        data = txn.get(LINEAGE)
        assert data is not None
        assert txn.put(LINEAGE, records.encode(replace(decode_lineage(data), number=number)))
    assert "do not match the digest" in check_store(folder, DISK, at_rest=True).damage


@without_checksums
def test_a_store_without_a_digest_is_judged_by_its_invariants(good: Path) -> None:
    """As the release before leaves it, which wrote on without a lineage."""
    import lmdb

    folder = copy_of(good, "older")
    with lmdb.open(str(folder), map_size=1 << 30) as env, env.begin(write=True) as txn:
        txn.put(keys.REQUESTS + b"1", b"x")
        txn.put(keys.request_time(5, b"1"), records.encode(0))
    verdict = check_store(folder, DISK, at_rest=True)
    assert (verdict.damage, verdict.is_summed) == ("", False)
    with lmdb.open(str(folder), map_size=1 << 30) as env, env.begin(write=True) as txn:
        txn.put(keys.TOTALS, records.encode(Totals(1, 2, 3)))
    assert "totals" in check_store(folder, DISK, at_rest=True).damage


def test_what_we_have_written_wrongly_is_no_damage(good: Path) -> None:
    def break_rules(txn: Txn) -> None:
        txn.put(keys.TOTALS, records.encode(Totals(1, 2, 3)))

    folder = copy_of(good, "wrong")
    engine = open_store(folder)
    asyncio.run(engine.transact(break_rules))
    engine.close()
    verdict = check_store(folder, DISK, at_rest=True)
    assert verdict.damage == ""
    assert "totals" in verdict.faults[0]


def test_a_store_that_is_not_whole_is_right(tmp_path: Path) -> None:
    engine = open_store(tmp_path)
    asyncio.run(engine.transact(lambda txn: records.put_restoring(txn, RestoringRecord(CLUSTER))))
    engine.close()
    verdict = check_store(tmp_path, DISK, at_rest=True)
    assert (verdict.damage, verdict.cluster_id) == ("", CLUSTER)


def test_a_checkpoint_has_what_was_checked(good: Path, tmp_path: Path) -> None:
    folder = copy_of(good, "checked")
    path = tmp_path / "checkpoint"
    verdict = check_store(folder, DISK, at_rest=False, checkpoint=(ABOUT, path))
    assert verdict.damage == ""
    assert verdict.header is not None
    assert checking.check_file(path, name_of(verdict.header), CLUSTER) == verdict.header
    with path.open("rb") as file:
        files.read_header(file)
        found = dict(record for batch in read_records(file) for record in batch)
    assert len(found) == verdict.keys


@pytest.mark.parametrize("seed", range(20))
def test_no_checkpoint_is_left_of_a_damaged_store(good: Path, tmp_path: Path, seed: int) -> None:
    folder = copy_of(good, "checked")
    harm_store(folder, HARMS["change_a_name"], seed)
    (folder / LOCKS).unlink(missing_ok=True)
    path = tmp_path / "checkpoint"
    damage = check_store(folder, DISK, at_rest=False, checkpoint=(ABOUT, path)).damage
    assert path.exists() == (not damage)
