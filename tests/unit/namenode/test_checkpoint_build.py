"""A store that is built from a checkpoint equals the one that the checkpoint was written from."""

import asyncio
import random
from contextlib import closing

import pytest
from msgspec.structs import replace

from dfslib.namenode.store import checkpoint, checkpoint_format, map_size
from dfslib.namenode.store.checkpoint import build_store, write_snapshot
from dfslib.namenode.store.checkpoint_format import Damaged, Encoder, Header
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.store_check import check_store
from dfslib.runtime.system import DISK, SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS
from tests.unit.namenode.stores import everything

ABOUT = Header("checkpoint", "", 0, 0, 0, 0)


def commit(engine, writes):
    asyncio.run(engine.transact(lambda txn: txn.write_all(writes)))


@pytest.mark.parametrize("commits", [1, 2, 60], ids="{} commits".format)
@pytest.mark.parametrize("has_checksums", [False, True])
def test_the_built_store_continues_like_the_original(tmp_path, monkeypatch, commits, has_checksums):
    """The build takes more LMDB transactions than the store has commits, or fewer, and outgrows its map."""
    monkeypatch.setattr(checkpoint, "_BATCH_BYTES", 50_000)
    monkeypatch.setattr(checkpoint_format, "FRAME_RECORDS", 7)
    chance, path = random.Random(commits), tmp_path / "checkpoint"
    with closing(LmdbEngine(tmp_path / "original", SYSTEM)) as engine:
        for _ in range(commits):
            writes = {chance.randbytes(3): chance.randbytes(chance.choice([0, 9, 9000])) for _ in range(300 // commits)}
            commit(engine, writes | ({CHECKSUMS: b""} if has_checksums else {}))
        engine.read(lambda txn: write_snapshot(txn, ABOUT, path, DISK))
        history, contents = engine.history, engine.read(everything)
    (built := tmp_path / "built").mkdir()
    with monkeypatch.context() as patch:
        patch.setattr(map_size, "SPARE_BYTES", 1 << 16)
        build_store(path, built, DISK)
    verdict = check_store(built, DISK, at_rest=True)
    assert (verdict.damage, verdict.is_summed, verdict.number) == ("", True, commits)
    with closing(LmdbEngine(built, SYSTEM)) as engine:
        assert (engine.history, engine.read(everything)) == (history, contents)
        for value in (b"1", b"2", b"3"):
            commit(engine, {b"later": value})
    verdict = check_store(built, DISK, at_rest=True)
    assert (verdict.damage, verdict.is_summed, verdict.number) == ("", True, commits + 3)


@pytest.mark.parametrize(
    ("header", "keys", "message"),
    [
        (replace(ABOUT, last=1), [b"b", b"a"], "out of order"),
        (replace(ABOUT, last=1), [b"a", b"a"], "out of order"),
        (replace(ABOUT, last=1), [], "do not match commit 1"),
        (replace(ABOUT, last=1), [b"sklineage"], "cannot be"),
        (replace(ABOUT, last=1, kind="journal"), [], "not a checkpoint"),
        (replace(ABOUT, last=1, format=999), [], "format 999"),
    ],
)
def test_a_wrong_checkpoint_is_refused(tmp_path, header, keys, message):
    encoder, path = Encoder(), tmp_path / "checkpoint"
    path.write_bytes(encoder.header(header) + encoder.records([(key, b"x") for key in keys]) + encoder.end())
    with pytest.raises(Damaged, match=message):
        build_store(path, tmp_path, DISK)
