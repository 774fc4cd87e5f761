"""A single namenode's log and its segment files, without a store. tests/contract/test_local_log.py adds the store."""

import errno
import os
import random
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.local import FOLDER, LocalLog, read_log, remove_log
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.segments import read_segment, segment_paths
from dfslib.runtime.system import SystemDisk
from dfslib.tree.transactions.history import Lineage


class Disk(SystemDisk):
    """Syncs nothing, and notes what it was asked to sync."""

    def __init__(self):
        self.synced = []

    def sync_file(self, fd):
        self.synced.append(Path(f"/proc/self/fd/{fd}").readlink().name)

    sync_data = sync_file


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    """Four records fill a segment."""
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 1000)
    monkeypatch.setattr(segments, "_AHEAD_BYTES", 0)


def record(number, data=None):
    data = random.Random(number).randbytes(250) if data is None else data
    return Record(Lineage(b"run", number, b"%d" % number, b"", 0), b"%d" % (number - 1), data)


def opened(folder, disk=None):
    log = LocalLog(folder, disk or Disk(), random.Random())
    log.open()
    return closing(log)


def append(log, *records):
    for one in records:
        assert log.reserve(one, lambda number=one.head.number: b"before %d" % number)
        log.append(one, lambda: None)


def write(folder, *numbers):
    with opened(folder) as log:
        append(log, *map(record, numbers))


def numbers_in(folder):
    """Return the numbers of each stretch, after checking that no record has changed."""
    contents = read_log(folder)
    assert all(one == record(one.head.number) for one in contents.records())
    return [[one.head.number for one in stretch.records] for stretch in contents.stretches]


def firsts(folder):
    return [int(path.stem) for path in segment_paths(folder / FOLDER)]


def last_segment(folder):
    return read_segment(segment_paths(folder / FOLDER)[-1])


def overwrite(path, at, data):
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, at)


def test_records_are_read_back_across_segments_and_restarts(tmp_path):
    assert read_log(tmp_path) == ([], 0)
    for first, last in [(1, 2), (3, 9), (10, 10)]:
        write(tmp_path, *range(first, last + 1))
        assert numbers_in(tmp_path) == [list(range(1, last + 1))]
    contents = read_log(tmp_path)
    assert (firsts(tmp_path), contents.stretches[0].header, contents.last_number) == ([1, 5, 9], b"before 1", 10)


def test_a_record_is_announced_before_its_single_sync(tmp_path):
    disk = Disk()
    with opened(tmp_path, disk) as log:
        append(log, record(1))
        name = last_segment(tmp_path).path.name
        assert disk.synced == [tmp_path.name, name, FOLDER]
        disk.synced.clear()
        assert log.reserve(record(2), lambda: b"")
        log.append(record(2), lambda: disk.synced.append(numbers_in(tmp_path)))
    assert disk.synced == [[[1, 2]], name]


def test_a_gap_starts_a_segment_with_its_own_header(tmp_path):
    write(tmp_path, 1, 2, 7, 8)
    assert (numbers_in(tmp_path), firsts(tmp_path)) == ([[1, 2], [7, 8]], [1, 7])
    assert [stretch.header for stretch in read_log(tmp_path).stretches] == [b"before 1", b"before 7"]


@pytest.mark.parametrize("last", [1, 3, 5], ids=["first of the log", "within a segment", "first of a segment"])
@pytest.mark.parametrize("kept_bytes", [0, 5, 24, 100, -2])
def test_a_torn_last_record_is_dropped_and_its_number_reused(tmp_path, last, kept_bytes):
    write(tmp_path, *range(1, last))
    with opened(tmp_path) as log:
        assert log.reserve(record(last, b"never acknowledged" * 20), lambda: b"")
        with pytest.raises(ZeroDivisionError):  # the process ends before the sync
            log.append(record(last, b"never acknowledged" * 20), lambda: 1 / 0)
    segment = last_segment(tmp_path)
    _, start, end = segment.records[-1]
    cut = start + kept_bytes % (end - start)
    overwrite(segment.path, cut, b"\xaa" * 2 + bytes(end - cut))
    assert read_log(tmp_path).last_number == last - 1
    write(tmp_path, last, last + 1)
    assert numbers_in(tmp_path) == [list(range(1, last + 2))]


@pytest.mark.parametrize("index", range(3))
def test_any_flipped_bit_is_repaired(tmp_path, index):
    write(tmp_path, 1, 2, 3)
    segment, chance = last_segment(tmp_path), random.Random(index)
    intact, (_, start, end) = segment.path.read_bytes(), segment.records[index]
    for at in [*range(start, start + 26), *chance.sample(range(start, end), 10), end - 1]:
        overwrite(segment.path, at, bytes([intact[at] ^ 1 << chance.randrange(8)]))
        assert numbers_in(tmp_path) == [[1, 2, 3]]
        assert segment.path.read_bytes()[:end] != intact[:end], "reading must not write"
        write(tmp_path)
        assert segment.path.read_bytes()[:end] == intact[:end]


@pytest.mark.parametrize(("index", "left"), [(0, [[2, 3, 4]]), (1, [[1], [3, 4]]), (3, [[1, 2, 3]])])
def test_a_rotten_record_hides_no_other(tmp_path, index, left):
    write(tmp_path, 1, 2, 3, 4)
    segment = last_segment(tmp_path)
    overwrite(segment.path, segment.records[index].start + 100, b"rotten")
    assert numbers_in(tmp_path) == left
    write(tmp_path)
    assert (numbers_in(tmp_path), read_log(tmp_path).last_number) == (left, 4)
    write(tmp_path, 5)
    assert numbers_in(tmp_path)[-1][-1] == 5


def test_a_record_inside_a_files_contents_is_not_read(tmp_path):
    (other := tmp_path / "other").mkdir()
    write(other, 3)
    with opened(tmp_path) as log:
        append(log, record(1), record(2, bytes(50) + last_segment(other).path.read_bytes()[:400]))
    segment = last_segment(tmp_path)
    overwrite(segment.path, segment.records[1].start, b"rotten")
    assert numbers_in(tmp_path) == [[1]]


@pytest.mark.parametrize(("index", "left"), [(0, [[5, 6, 7, 8, 9]]), (1, [[1, 2, 3, 4], [9]]), (2, [[*range(1, 9)]])])
def test_a_missing_segment_is_noticed(tmp_path, index, left):
    write(tmp_path, *range(1, 10))
    segment_paths(tmp_path / FOLDER)[index].unlink()
    assert (numbers_in(tmp_path), read_log(tmp_path).last_number) == (left, 9)


@pytest.mark.parametrize("content", [b"", bytes(16), b"not a frame at all"])
def test_the_log_is_read_without_its_synced_file(tmp_path, content):
    write(tmp_path, 1, 2)
    (tmp_path / FOLDER / "synced").write_bytes(content)
    assert read_log(tmp_path).last_number == 2
    write(tmp_path, 3)
    assert (numbers_in(tmp_path), segments.read_synced(tmp_path / FOLDER)) == ([[1, 2, 3]], 3)


def test_trimming_drops_only_whole_segments_and_never_the_last(tmp_path):
    with opened(tmp_path) as log:
        append(log, *map(record, range(1, 11)))
        for number, left in [(3, [1, 5, 9]), (4, [5, 9]), (7, [5, 9]), (99, [9])]:
            log.trim(number)
            assert firsts(tmp_path) == left
        append(log, record(11))
    assert (numbers_in(tmp_path), read_log(tmp_path).stretches[0].header) == ([[9, 10, 11]], b"before 9")


def refuse_writes(patch, code):
    def write_some(fd, data, at):
        os.pwrite(fd, data[:100], at)
        raise OSError(code, os.strerror(code))

    patch.setattr(segments, "write_at", write_some)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("number", [1, 3, 5])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_disk_refuses_a_record_and_leaves_no_trace(tmp_path, monkeypatch, code, number, restarts):
    with opened(tmp_path) as log:
        append(log, *map(record, range(1, number)))
        with monkeypatch.context() as patch:
            refuse_writes(patch, code)
            for _ in range(2):
                assert not log.reserve(record(number, b"refused" * 1000), lambda: b"")
        assert read_log(tmp_path).last_number == number - 1
        if not restarts:
            append(log, record(number))
    write(tmp_path, *range(number if restarts else number + 1, 8))
    assert (numbers_in(tmp_path), firsts(tmp_path)) == ([list(range(1, 8))], [1, 5])


def test_a_failing_disk_is_not_taken_for_a_full_one(tmp_path, monkeypatch):
    with opened(tmp_path) as log, pytest.raises(OSError, match="Input/output"):
        refuse_writes(monkeypatch, errno.EIO)
        log.reserve(record(1), lambda: b"")


def test_a_deleted_log_folder_is_created_again(tmp_path):
    with opened(tmp_path) as log:
        append(log, *map(record, range(1, 7)))
        assert log.continues(record(7))
        shutil.rmtree(tmp_path / FOLDER)
        assert not log.continues(record(7))
        log.trim(6)
        append(log, record(7), record(8))
    assert (numbers_in(tmp_path), segments.read_synced(tmp_path / FOLDER)) == ([[7, 8]], 8)


def test_removing_the_log_also_removes_what_an_interrupted_removal_left(tmp_path):
    write(tmp_path, 1)
    shutil.copytree(tmp_path / FOLDER, tmp_path / f"{FOLDER}.removed")
    remove_log(tmp_path, Disk())
    assert list(tmp_path.iterdir()) == []
