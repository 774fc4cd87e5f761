"""The files in which a datanode keeps the namenode's log."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from io import BytesIO
from pathlib import Path
from typing import Final

import pytest

from dfslib.datanode.store.standby_log import StandbyLog
from dfslib.runtime.system import EXECUTOR, SystemDisk
from dfslib.wire.log import MESSAGE_MAX, Append, Batch, log_frame, read_log

NAME: Final = f"{1:06}-{1:020}-0123abcd"


class NotingDisk(SystemDisk):
    """`synced`: what a file had at each sync."""

    def __init__(self) -> None:
        self.synced: list[bytes] = []

    def sync_data(self, fd: int) -> None:
        self.synced.append(Path(f"/proc/self/fd/{fd}").read_bytes())


def opened(folder: Path, disk: NotingDisk) -> closing[StandbyLog]:
    return closing(StandbyLog(folder, lambda _: None, lambda: 1, disk, EXECUTOR))


def keep(folder: Path, records: list[bytes]) -> list[bytes]:
    """One at a time, each with its number for a position; what was on disk when each was acknowledged."""
    disk = NotingDisk()
    with opened(folder, disk) as log:
        writer = log.begin()
        for number, record in enumerate(records):
            log.apply(writer, Batch(1, [Append(NAME, [record], f"{number:03}")]))
            assert len(disk.synced) == number + 1
    return disk.synced


def records_in(content: bytes) -> list[bytes]:
    return [record for _, record in read_log(BytesIO(content))]


def test_most_syncs_find_a_file_that_has_not_grown(tmp_path: Path) -> None:
    sizes = [len(content) for content in keep(tmp_path, [bytes(5000)] * 200)]
    assert len(set(sizes)) < 12
    assert sizes[0] < 6000, "a file that gets one record takes no more room than that"
    assert sizes[-1] <= 200 * len(log_frame(bytes(5000))) + (256 << 10)


@pytest.mark.parametrize("piece", [1 << 30, 1000], ids=["whole writes", "short writes"])
def test_records_of_any_size_are_on_disk_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, piece: int
) -> None:
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:piece], at))
    records = [os.urandom(size) for size in (1, 300, 10, 5000, 100_000, 7, 40_000, 7, 400_000, 1, 1)]
    for count, content in enumerate(keep(tmp_path, records), 1):
        assert records_in(content) == records[:count]


def test_a_build_that_takes_zeros_for_frames_stops_behind_the_records(tmp_path: Path) -> None:
    records = [bytes(500)] * 2
    behind = keep(tmp_path, records)[-1][2 * len(log_frame(records[0])) :]
    assert int.from_bytes(behind[:4], "little") > MESSAGE_MAX


def torn(before: bytes, after: bytes) -> Iterator[bytes]:
    """With all sectors of a write but one."""
    for before_it in (before.ljust(len(after), b"\0"), before.ljust(len(after), b"\xff")):
        for at in range(0, len(after), 512):
            yield after[:at] + before_it[at : at + 512] + after[at + 512 :]


def test_a_torn_write_takes_nothing_that_was_acknowledged(tmp_path: Path) -> None:
    records = [os.urandom(700) for _ in range(8)]
    synced = keep(tmp_path, records)
    for count in range(1, len(records)):
        for content in torn(synced[count - 1], synced[count]):
            assert records_in(content) in (records[:count], records[: count + 1])


def test_the_next_process_finds_the_last_position(tmp_path: Path) -> None:
    keep(tmp_path, [b"record"] * 5)
    with opened(tmp_path, NotingDisk()) as log:
        assert log.position == "004"
