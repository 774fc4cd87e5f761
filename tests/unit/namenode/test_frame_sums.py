"""A checkpoint is summed up by several processes, and a store is filled with those sums; real files and LMDB."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.checkpoint import frame_sums, restoring
from dfslib.namenode.checkpoint.backup import Backup, examine, recover_from
from dfslib.namenode.checkpoint.checking import check, check_file
from dfslib.namenode.checkpoint.format import Damaged, Encoder, Header, Record, name_of
from dfslib.namenode.checkpoint.frame_sums import sums_by_children
from dfslib.namenode.metadata.history import Lineage
from dfslib.namenode.metadata.lineage import LINEAGE, Digest, scan_digest
from dfslib.namenode.metadata.lmdb_engine import LmdbEngine
from dfslib.namenode.namespace import keys
from dfslib.namenode.namespace.records import ClusterRecord, RestoringRecord, Totals, encode
from dfslib.runtime.system import SYSTEM

CLUSTER = "c1"
FRAMES: list[list[Record]] = [
    *([(b"A%d%d" % (frame, number), b"value") for number in range(3)] for frame in range(6)),
    [(keys.CLUSTER, encode(ClusterRecord(CLUSTER, 1))), (LINEAGE, b"in no sum")],
    [(keys.TOTALS, encode(Totals(files=7))), (keys.LAST_INODE, encode(1))],
]


@pytest.fixture(autouse=True)
def three_children(monkeypatch: pytest.MonkeyPatch) -> None:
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
    header = write(path, FRAMES)
    with path.open("rb") as file:
        assert sums_by_children(path) == dict(enumerate(check(file, name_of(header), CLUSTER).sums))
    assert examine(path).files == 7


@pytest.mark.parametrize("frame", range(3))
def test_each_child_s_frames_count(tmp_path: Path, frame: int) -> None:
    changed = [*FRAMES[:frame], [(key, b"other") for key, _ in FRAMES[frame]], *FRAMES[frame + 1 :]]
    header = write(tmp_path / "file", changed, FRAMES)
    with pytest.raises(Damaged, match="do not add up"):
        check_file(tmp_path / "file", name_of(header), CLUSTER)


def test_a_file_that_is_cut_off_is_no_failure_of_a_child(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "file"
    header = write(path, FRAMES)
    path.write_bytes(path.read_bytes()[:-100])
    with pytest.raises(Damaged, match="cut off"):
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
    monkeypatch.setattr(frame_sums, "_PATIENCE_S", 0.5)
    assert examine(tmp_path / "file") == wanted
    assert "going on without it" in caplog.text


def test_the_sum_of_another_frame_is_not_taken(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write(path, FRAMES)
    backup, known = examine(path), sums_by_children(path)
    write(path, [[(key, b"other") for key, _ in FRAMES[0]], *FRAMES[1:]], FRAMES)
    with path.open("rb") as file, pytest.raises(Damaged, match="do not add up"):
        check(file, name_of(backup.header), CLUSTER, known)
    with pytest.raises(InputOutput, match="another one than was checked"):
        restore(tmp_path / "store", backup)


@pytest.mark.parametrize("batch", [1, 5, 1000])
@pytest.mark.parametrize("more", [[], [[(keys.RESTORING, encode(RestoringRecord(CLUSTER, True)))]]])
def test_the_store_adds_up_to_what_its_lineage_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch: int, more: list[list[Record]]
) -> None:
    monkeypatch.setattr(restoring, "_BATCH", batch)
    write(tmp_path / "file", [*FRAMES, *more])
    restore(tmp_path / "store", examine(tmp_path / "file"))


@pytest.mark.parametrize("batch", [1, 1000])
def test_a_key_that_is_counted_twice_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch: int) -> None:
    monkeypatch.setattr(restoring, "_BATCH", batch)
    write(tmp_path / "file", [*FRAMES, FRAMES[0]])
    with pytest.raises(InputOutput, match="not what it leads to"):
        restore(tmp_path / "store", examine(tmp_path / "file"))
