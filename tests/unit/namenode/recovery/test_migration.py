"""The namenode migrates metadata of an older format before it serves it, and leaves a newer format alone."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from dfslib.errors import Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore.from_backup import examine
from dfslib.namenode.recovery.startup import lifecycle
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.recovery.startup.migration import Migration
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import Encoder, Header, name_of, read_header
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import CLOCK, DISK, SYSTEM
from dfslib.transfer.peer_session import PeerSession, open_peer_session
from dfslib.tree import keys, records
from dfslib.tree.create import make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.records import ClusterRecord
from dfslib.tree.transactions.engine import CHECKSUMS, Txn
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION
from dfslib.wire.positions import Position
from tests.deadline import DEADLINE_S
from tests.unit.namenode.fake_datanode import FakeDatanode
from tests.unit.namenode.nobody import NOBODY
from tests.unit.namenode.open_gate import OpenGate

CLUSTER = "c1"
LATER = FORMAT_VERSION + 1


class FullDisk:
    """The system's disk, with no free space while `is_full`."""

    is_full = False

    def __getattr__(self, name):
        return getattr(DISK, name)

    def space(self, file):
        return SimpleNamespace(f_bavail=0, f_frsize=4096) if self.is_full else DISK.space(file)


class Namenode:
    """A store and its keeper."""

    def __init__(self, folder: Path, session: PeerSession = NOBODY) -> None:
        self.engine, self.disk = LmdbEngine(folder, SYSTEM), FullDisk()
        migrate = Migration(self.engine, folder, self._write_checkpoint, self.disk, CLOCK.wall_ns).run
        self.recovery = Recovery(
            session,
            self.engine,
            self.engine.tail,
            OpenGate(),
            Registry(5, 60),
            folder,
            SYSTEM,
            migrate,
            new_cluster=False,
        )

    async def _write_checkpoint(self, about, path):
        return self.engine.read(lambda txn: write_snapshot(txn, about, path, DISK))

    async def begin(self, format: int, epoch: int = 3) -> None:
        def write(txn: Txn) -> None:
            records.put_cluster(txn, ClusterRecord(CLUSTER, 1, format, epoch))
            make_root(txn, 1)
            if format >= 5:
                txn.put(CHECKSUMS, b"")

        await self.engine.transact(write)

    @property
    def format(self) -> int:
        return self.engine.read(records.get_format)

    def snapshot(self, path: Path) -> Header:
        about = Header("checkpoint", CLUSTER, 3, 0, 0, 1)
        return self.engine.read(lambda txn: write_snapshot(txn, about, path, DISK))


def joiner(epoch: int = 3, url: str = "http://a") -> Joiner:
    return Joiner(NodeId("a"), url, CLUSTER, epoch, str(Position(epoch, 0, bytes(8), bytes(16))))


def put_files(datanode: FakeDatanode, path: Path, format: int) -> None:
    """A checkpoint of a store of the first format, and a journal of this one that goes on from it."""
    with path.open("rb") as file:
        checkpoint = read_header(file)
    datanode.files[str(name_of(checkpoint))] = path.read_bytes()
    number = checkpoint.last + 1
    record = records.encode(ClusterRecord(CLUSTER, 1, format, 3))
    header, encoder = Header("journal", CLUSTER, 3, number, number, 2, format), Encoder()
    body = encoder.header(header) + encoder.records([(number, [(keys.CLUSTER, record)])]) + encoder.end()
    datanode.files[str(name_of(header))] = body


@pytest.mark.parametrize("format", range(FIRST_FORMAT, FORMAT_VERSION))
def test_an_older_store_is_backed_up_and_migrated_in_one_commit_before_it_is_served(tmp_path, format):
    namenode = Namenode(tmp_path)

    async def work():
        await namenode.begin(format)
        before = namenode.engine.history.head.number
        await namenode.recovery.load()
        with pytest.raises(Unavailable, match="migrating"):
            await namenode.recovery.admit(joiner())
        await namenode.recovery.run_until_open()
        assert (namenode.recovery.cluster.state, namenode.format) == (State.OPEN, FORMAT_VERSION)
        assert namenode.engine.history.head.number == before + 1
        assert namenode.engine.read(lambda txn: list(check(txn))) == []
        backup = examine(tmp_path / f"format-{format}.backup").header
        assert (backup.format, backup.last) == (format, before)

    asyncio.run(work())
    namenode.engine.close()


def test_a_migration_waits_for_free_space_and_changes_nothing_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle, "_AGAIN_S", 0.01)
    namenode = Namenode(tmp_path)

    async def work():
        await namenode.begin(FIRST_FORMAT)
        await namenode.recovery.load()
        namenode.disk.is_full = True
        opening = asyncio.create_task(namenode.recovery.run_until_open())
        async with asyncio.timeout(DEADLINE_S):
            while "MiB of free space" not in namenode.recovery.detail:
                await asyncio.wait([opening], timeout=0.01)
            assert (namenode.format, list(tmp_path.glob("format-*"))) == (FIRST_FORMAT, [])
            namenode.disk.is_full = False
            await opening
        assert namenode.format == FORMAT_VERSION

    asyncio.run(work())
    namenode.engine.close()


def test_a_store_of_a_newer_format_is_refused_with_what_to_do_and_stays(tmp_path: Path) -> None:
    namenode = Namenode(tmp_path)
    asyncio.run(namenode.begin(LATER))
    with pytest.raises(Unavailable, match=f"format {LATER}.*start the version"):
        asyncio.run(namenode.recovery.load())
    assert namenode.format == LATER
    assert any("format" in problem.detail for problem in namenode.engine.read(lambda txn: list(check(txn))))
    namenode.engine.close()


def test_copies_of_a_newer_format_are_not_restored_nor_older_ones_in_their_place(tmp_path: Path) -> None:
    source = Namenode(tmp_path / "source")
    asyncio.run(source.begin(FIRST_FORMAT))
    source.snapshot(tmp_path / "copy")
    source.engine.close()

    async def work() -> None:
        async with AsyncExitStack() as stack:
            datanode = await stack.enter_async_context(FakeDatanode("a").running())
            session = await stack.enter_async_context(open_peer_session())
            put_files(datanode, tmp_path / "copy", LATER)
            before = dict(datanode.files)
            empty = Namenode(tmp_path / "empty", session)
            await empty.recovery.load()
            with pytest.raises(Unavailable):
                await empty.recovery.admit(joiner(url=datanode.url))
            with pytest.raises(Unavailable, match=f"format {LATER}.*start the version"):
                await empty.recovery.restore(None)
            assert empty.recovery.cluster.state is State.WAITING
            assert empty.engine.read(records.get_cluster) is None
            assert datanode.files == before
            put_files(datanode, tmp_path / "copy", FIRST_FORMAT)  # an older one is restored, and migrated
            await empty.recovery.restore(None)
            assert (empty.recovery.cluster.state, empty.format) == (State.OPEN, FORMAT_VERSION)
            empty.engine.close()

    asyncio.run(work())
