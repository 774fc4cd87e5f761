"""The exporter keeps unsynced files open, and its write verifier changes whenever writes may be lost."""

import errno
import os
from pathlib import Path

import pytest

from dfslib.export import syncs as module
from dfslib.export.syncs import FolderSyncs
from dfslib.runtime.system import EXECUTOR, SystemDisk


class Disk(SystemDisk):
    fails = False
    now_ns = 0

    def sync_file(self, fd):
        if self.fails:
            raise OSError(errno.EIO, "the disk fails")

    def time_ns(self):
        self.now_ns += 1000
        return self.now_ns


@pytest.fixture
def disk():
    return Disk()


@pytest.fixture
def start(disk, tmp_path):
    started = []

    def start():
        started.append(FolderSyncs(disk, EXECUTOR, tmp_path / "verifier"))
        return started[-1]

    yield start
    disk.fails = False
    for one in started:
        one.close()


def write(syncs, path):
    with path.open("ab", buffering=0) as file, syncs.writing(file.fileno()):
        file.write(b"data")


def sync(syncs, path):
    with path.open("rb") as file:
        syncs.sync(file.fileno())


def idle(syncs):
    for _ in range(6):
        syncs.sync_idle()


def open_files(folder):
    targets = (os.path.realpath(link) for link in Path("/proc/self/fd").iterdir())
    return sorted(Path(target).name for target in targets if target.startswith(f"{folder}/"))


@pytest.mark.parametrize("end", ["sync", "idle", "remove", "close"])
def test_a_written_file_stays_open_until_it_is_synced_or_removed(start, tmp_path, end):
    syncs, path = start(), tmp_path / "file"
    write(syncs, path)
    syncs.sync_idle()
    assert open_files(tmp_path) == ["file"]
    found = path.stat()
    ends = {
        "sync": lambda: sync(syncs, path),
        "idle": lambda: idle(syncs),
        "remove": lambda: (path.unlink(), syncs.removed(found)),
        "close": syncs.close,
    }
    ends[end]()
    assert open_files(tmp_path) == []


def test_a_sync_during_a_write_leaves_the_file_open(start, tmp_path):
    syncs, path = start(), tmp_path / "file"
    with path.open("ab") as file, syncs.writing(file.fileno()):
        sync(syncs, path)
    assert open_files(tmp_path) == ["file"]


def test_the_number_of_open_files_is_bounded(start, tmp_path, monkeypatch):
    monkeypatch.setattr(module, "_OPEN_MAX", 2)
    syncs = start()
    for name in "abac":
        write(syncs, tmp_path / name)
    assert open_files(tmp_path) == ["a", "c"]


def test_a_failed_background_sync_is_reported_by_the_next_sync_of_that_file(start, disk, tmp_path, monkeypatch):
    logged = []
    monkeypatch.setattr(module.log, "error", logged.append)
    syncs, path = start(), tmp_path / "file"
    before = syncs.verifier
    write(syncs, path)
    disk.fails = True
    idle(syncs)
    disk.fails = False
    assert (syncs.verifier != before, len(logged)) == (True, 1)
    with pytest.raises(OSError, match="did not reach the disk"):
        sync(syncs, path)
    sync(syncs, path)


@pytest.mark.parametrize(
    ("end", "is_kept"), [("stop", True), ("idle", True), ("kill", False), ("failure", False), ("reboot", False)]
)
def test_a_restart_keeps_the_verifier_only_if_all_writes_were_synced(start, disk, tmp_path, monkeypatch, end, is_kept):
    syncs, path = start(), tmp_path / "file"
    syncs.sync_idle()
    before = syncs.verifier
    write(syncs, path)
    if end == "failure":
        disk.fails = True
        with pytest.raises(OSError, match="the disk fails"):
            sync(syncs, path)
    if end == "idle":
        idle(syncs)
    elif end != "kill":
        syncs.close()
    if end == "reboot":
        monkeypatch.setattr(module, "boot_id", lambda: "another")
    assert (start().verifier == before) == is_kept
