"""A store takes another one's place: wherever that is broken off, there is one of the two, and it is whole."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_file import verify_at_rest
from dfslib.runtime.system import DISK, EXECUTOR
from dfslib.tree.transactions.engine import Txn, Writes
from tests.fixtures.logs import FakeSharedLog

CALLS = ["close", "fsync", "open", "rename", "unlink"]


class Died(BaseException):
    pass


@pytest.fixture
def commits(tmp_path: Path) -> list[tuple[int, Writes]]:
    """Of the store in `newer`."""
    made: list[tuple[int, Writes]] = []

    def write(txn: Txn) -> None:
        txn.put(b"%d" % txn.number, bytes(5000))

    engine = FakeSharedLog(lambda *commit: made.append(commit)).lead(tmp_path / "newer")
    for _ in range(9):
        asyncio.run(engine.transact(write))
    engine.close()
    return made


def dying(call: Callable[..., Any], died: Callable[[], bool]) -> Callable[..., Any]:
    def die(*args: Any, **named: Any) -> Any:
        if died():
            raise Died
        return call(*args, **named)

    return die


def test_a_store_or_the_one_that_takes_its_place_is_there_at_any_moment(
    tmp_path: Path, commits: list[tuple[int, Writes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    found = []
    for calls in range(100):
        folder, incoming = tmp_path / f"{calls}", tmp_path / f"{calls}" / "incoming"
        store = FollowerStore(folder, DISK, EXECUTOR)
        store.open()
        for commit in commits[:3]:
            store.apply(*commit)
        incoming.mkdir()
        shutil.copy(tmp_path / "newer" / DATA, incoming)
        done: list[None] = []

        def died(done: list[None], calls: int) -> bool:
            """Nothing more happens, whatever is tried."""
            done.append(None)
            return len(done) > calls

        with monkeypatch.context() as patch:
            for name in CALLS:
                patch.setattr(os, name, dying(getattr(os, name), partial(died, done, calls)))
            try:
                store.replace(incoming)
            except Died:
                is_broken_off = True
            else:
                is_broken_off = False
        store.close()
        verify_at_rest(folder)
        again = FollowerStore(folder, DISK, EXECUTOR)
        again.open()
        found.append(again.history.head.number)
        for commit in commits[found[-1] :]:
            again.apply(*commit)
        again.close()
        if not is_broken_off:
            break
    assert set(found) == {3, 9}
    assert found == sorted(found)
