"""Backups: a store that is filled from one, and the files while they are given or taken."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from dfslib.errors import IncompleteBody, InputOutput, InvalidArgument, Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.recovery import backup_files as files_module
from dfslib.namenode.recovery.backup_files import AT_ONCE, BackupFiles
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore import batches, filling
from dfslib.namenode.recovery.restore.from_backup import Backup, examine, lacking
from dfslib.namenode.recovery.startup.verifier import Written
from dfslib.namenode.replication.archive.branches import Branch
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import HEADER_BYTES, Header
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import CLOCK, DISK, SYSTEM
from dfslib.tree import records
from dfslib.tree.records import AdmittedRecord
from dfslib.wire.positions import Position
from tests.unit.namenode.recovery.test_filling import (
    ABOUT,
    CLUSTER,
    FILES,
    Ended,
    Mortal,
    begin,
    everything,
    fill,
    recovery_of,
    without_what_a_restore_changes,
)

NODE = NodeId("n")


@pytest.fixture
def backup(tmp_path: Path) -> Backup:
    """Of a store that knows a datanode's process."""
    engine = LmdbEngine(tmp_path / "source", SYSTEM)
    asyncio.run(engine.transact(begin))
    asyncio.run(fill(engine, range(FILES)))
    asyncio.run(engine.transact(lambda txn: records.put_admitted(txn, AdmittedRecord(NODE, "first", 1))))
    a_day_ago = CLOCK.wall_ns() - 86400 * 10**9
    engine.read(lambda txn: write_snapshot(txn, replace(ABOUT, time_ns=a_day_ago), tmp_path / "backup", DISK))
    engine.close()
    return examine(tmp_path / "backup")


def test_ended_after_each_transaction_it_becomes_no_other_cluster(
    tmp_path: Path, backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(filling, "_CLEARED_KEYS", 20)
    monkeypatch.setattr(batches, "_BATCH_KEYS", 20)
    monkeypatch.setattr(batches, "_TIMES_ALONE", 1)
    folder = tmp_path / "store"
    for transactions in range(1000):
        engine = LmdbEngine(folder, SYSTEM)
        mortal = Mortal(engine, transactions + 1)
        recovery = recovery_of(mortal, folder)
        try:
            asyncio.run(recovery.restore_from(backup))
            break
        except Ended:
            assert recovery.cluster.state is State.WAITING
            mortal.left = -1
            with pytest.raises(Unavailable):
                asyncio.run(recovery.admit(Joiner(NODE, "http://n", "", 0)))
            with pytest.raises(InvalidArgument, match="this folder to cluster c1:"):
                asyncio.run(recovery.lacking(replace(backup.header, cluster_id="c2")))
        finally:
            engine.close()
    assert transactions >= 5
    engine = LmdbEngine(folder, SYSTEM)
    found, admitted = engine.read(everything), engine.read(lambda txn: list(records.scan_admitted(txn)))
    last = engine.read(records.last_inode)
    engine.close()
    source = LmdbEngine(tmp_path / "source", SYSTEM)
    wanted = without_what_a_restore_changes(source.read(everything))
    source.close()
    assert {key for key in wanted if key not in found} == {b"a" + NODE.encode()}
    assert without_what_a_restore_changes(found).items() <= wanted.items()
    assert admitted == [], "a datanode that has started anew a hundred times since is no stranger"
    assert last > 86400 * 1000, "no inode of a day is given a second time"


@pytest.mark.parametrize(("met", "wanted"), [(0, 103), (102, 103), (500, 501)])
def test_the_epoch_is_later_than_all_that_datanodes_have_met(
    tmp_path: Path, backup: Backup, monkeypatch: pytest.MonkeyPatch, met: int, wanted: int
) -> None:
    async def no_copies(*_: object) -> list[Branch]:
        return []

    monkeypatch.setattr("dfslib.namenode.recovery.startup.lifecycle.survey", no_copies)
    engine = LmdbEngine(tmp_path / "store", SYSTEM)
    recovery = recovery_of(engine, tmp_path / "store")
    position = str(Position(met, 9, bytes(8), bytes(16)))
    for node in (Joiner(NODE, "http://n", CLUSTER, met), Joiner(NodeId("m"), "http://m", CLUSTER, 0, position)):
        with pytest.raises(Unavailable):
            asyncio.run(recovery.admit(node))
    assert bool(asyncio.run(recovery.lacking(backup.header))) == (met > ABOUT.epoch)
    asyncio.run(recovery.restore_from(backup))
    engine.close()
    assert (recovery.cluster.state, recovery.cluster.epoch) == (State.OPEN, wanted)


def test_its_folder_may_be_relative(tmp_path: Path, backup: Backup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    engine = LmdbEngine(Path("store"), SYSTEM)
    recovery = recovery_of(engine, Path("store"))
    asyncio.run(recovery.restore_from(backup._replace(path=backup.path.relative_to(tmp_path))))
    engine.close()
    assert recovery.cluster.state is State.OPEN


def test_what_it_lacks(backup: Backup) -> None:
    header = backup.header
    copies = Branch(replace(header, last=header.last + 1, head=None), frozenset(), frozenset())
    assert lacking(header, [], []) == lacking(header, [], [copies._replace(newest=header)]) == ""
    assert "without a file" in lacking(header, [], [copies])


def files_of(folder: Path, source: Path) -> tuple[BackupFiles, asyncio.Event]:
    """Whose files are made when the event is set, as copies of one."""
    ready = asyncio.Event()

    async def write(about: Header, path: Path) -> Written:
        path.write_bytes(b"begun")
        await ready.wait()
        path.write_bytes(source.read_bytes())
        return Written(about, FILES)

    return BackupFiles(folder, lambda: ABOUT, write), ready


def test_few_at_a_time_and_nothing_is_left(tmp_path: Path, backup: Backup) -> None:
    folder = tmp_path / "backups"
    folder.mkdir()
    (folder / "0").write_bytes(b"of a process that was killed")
    files, ready = files_of(folder, backup.path)
    files.begin()
    assert not folder.exists()

    async def make() -> bytes:
        async with files.made() as made:
            assert list(folder.iterdir()) == [], "it has no name any more"
            return made.file.read()

    async def run() -> None:
        making = [asyncio.create_task(make()) for _ in range(AT_ONCE)]
        await asyncio.sleep(0)
        with pytest.raises(Unavailable):
            await make()
        making[0].cancel()
        await asyncio.wait({making[0]})
        assert len(list(folder.iterdir())) == AT_ONCE - 1
        for task in making[2:]:
            task.cancel()
        await asyncio.wait(making[2:])
        ready.set()
        assert await making[1] == backup.path.read_bytes()

    asyncio.run(run())
    assert list(folder.iterdir()) == []


def test_a_store_that_cannot_be_checked_gives_none(tmp_path: Path) -> None:
    async def write(_: Header, path: Path) -> Written:
        path.write_bytes(b"begun")
        raise CheckFailed("the disk is full")

    async def run() -> None:
        async with BackupFiles(tmp_path / "backups", lambda: ABOUT, write).made():
            raise AssertionError("there is none")

    with pytest.raises(InputOutput, match="the disk is full"):
        asyncio.run(run())
    assert list((tmp_path / "backups").iterdir()) == []


def test_a_body_that_stalls_or_is_none_is_given_up(
    tmp_path: Path, backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files_module, "PIECE_S", 0.05)
    files, _ = files_of(tmp_path / "backups", backup.path)

    async def trickle() -> AsyncIterator[bytes]:
        while True:
            yield b"D"
            await asyncio.sleep(0.001)

    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield bytes(HEADER_BYTES)

    async def take(body: AsyncIterator[bytes]) -> None:
        async with files.taken(body):
            raise AssertionError("it has no end")

    with pytest.raises(IncompleteBody):
        asyncio.run(take(trickle()))
    with pytest.raises(InvalidArgument, match="not a backup"):
        asyncio.run(take(endless()))
    assert list((tmp_path / "backups").iterdir()) == []
