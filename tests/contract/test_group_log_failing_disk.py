"""A member's log on a disk that fails to write: what the next process answers for is there after a power cut."""

from __future__ import annotations

import contextlib
import os

import pytest

from dfslib.namenode.replication.raft.core import HardState, Write
from dfslib.namenode.replication.raft.entries import Entry
from dfslib.namenode.replication.raft.log import LogFiles, begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.runtime.system import DISK
from tests.cluster.harness.sick_disk import AVAILABLE, SickDisk

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not AVAILABLE, reason="only root can mount a disk that fails")]

OWN = "some folder"


def opened(disk: SickDisk) -> contextlib.closing[LogFiles]:
    return contextlib.closing(LogFiles(disk.mount / "log", OWN, DISK))


def add(files: LogFiles, data: bytes, *, is_new: bool = False) -> None:
    last = files.entries.last
    entry = Entry(last + 1, 2, last, data)
    files.take(Write(HardState(2, OWN), files.entries.base_at(last), is_new, [entry], ()))
    files.entries.append([entry])


@pytest.mark.parametrize("is_new", [False, True], ids=["the last file", "a new file"])
def test_an_entry_whose_sync_has_failed_is_on_disk_before_it_is_answered_for(disk: SickDisk, is_new: bool) -> None:
    begin(disk.mount / "log", OWN, [Peer(1, "http://a/", OWN)], DISK)
    with opened(disk) as files:
        add(files, b"acknowledged")
        acknowledged = files.entries.last
        disk.fail()
        with pytest.raises(OSError, match=r"Input/output|No space"):
            add(files, b"more than the file has room for" * 100_000, is_new=is_new)
    disk.heal()
    with opened(disk) as files:
        answered_for = files.entries.last
    disk.cut_power()
    with opened(disk) as files:
        assert files.entries.last == answered_for >= acknowledged
        assert not files.state.is_damaged


def test_a_log_that_cannot_be_read_is_an_error_and_no_signal(disk: SickDisk) -> None:
    """What was never written reads as zeros or fails, as the kernel has it. In a mapping that would be SIGBUS."""
    begin(disk.mount / "log", OWN, [Peer(1, "http://a/", OWN)], DISK)
    with opened(disk) as files:
        disk.fail()
        with pytest.raises(OSError, match=r"Input/output|No space"):
            add(files, b"more than the file has room for" * 100_000, is_new=True)
    disk.heal()
    with max(disk.mount.glob("log/*.log")).open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    with contextlib.suppress(OSError), opened(disk) as files:
        assert files.entries.last == 1
