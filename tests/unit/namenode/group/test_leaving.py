"""A Raft log is given up only once the store has all of it. A failed attempt leaves the folder a working member."""

from __future__ import annotations

import errno
import os

import pytest

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.replication.group.leaving import give_up_log, leave_group
from dfslib.namenode.replication.raft.core import HardState, Write
from dfslib.namenode.replication.raft.entries import Base
from dfslib.namenode.replication.raft.log import LogFiles
from dfslib.namenode.store.environment import DATA, own_folder
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, SYSTEM
from tests.unit.namenode.group.test_alone import KEY, a_member


@pytest.fixture
def member(tmp_path):
    return a_member(tmp_path / "member")


def assert_completes(member):
    assert give_up_log(member.path, SYSTEM)
    assert not list(member.path.glob("group*"))
    engine = LmdbEngine(member.path, SYSTEM)
    found = engine.read(lambda txn: txn.get(KEY))
    engine.close()
    assert found == b""


@pytest.mark.parametrize("leave", [give_up_log, leave_group])
def test_the_log_of_a_running_namenode_is_not_touched(member, leave):
    being_begun = member.log / f"{9:020}.log"
    being_begun.touch()
    lock = own_folder(member.path)
    with pytest.raises(Unavailable):
        leave(member.path, SYSTEM)
    os.close(lock)
    assert being_begun.exists()
    assert_completes(member)


def test_the_log_stays_if_the_store_cannot_be_written(member, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(FollowerStore, "apply", full)
        with pytest.raises(OSError, match="No space"):
            give_up_log(member.path, SYSTEM)
    assert member.is_member()
    assert_completes(member)


@pytest.mark.parametrize("has_later_commits", [True, False])
def test_the_log_stays_if_the_store_lacks_commits_from_before_it(member, has_later_commits):
    if not has_later_commits:
        files = LogFiles(member.log, member.id, DISK)
        files.take(Write(HardState(1), Base(5, 1, 4, files.entries.members), True, [], ()))
        files.close()
    (member.path / DATA).unlink()
    with pytest.raises(InputOutput, match="lacks commits"):
        give_up_log(member.path, SYSTEM)
    assert member.is_member()


def test_a_log_that_an_earlier_release_has_renamed_is_applied(member):
    member.log.rename(member.path / "group.left")
    assert_completes(member)
