"""Power that goes while commits are not synced, since a log has them: the store ends with the last one that was fixed,
and goes on with what the log has."""

from __future__ import annotations

import asyncio
import random
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.metadata.engine import KEY_MAX, Txn, Writes
from dfslib.namenode.metadata.history import History
from dfslib.namenode.store import fixed_commit, lmdb_engine
from dfslib.namenode.store.environment import DATA, Syncs
from dfslib.namenode.store.fixed_commit import FIXED
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import verify_at_rest
from dfslib.namenode.store.repeated_store import RepeatedStore
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from tests.children import child

PAGE = 4096
COMMITS = 60
EVERY = 7
"""So many commits are synced together, or some more."""


class Moment(NamedTuple):
    """What the kernel has of a store's files."""

    store: bytes
    fixed: bytes


class Leader:
    """An engine, the log of its group, and its files after each commit and within each sync."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.log: list[tuple[int, Writes]] = []
        self.moments: list[Moment] = []
        self.told: list[int] = []
        self.engine = LmdbEngine(folder, SYSTEM, agree=self._agree, on_fixed=self.told.append)

    def _agree(self, number: int, writes: Writes) -> None:
        self.log.append((number, writes))

    def look(self) -> None:
        files = [self.folder / DATA, self.folder / FIXED]
        self.moments.append(Moment(*(file.read_bytes() if file.exists() else b"" for file in files)))


def change(txn: Txn, number: int, chance: random.Random) -> None:
    for _ in range(20):
        txn.put(b"%d" % chance.randrange(500), chance.randbytes(chance.choice((10, 200, 9000))))
        txn.delete(b"%d" % chance.randrange(500))
    txn.put(b"last", b"%d" % number)


@pytest.fixture
def chance() -> random.Random:
    seed = random.randrange(1 << 32)
    print("seed", seed)
    return random.Random(seed)


@pytest.fixture
def leader(tmp_path: Path, chance: random.Random, monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    monkeypatch.setattr(fixed_commit, "_COMMITS", EVERY)
    monkeypatch.setattr(lmdb_engine, "_MEMTABLE_KEYS", 60)  # LMDB is given two commits at a time
    replace = DISK.replace_file

    def look_and_replace(path: Path, data: bytes) -> None:
        if leaders:
            leaders[0].look()  # the next commit is on the disk, and nothing says so yet
        replace(path, data)

    leaders: list[Leader] = []
    syncs: list[fixed_commit._Fixing] = []
    monkeypatch.setattr(DISK, "replace_file", look_and_replace)
    monkeypatch.setattr(fixed_commit._Fixing, "start", lambda sync: syncs.append(sync))
    made = Leader(tmp_path / "leader")
    leaders.append(made)
    for number in range(COMMITS):
        asyncio.run(made.engine.transact(partial(change, number=number, chance=chance)))
        made.look()
        if syncs and chance.random() < 0.4:  # it has taken as long as some commits
            syncs.pop().run()
            made.look()
    leaders.clear()
    yield made
    for sync in syncs:
        sync.run()
    made.engine.close()


def on_the_disk(moments: list[Moment], chance: random.Random) -> bytes:
    """Of each page what it was at any time since the last sync, or nothing where the file has grown."""
    first = moments[0].store
    stores = [moment.store for moment in moments]
    size = len(chance.choice(stores))
    pages = []
    for at in range(0, size, PAGE):
        found = [store[at : at + PAGE] for store in stores if at < len(store)] or [bytes(PAGE)]
        pages.append(chance.choice(found if at < len(first) else [*found, bytes(PAGE)]))
    return b"".join(pages)


def state_of(store: RepeatedStore) -> tuple[History, dict[bytes, bytes]]:
    return store.history, store.read(lambda txn: dict(txn.scan(b"", b"\xff" * KEY_MAX)))


def test_without_power_a_store_goes_back_to_its_fixed_commit_and_on_by_the_log(
    tmp_path: Path, leader: Leader, chance: random.Random
) -> None:
    assert leader.told == sorted(leader.told)
    whole = leader.engine.history
    since: list[Moment] = []
    gone_back = set()
    for count, moment in enumerate(leader.moments):
        if since and since[-1].fixed != moment.fixed:
            since = since[-1:]  # as it was when it was synced
        since.append(moment)
        if count % 5:
            continue
        folder = tmp_path / f"{count}"
        folder.mkdir()
        (folder / DATA).write_bytes(on_the_disk(since, chance))
        (folder / FIXED).write_bytes(moment.fixed)
        store = RepeatedStore(folder, DISK, EXECUTOR, Syncs.FIXED)
        store.open()
        number = store.history.head.number
        gone_back.add(number)
        _, found = state_of(store)
        assert found.get(b"last") == (b"%d" % (number - 1) if number else None)
        for commit in leader.log[number:]:
            store.repeat(*commit)
        assert store.history == whole
        store.close()
        assert not (folder / FIXED).exists()
        verify_at_rest(folder)
        LmdbEngine(folder, SYSTEM).close()
    assert len(gone_back) > 3


def test_who_still_reads_the_store_that_went_back_does_no_harm(tmp_path: Path, leader: Leader) -> None:
    """As a check that outlives its namenode for a moment: LMDB would count on from the commit that it notes in its
    locks."""
    store = RepeatedStore(tmp_path / "db", DISK, EXECUTOR, Syncs.FIXED)
    store.open()
    for commit in leader.log[: EVERY - 2]:
        store.repeat(*commit)
    read = "import lmdb, sys; reading = lmdb.open(sys.argv[1], readonly=True).begin(); print(flush=True); input()"
    command = [sys.executable, "-c", read, str(tmp_path / "db")]
    with child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout is not None
        reader.stdout.readline()
        store._has_failed = True  # else it would be closed in order
        store.close()
        again = RepeatedStore(tmp_path / "db", DISK, EXECUTOR, Syncs.FIXED)
        again.open()
        assert again.history.head.number == 0
        for commit in leader.log:
            again.repeat(*commit)
        again.close()
        reader.kill()
    verify_at_rest(tmp_path / "db")


def test_a_store_whose_fixed_commit_is_not_known_is_not_gone_on_with(tmp_path: Path, leader: Leader) -> None:
    (tmp_path / DATA).write_bytes(leader.moments[-1].store)
    (tmp_path / FIXED).write_bytes(leader.moments[-1].fixed[:-1])
    with pytest.raises(InputOutput, match="is damaged"):
        RepeatedStore(tmp_path, DISK, EXECUTOR, Syncs.FIXED).open()


def test_a_store_that_was_closed_has_all_of_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fixed_commit, "_COMMITS", 1)
    leader = Leader(tmp_path)
    for number in range(9):
        asyncio.run(leader.engine.transact(partial(change, number=number, chance=random.Random(number))))
    whole = leader.engine.history
    leader.engine.close()
    assert not (tmp_path / FIXED).exists()
    alone = LmdbEngine(tmp_path, SYSTEM)
    assert alone.history == whole
    alone.close()
