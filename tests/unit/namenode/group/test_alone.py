"""A member that goes on alone: it has all that its log had, and ends the same wherever it is broken off."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from dfslib.namenode.replication.group import alone
from dfslib.namenode.replication.group.alone import go_on_alone
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.raft.core import HardState, Write
from dfslib.namenode.replication.raft.entries import Entry
from dfslib.namenode.replication.raft.log import LogFiles, begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.store.lmdb_engine import Leader, LmdbEngine
from dfslib.runtime.system import CHANCE, DISK, SYSTEM
from dfslib.tree import records
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.namenodes import PeerBody

OWN, *OTHERS = (PeerBody(number, f"http://127.0.0.1:{number}/", f"{number:032x}") for number in (1, 2, 3))
KEY = b"zz only in the log"


def commit(folder: Path, change: Callable[[Txn], None], leader: Leader | None = None) -> None:
    engine = LmdbEngine(folder, SYSTEM, leader=leader)
    asyncio.run(engine.transact(change))
    engine.close()


class EntryList(list):
    """A `CommitLog` that collects Raft entries."""

    is_shared = is_replayed = True

    def continues(self, record):
        return True

    def reserve(self, record, header):
        return True

    def append(self, record, written):
        super().append(Entry(len(self) + 2, 1, record.head.number, record.data))

    def trim(self, number):
        pass


def a_member(folder: Path) -> Directory:
    """Whose store lacks the last commit of its log."""
    directory = Directory.open(folder, CHANCE, DISK)
    commit(folder, lambda txn: records.begin_cluster(txn, "c" * 32, 1))
    entries = EntryList()
    shutil.copytree(folder, folder.with_name("leader"))
    commit(folder.with_name("leader"), lambda txn: txn.put(KEY, b""), Leader(entries))
    own = Peer(OWN.id, OWN.url, directory.id)
    begin(directory.log, directory.id, [own, *(Peer(one.id, one.url, one.folder) for one in OTHERS)], DISK)
    files = LogFiles(directory.log, directory.id, DISK)
    files.take(Write(HardState(1), files.entries.base, False, list(entries), ()))
    files.close()
    directory.lose(OTHERS)
    return directory


@pytest.mark.parametrize("is_done", [False, True], ids=["before", "after"])
@pytest.mark.parametrize(
    ("where", "step"),
    [(alone, "give_up_log"), (alone, "begin"), (Directory, "give_up"), (Directory, "renewed"), (Directory, "lose")],
)
def test_it_has_all_wherever_it_was_broken_off(
    where: Any, step: str, is_done: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = a_member(tmp_path / "member")
    do = getattr(where, step)

    def breaks_off(*arguments: Any) -> None:
        if is_done:
            do(*arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(where, step, breaks_off)
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(go_on_alone(member, OWN, SYSTEM))
    again = Directory.open(member.path, CHANCE, DISK)
    found = asyncio.run(go_on_alone(again, OWN, SYSTEM))

    assert found.id != member.id
    assert (found.lost, found.given_up) == ([], OTHERS)
    files = LogFiles(found.log, found.id, DISK)
    files.close()
    assert [one.name for one in files.entries.members] == [found.id]
    engine = LmdbEngine(found.path, SYSTEM)
    cluster = engine.read(records.get_cluster)
    assert cluster is not None and cluster.epoch > 0
    assert engine.read(lambda txn: txn.get(KEY)) == b""
    engine.close()
