"""The store of a namenode that follows: commit by commit the same as the leader's, and an engine's afterwards."""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.encoding import decode_writes, encode_writes
from dfslib.namenode.replication.log.port import Commit
from dfslib.namenode.replication.log.segments import segment_paths
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_check import check_file
from dfslib.namenode.store.checkpoint_format import FileName, Header
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.marker import Marker, read_marker, write_marker
from dfslib.namenode.store.quarantine import PREFIX
from dfslib.namenode.store.store_check import check_store
from dfslib.runtime.system import CLOCK, DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions import hash_chain
from dfslib.tree.transactions.engine import KEY_MAX, DamagedMetadata, Txn
from dfslib.tree.transactions.history import Lineage
from dfslib.tree.transactions.overlay import Overlay
from dfslib.version import FORMAT_VERSION
from tests.fixtures.logs import FakeSharedLog
from tests.unit.namenode.stores import CLUSTER, make_store

KEYS = [b"%d" % number for number in range(50)]
State = tuple[Lineage, dict[bytes, bytes]]


class Leader:
    """An engine whose commits are kept."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._log = FakeSharedLog()
        self.commits = self._log.commits
        self.states: dict[int, State] = {}
        self._chance = random.Random(7)
        self.open()

    def open(self) -> None:
        self.engine = self._log.lead(self.folder)
        self.states[self.engine.history.head.number] = state_of(self.engine)

    def work(self, times: int) -> None:
        """Commits of one function, and of several that wait together."""

        def change(txn: Txn) -> None:
            for key in self._chance.sample(KEYS, 5):
                if self._chance.random() < 0.3:
                    txn.delete(key)
                else:
                    txn.put(key, self._chance.randbytes(self._chance.choice([0, 3, 9000])))

        async def ask() -> None:
            await asyncio.gather(*(self.engine.transact(change) for _ in range(self._chance.choice([1, 4]))))

        for _ in range(times):
            asyncio.run(ask())
            self.states[self.engine.history.head.number] = state_of(self.engine)


def state_of(engine: LmdbEngine) -> State:
    return engine.history.head, engine.read(lambda txn: dict(txn.scan(b"", b"\xff" * KEY_MAX)))


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    made = Leader(tmp_path / "leader")
    made.work(10)
    yield made
    made.engine.close()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "follower"


def replica_of(folder: Path, *, has_log: bool = True) -> StoreReplica:
    replica = StoreReplica(folder, CLOCK.wall_ns, DISK, EXECUTOR, has_log=has_log)
    asyncio.run(replica.open())
    return replica


def state_in(folder: Path) -> State:
    engine = LmdbEngine(folder, SYSTEM)
    try:
        return state_of(engine)
    finally:
        engine.close()


def test_a_replica_has_the_same_numbers_lineage_and_keys(
    leader: Leader, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.engine.close()
    leader.open()  # another run
    leader.work(10)
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits[:7]))
    assert replica.number == 7
    asyncio.run(replica.apply(leader.commits[3:]))  # some of which are there
    assert replica.history == leader.engine.history
    with pytest.raises(Unavailable, match="in use"):
        LmdbEngine(folder, SYSTEM)
    replica.close()

    monkeypatch.setattr(hash_chain, "scan_digest", None)  # it goes on without reading everything
    engine = LmdbEngine(folder, SYSTEM)
    assert state_of(engine) == state_of(leader.engine)
    asyncio.run(engine.transact(lambda txn: txn.put(b"led", b"")))
    assert engine.history.head.number == replica.number + 1
    engine.close()


def changed(commit: Commit, change: Callable[[dict[bytes, Any]], object]) -> Commit:
    writes = dict(decode_writes(commit.data))
    change(writes)
    return Commit(commit.number, encode_writes(writes))


@pytest.mark.parametrize(
    "spoil",
    [
        lambda commits: commits[1:],
        lambda commits: [changed(commits[0], lambda writes: writes.update({b"0": b"another value"}))],
        lambda commits: [changed(commits[0], lambda writes: writes.pop(hash_chain.LINEAGE))],
        lambda commits: [Commit(commits[0].number, commits[1].data)],
        lambda commits: [Commit(commits[0].number, commits[0].data[:-1])],
    ],
    ids=["missing", "changed", "without lineage", "misplaced", "cut off"],
)
def test_what_does_not_go_on_from_the_store_is_refused(
    leader: Leader, folder: Path, spoil: Callable[[list[Commit]], list[Commit]]
) -> None:
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits[:5]))
    with pytest.raises(InputOutput, match="commit"):
        asyncio.run(replica.apply(spoil(leader.commits[5:])))
    replica.close()
    assert state_in(folder) == leader.states[5]


def test_a_store_of_another_past_is_not_gone_on_with(leader: Leader, folder: Path, tmp_path: Path) -> None:
    other = Leader(tmp_path / "other")
    other.work(12)
    other.engine.close()
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits))
    with pytest.raises(InputOutput, match="diverged"):
        asyncio.run(replica.apply(other.commits))
    replica.close()
    assert state_in(folder) == state_of(leader.engine)


def rot(folder: Path) -> None:
    rotten = (folder / DATA).read_bytes().replace(b"as written", b"as rotten!")
    with (folder / DATA).open("r+b") as file:
        file.write(rotten)


def test_commits_of_a_leader_whose_store_is_damaged_end_nobody_who_follows(leader: Leader, folder: Path) -> None:
    """They are in the log for good, and what it says that all keys add up to is wrong from then on."""
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"as written")))
    leader.engine.close()
    rot(leader.folder)
    leader.open()
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"anew")))
    leader.work(3)
    for commits in (leader.commits[:-2], leader.commits):  # it starts again in between
        replica = replica_of(folder)
        asyncio.run(replica.apply(commits))
        asyncio.run(replica.check_when_doubted())
        asyncio.run(replica.apply(commits))
        replica.close()
    assert not list(folder.glob(f"{PREFIX}*"))
    assert state_in(folder)[0].chain == leader.engine.history.head.chain
    verdict = check_store(folder, DISK, at_rest=True)
    assert (verdict.damage, verdict.is_summed) == ("", True)


@pytest.mark.parametrize("is_to_lead", [False, True])
def test_a_store_that_a_commit_shows_to_be_damaged_is_set_aside(leader: Leader, folder: Path, is_to_lead: bool) -> None:
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"as written")))
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits))
    rot(folder)
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"anew")))
    asyncio.run(replica.apply(leader.commits))  # nobody waits for all keys to be added up
    leader.work(3)
    asyncio.run(replica.apply(leader.commits))
    asyncio.run(replica.check_when_doubted())
    with pytest.raises(DamagedMetadata):
        asyncio.run(replica.require_fit_to_lead() if is_to_lead else replica.apply(leader.commits))
    assert len(list(folder.glob(f"{PREFIX}*"))) == 1


@pytest.mark.parametrize("is_to_lead", [False, True])
def test_a_store_that_has_lost_its_last_commit_is_set_aside(leader: Leader, folder: Path, is_to_lead: bool) -> None:
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits[:-2]))
    before = (folder / "data.mdb").read_bytes()
    asyncio.run(replica.apply(leader.commits[:-1]))
    asyncio.run(replica.require_fit_to_lead())
    with (folder / "data.mdb").open("r+b") as file:
        file.write(before)
    with pytest.raises(DamagedMetadata):
        asyncio.run(replica.require_fit_to_lead() if is_to_lead else replica.apply(leader.commits))
    assert len(list(folder.glob(f"{PREFIX}*"))) == 1


def test_a_snapshot_is_gone_on_from(leader: Leader, folder: Path, tmp_path: Path) -> None:
    """Made of a follower's store, and of one that an engine has."""
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits[:4]))
    snapshot = tmp_path / "snapshot"
    assert asyncio.run(replica.write_snapshot(snapshot)) == 4
    third = replica_of(tmp_path / "third")
    asyncio.run(third.install(snapshot, 4))
    assert third.number == 4
    assert not snapshot.exists()
    asyncio.run(third.apply(leader.commits))
    third.close()
    assert state_in(tmp_path / "third") == state_of(leader.engine)

    replica.close()
    engine = LmdbEngine(folder, SYSTEM)
    asyncio.run(engine.transact(lambda txn: txn.put(b"led", b"")))
    assert asyncio.run(replica.write_snapshot(snapshot)) == 5
    expected = state_of(engine)
    engine.close()
    again = replica_of(tmp_path / "again")
    asyncio.run(again.install(snapshot, 5))
    again.close()
    assert state_in(tmp_path / "again") == expected


def snapshot_of(leader: Leader, path: Path) -> int:
    verdict = asyncio.run(Checker(leader.folder).check(checkpoint=(Header("checkpoint", "", 0, 0, 0, 0), path)))
    assert verdict.damage == ""
    return verdict.number


def test_a_snapshot_is_a_checkpoint_of_its_cluster(folder: Path, tmp_path: Path) -> None:
    make_store(folder, 30)
    expected, snapshot = state_in(folder), tmp_path / "snapshot"
    with closing(replica_of(folder)) as replica:
        number = asyncio.run(replica.write_snapshot(snapshot))
    header = check_file(snapshot, FileName("checkpoint", 0, 0, number), CLUSTER)
    assert header.head == expected[0]
    with closing(replica_of(tmp_path / "other")) as other:
        asyncio.run(other.install(snapshot, number))
    assert state_in(tmp_path / "other") == expected


def test_a_snapshot_of_an_older_release_is_installed(leader: Leader, folder: Path, tmp_path: Path) -> None:
    """It is a copy of LMDB's file."""
    snapshot, number = tmp_path / "snapshot", leader.engine.history.head.number
    data = (leader.folder / DATA).read_bytes()
    with closing(replica_of(folder)) as replica:
        snapshot.write_bytes(data[: len(data) // 2])
        with pytest.raises(InputOutput, match="damaged"):
            asyncio.run(replica.install(snapshot, number))
        snapshot.write_bytes(data)
        asyncio.run(replica.install(snapshot, number))
    assert state_in(folder) == state_of(leader.engine)


def test_a_leader_writes_a_snapshot_while_it_commits(leader: Leader, folder: Path, tmp_path: Path) -> None:
    leader.engine.close()
    replica, snapshot = replica_of(leader.folder), tmp_path / "snapshot"
    replica.close()
    leader.open()
    replica.hand_over(leader.engine)
    keeps_undo = []

    async def write() -> int:
        writing = asyncio.create_task(replica.write_snapshot(snapshot))
        while not writing.done():
            await leader.engine.transact(lambda txn: txn.put(b"busy", b"%d" % txn.number))
            keeps_undo.append(leader.engine.undo.is_kept)
        return await writing

    number = asyncio.run(write())
    assert any(keeps_undo)
    with closing(replica_of(folder)) as other:
        asyncio.run(other.install(snapshot, number))
        asyncio.run(other.apply(leader.commits))
    assert state_in(folder) == state_of(leader.engine)


def test_a_damaged_store_gives_no_snapshot(leader: Leader, folder: Path, tmp_path: Path) -> None:
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"as written")))
    with closing(replica_of(folder)) as replica:
        asyncio.run(replica.apply(leader.commits))
        rot(folder)
        with pytest.raises(InputOutput, match="damaged"):
            asyncio.run(replica.write_snapshot(tmp_path / "snapshot"))
    assert not (tmp_path / "snapshot").exists()


def test_a_damaged_snapshot_replaces_nothing(leader: Leader, folder: Path, tmp_path: Path) -> None:
    snapshot = tmp_path / "snapshot"
    number = snapshot_of(leader, snapshot)
    data = snapshot.read_bytes()
    wrong = {b"0": b"never written"}  # in a file whose checksums are right
    leader.engine.read(
        lambda txn: write_snapshot(Overlay(txn, number, wrong), Header("checkpoint", "", 0, 0, 0, 0), snapshot, DISK)
    )
    forged = snapshot.read_bytes()
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits[:5]))
    for harmed in (b"", data[: len(data) // 2], data[:4000] + bytes(10) + data[4010:], forged):
        snapshot.write_bytes(harmed)
        with pytest.raises(InputOutput, match="damaged"):
            asyncio.run(replica.install(snapshot, number))
    snapshot.write_bytes(data)
    with pytest.raises(InputOutput, match="ends with commit"):
        asyncio.run(replica.install(snapshot, number + 1))
    snapshot.write_bytes(data)
    write_marker(folder, Marker("d" * 32, begun=True), DISK)
    with pytest.raises(InputOutput, match="cluster d"):
        asyncio.run(replica.install(snapshot, number))
    asyncio.run(replica.apply(leader.commits))
    replica.close()
    assert state_in(folder) == state_of(leader.engine)


def test_a_snapshot_that_lacks_what_is_here_is_refused(leader: Leader, folder: Path, tmp_path: Path) -> None:
    snapshot = tmp_path / "snapshot"
    number = snapshot_of(leader, snapshot)
    other = Leader(folder)
    other.work(number - 2)
    other.engine.close()
    replica = replica_of(folder)
    with pytest.raises(InputOutput, match="lacks this store's commit"):
        asyncio.run(replica.install(snapshot, number))
    replica.close()
    assert state_in(folder) == state_of_last(other)


def state_of_last(leader: Leader) -> State:
    return leader.states[max(leader.states)]


def test_a_large_store_that_is_suspect_is_checked_whole_before_it_follows(
    leader: Leader, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dfslib.namenode.replication.group.replica.SMALL_BYTES", 0)
    asyncio.run(leader.engine.transact(lambda txn: txn.put(b"key", b"as written")))
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits))
    replica.close()
    (folder / "crash.txt").write_text("Fatal Python error: Bus error")
    replica_of(folder).close()
    rot(folder)
    replica_of(folder).close()
    assert not list(folder.glob(f"{PREFIX}*")), "it is checked again for what is settled"
    write_marker(folder, Marker(begun=True, suspect="a bad page"), DISK)
    replica_of(folder).close()
    assert list(folder.glob(f"{PREFIX}*"))


def test_a_suspect_store_is_opened_on_a_full_disk(
    leader: Leader, folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits))
    replica.close()
    suspect = Marker(begun=True, suspect="a bad page")
    write_marker(folder, suspect, DISK)
    with patch.object(DISK, "replace_file", side_effect=OSError(errno.ENOSPC, "No space left on device")):
        replica_of(folder).close()
    assert "cannot record" in caplog.text
    assert read_marker(folder) == suspect
    replica = StoreReplica(folder, CLOCK.wall_ns, DISK, EXECUTOR, has_log=False)
    with (
        patch.object(DISK, "replace_file", side_effect=OSError(errno.EIO, "Input/output error")),
        pytest.raises(OSError, match=rf"Errno {errno.EIO}\]"),
    ):
        asyncio.run(replica.open())
    replica.close()
    assert state_in(folder) == state_of(leader.engine)


def test_a_damaged_store_is_set_aside_and_filled_by_the_others(leader: Leader, folder: Path) -> None:
    replica = replica_of(folder)
    asyncio.run(replica.apply(leader.commits))
    replica.close()
    with (folder / DATA).open("r+b") as file:
        file.truncate(3 * 4096)
    replica = replica_of(folder)
    assert replica.number == 0
    assert len(list(folder.glob(f"{PREFIX}*"))) == 1
    asyncio.run(replica.apply(leader.commits))
    replica.close()
    assert state_in(folder) == state_of(leader.engine)


def test_a_store_of_a_newer_format_is_refused_and_not_set_aside(tmp_path: Path) -> None:
    make_store(tmp_path, 8, format=FORMAT_VERSION + 1)
    segment_paths(tmp_path / "log")[-1].write_bytes(b"of a form to come")
    replica = StoreReplica(tmp_path, CLOCK.wall_ns, DISK, EXECUTOR, has_log=True)
    with closing(replica), pytest.raises(Unavailable, match="start the version"):
        asyncio.run(replica.open())
    assert not list(tmp_path.glob(f"{PREFIX}*"))
