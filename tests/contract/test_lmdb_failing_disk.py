"""LMDB on a disk that fails to write: what was committed is there when the power has been cut, and nothing goes on."""

from __future__ import annotations

import asyncio
import errno
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from dfslib.errors import DfsError, InputOutput, NoSpace, Unavailable
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, SYSTEM
from dfslib.tree.transactions.engine import Txn
from tests.cluster.harness.sick_disk import AVAILABLE, SickDisk

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not AVAILABLE, reason="only root can mount a disk that fails")]


class Committing:
    """An engine, and what it has acknowledged: one key each time, and enough beside it that the file grows."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.acknowledged: list[bytes] = []
        self.tried = 0
        self.failures: list[Exception] = []
        self.open()

    def open(self) -> None:
        self.engine = LmdbEngine(self.folder, SYSTEM)
        self.engine.on_failed = self.failures.append

    def commit(self) -> DfsError | None:
        self.tried += 1
        key = b"k%06d" % self.tried

        def write(txn: Txn, key: bytes) -> None:
            txn.put(key, key * 5000)

        try:
            asyncio.run(self.engine.transact(partial(write, key=key)))
        except DfsError as error:
            return error
        self.acknowledged.append(key)
        return None

    def kill(self) -> None:
        """Leave the files, and what the kernel has of them, as the end of the process would."""
        self.engine._failure = "killed"
        with patch("os.posix_fadvise"):
            self.engine.close()

    def found(self) -> list[bytes]:
        found = self.engine.read(lambda txn: list(txn.scan(b"k", b"l")))
        assert all(value == key * 5000 for key, value in found)
        return [key for key, _ in found]

    def found_after_power_cut(self, disk: SickDisk) -> list[bytes]:
        """It is closed then, so that the disk can be unmounted whatever a test asserts."""
        self.kill()
        disk.cut_power()
        self.open()
        found = self.found()
        self.engine.close()
        return found


def test_after_a_commit_that_failed_there_is_no_other(disk: SickDisk) -> None:
    store = Committing(disk.mount / "db")
    for _ in range(5):
        assert store.commit() is None
    disk.fail()
    while (error := store.commit()) is None:  # what the file has room for
        assert store.tried < 1000
    assert isinstance(error, Unavailable | NoSpace)
    disk.heal()
    later = [store.commit() for _ in range(5)]
    if isinstance(error, Unavailable) or store.failures:
        assert len(store.failures) == 1
        assert isinstance(later[-1], Unavailable)
    store.engine.close()
    disk.cut_power()
    store.open()
    found = store.found()
    assert [key for key in store.acknowledged if key not in found] == []
    assert store.commit() is None
    store.engine.close()


def test_what_fails_for_a_moment_is_not_believed_later(disk: SickDisk) -> None:
    """Again and again, with a new process after each failure: what was acknowledged stays."""
    store = Committing(disk.mount / "db")
    for _ in range(4):
        for _ in range(3):
            store.commit()
        disk.fail()
        for _ in range(3):
            store.commit()
        disk.heal()
        store.commit()
        store.engine.close()
        disk.cut_power()
        store.open()
        assert [key for key in store.acknowledged if key not in store.found()] == []
    store.engine.close()


def test_a_record_whose_sync_has_failed_is_on_disk_before_it_is_served(
    disk: SickDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LmdbEngine, "due_in_s", lambda _: None)  # the power goes before LMDB is given the log
    store = Committing(disk.mount / "db")
    for _ in range(3):
        assert store.commit() is None
    disk.forget_zeros()
    disk.fail()
    assert isinstance(store.commit(), Unavailable)
    store.kill()
    disk.heal()
    store.open()
    served = store.found()
    found = store.found_after_power_cut(disk)
    assert found == served
    assert found[:3] == store.acknowledged


def test_a_store_whose_first_sync_has_failed_keeps_what_the_next_process_commits(disk: SickDisk) -> None:
    store = Committing(disk.mount / "db")
    disk.fail()
    assert isinstance(store.commit(), Unavailable)
    store.kill()
    disk.heal()
    try:
        store.open()
    except InputOutput:  # ext4 is read-only after a failed write of its journal
        disk.cut_power()
        store.open()
    assert store.commit() is None
    found = store.found_after_power_cut(disk)
    assert found in ([b"k000002"], [b"k000001", b"k000002"])  # the outcome of the first commit was unknown


def test_a_record_that_was_never_synced_is_on_disk_before_it_is_served(
    disk: SickDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LmdbEngine, "due_in_s", lambda _: None)
    store = Committing(disk.mount / "db")
    for _ in range(3):
        assert store.commit() is None
    with patch.object(DISK, "sync_data", side_effect=OSError(errno.EIO, "killed before the sync")):
        assert isinstance(store.commit(), Unavailable)
    store.kill()
    store.open()
    served = store.found()
    found = store.found_after_power_cut(disk)
    assert (found, len(found)) == (served, 4)
