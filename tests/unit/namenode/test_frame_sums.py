"""A checkpoint is summed up by several processes, and a store is filled with those sums; real files and LMDB."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.recovery.restore import batches
from dfslib.namenode.recovery.restore.from_backup import Backup, examine, recover_from
from dfslib.namenode.store import checkpoint_check as checking
from dfslib.namenode.store import frame_sums
from dfslib.namenode.store.checkpoint_check import check_file, summed_frames
from dfslib.namenode.store.checkpoint_format import Damaged, Encoder, Frame, Header, Record, name_of, unpacked
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.checkout import command_of
from dfslib.runtime.system import SYSTEM
from dfslib.tree import keys
from dfslib.tree.records import ClusterRecord, RestoringRecord, Totals, encode
from dfslib.tree.transactions import hash_chain
from dfslib.tree.transactions.engine import CHECKSUMS, Summed
from dfslib.tree.transactions.hash_chain import LINEAGE, Digest, scan_digest
from dfslib.tree.transactions.history import Lineage
from tests.deadline import DEADLINE_S

CLUSTER = "c1"
FRAMES: list[list[Record]] = [
    *([(b"A%d%d" % (frame, number), b"value") for number in range(3)] for frame in range(6)),
    [(keys.CLUSTER, encode(ClusterRecord(CLUSTER, 1))), (LINEAGE, b"in no sum")],
    [(keys.TOTALS, encode(Totals(files=7))), (keys.LAST_INODE, encode(1))],
]


@pytest.fixture(autouse=True)
def three_children(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frame_sums, "_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(frame_sums, "_SHARE_BYTES", 1)
    monkeypatch.setattr(frame_sums, "_cores", lambda: 3)


def write(path: Path, frames: Sequence[list[Record]], adding_up_as: Sequence[list[Record]] = ()) -> Header:
    digest, encoder = Digest(), Encoder()
    digest.add_records(record for frame in adding_up_as or frames for record in frame)
    header = Header("checkpoint", CLUSTER, 1, 0, 5, 0, head=Lineage(b"run", 5, b"chain", digest.value, 0))
    path.write_bytes(encoder.header(header) + b"".join(map(encoder.records, frames)) + encoder.end())
    return header


def restore(folder: Path, backup: Backup) -> None:
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        asyncio.run(recover_from(engine, backup, [], 0, lambda _: None))
        assert engine.read(scan_digest) == engine.history.head.digest
        assert engine.read(lambda txn: txn.get(b"A52")) == b"value"


def test_the_children_come_to_what_one_process_does(tmp_path: Path) -> None:
    path = tmp_path / "a name \udcff"
    write(path, FRAMES)
    with patch.object(frame_sums, "_cores", lambda: 1):
        alone = list(summed_frames(path, frozenset({LINEAGE})))
    with patch.object(checking, "sum_of", side_effect=AssertionError("the parent sums a frame up")):
        assert list(summed_frames(path, frozenset({LINEAGE}))) == alone
        assert examine(path).files == 7


def test_a_child_ends_without_a_word_where_nobody_reads(tmp_path: Path) -> None:
    write(tmp_path / "file", FRAMES)
    share = msgspec.json.encode(frame_sums._Share(bytes(tmp_path / "file"), 0, 1, frozenset())).decode()
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "wb") as pipe:
        command = [*command_of(frame_sums.__name__), share]
        child = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, timeout=DEADLINE_S, check=False)
    assert (child.returncode, child.stderr) == (-signal.SIGPIPE, b"")


def test_the_store_is_filled_without_hashing_the_keys_again(tmp_path: Path) -> None:
    write(tmp_path / "file", FRAMES)
    backup = examine(tmp_path / "file")
    with closing(LmdbEngine(tmp_path / "store", SYSTEM)) as engine:
        with patch.object(hash_chain, "_hashed", wraps=hash_chain._hashed) as hashed:
            asyncio.run(recover_from(engine, backup, [], 0, lambda _: None))
        assert hashed.called
        assert not any(b"A52" in call.args[0] for call in hashed.call_args_list)


@pytest.mark.parametrize("frame", range(3))
def test_a_changed_value_is_found_in_each_child_s_share(tmp_path: Path, frame: int) -> None:
    changed = [*FRAMES[:frame], [(key, b"other") for key, _ in FRAMES[frame]], *FRAMES[frame + 1 :]]
    header = write(tmp_path / "file", changed, FRAMES)
    with pytest.raises(Damaged, match="do not match"):
        check_file(tmp_path / "file", name_of(header), CLUSTER)


def test_a_file_that_is_cut_off_is_no_failure_of_a_child(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "file"
    header = write(path, FRAMES)
    path.write_bytes(path.read_bytes()[:-100])
    with pytest.raises(Damaged, match="truncated"):
        check_file(path, name_of(header), CLUSTER)
    assert not caplog.records


@pytest.mark.parametrize("program", ["exit(3)", "print('no sums')", "import signal; signal.pause()", None])
def test_the_check_goes_on_without_children_that_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, program: str | None
) -> None:
    write(tmp_path / "file", FRAMES)
    wanted = examine(tmp_path / "file")
    command = [str(tmp_path / "missing")] if program is None else [sys.executable, "-c", program]
    monkeypatch.setattr(frame_sums, "command_of", lambda _: command)
    monkeypatch.setattr(frame_sums, "_TIMEOUT_S", 0.5)
    assert examine(tmp_path / "file") == wanted
    assert "continuing without it" in caplog.text


def test_the_sum_of_another_frame_is_not_taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    write(path, FRAMES)
    sums = [summed for _, summed in summed_frames(path, frozenset())]
    write(path, [[(key, b"other") for key, _ in FRAMES[0]], *FRAMES[1:]], FRAMES)
    monkeypatch.setattr(checking, "sums_by_children", lambda *_: (summed for summed in sums))
    with pytest.raises(Damaged, match="do not match"):
        examine(path)


def test_a_frame_that_is_missing_is_found_where_no_sum_is_told(tmp_path: Path) -> None:
    encoder = Encoder()
    frames = [encoder.records(frame) for frame in FRAMES]
    head = encoder.header(Header("checkpoint", CLUSTER, 1, 0, 5, 0))
    (tmp_path / "file").write_bytes(b"".join([head, *frames[1:], encoder.end()]))
    with pytest.raises(Damaged, match="records are missing"):
        examine(tmp_path / "file")


@pytest.mark.parametrize("bound", ["_BATCH_KEYS", "_BATCH_BYTES"])
def test_batches_are_bounded_and_the_cluster_s_record_comes_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str
) -> None:
    monkeypatch.setattr(batches, bound, {"_BATCH_KEYS": 6, "_BATCH_BYTES": 80}[bound])
    write(tmp_path / "file", [[(CHECKSUMS, b"")], *FRAMES])
    monkeypatch.setattr(batches, "_TIMES_ALONE", 2)
    for is_shared, sizes in [(True, [6, 6, 6]), (False, [12, 6])]:
        made = batches.batches_of([tmp_path / "file"], is_shared=is_shared)
        found = [(batch.keys, isinstance(batch.transaction, Summed)) for batch in made]
        assert found == [(1, False), *((size, True) for size in sizes), (0, False), (2, True), (1, False)]


def test_a_file_that_rots_here_is_no_fault_of_the_copy(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write(path, FRAMES)
    backup = examine(path)
    path.write_bytes(path.read_bytes()[:-100])
    with pytest.raises(InputOutput, match="has changed since it was checked"):
        restore(tmp_path / "store", backup)


@pytest.mark.parametrize("held_in", ["unpacked", "progress"])
def test_the_children_end_with_a_restore_that_is_cancelled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, held_in: str
) -> None:
    write(tmp_path / "file", FRAMES)
    backup, is_cancelled = examine(tmp_path / "file"), threading.Event()
    monkeypatch.setattr(batches, "_BATCH_BYTES", 1)

    async def cancelled(engine: LmdbEngine) -> None:
        loop = asyncio.get_running_loop()

        def slowly(frame: Frame) -> bytes:
            loop.call_soon_threadsafe(task.cancel)
            assert is_cancelled.wait(DEADLINE_S)
            return unpacked(frame)

        def progress(_: str) -> None:
            task.cancel()

        if held_in == "unpacked":
            monkeypatch.setattr(batches, "unpacked", slowly)
        task = asyncio.create_task(recover_from(engine, backup, [], 0, progress))
        await asyncio.wait([task])
        is_cancelled.set()
        assert task.cancelled()

    with (
        closing(LmdbEngine(tmp_path / "store", SYSTEM)) as engine,
        patch.object(subprocess.Popen, "kill", autospec=True, side_effect=subprocess.Popen.kill) as killed,
    ):
        asyncio.run(cancelled(engine))
        assert killed.call_count == 2


@pytest.mark.slow
@pytest.mark.parametrize("batch", [1, 50, 1000])
@pytest.mark.parametrize("more", [[], [[(keys.RESTORING, encode(RestoringRecord(CLUSTER, True)))]]])
def test_the_store_adds_up_to_what_its_lineage_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch: int, more: list[list[Record]]
) -> None:
    monkeypatch.setattr(batches, "_BATCH_BYTES", batch)
    write(tmp_path / "file", [*FRAMES, *more])
    restore(tmp_path / "store", examine(tmp_path / "file"))


@pytest.mark.parametrize("batch", [1, 1000])
def test_a_key_that_is_counted_twice_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch: int) -> None:
    monkeypatch.setattr(batches, "_BATCH_BYTES", batch)
    write(tmp_path / "file", [*FRAMES, FRAMES[0]])
    with pytest.raises(InputOutput, match="does not match the backup"):
        restore(tmp_path / "store", examine(tmp_path / "file"))
