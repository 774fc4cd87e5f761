"""LMDB has places for 126 readers: what a read has raised holds none of them, for however long it is kept."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NoReturn

import pytest

from dfslib.errors import NotFound
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions.engine import CHECKSUMS, ReadTxn, Txn

Read = Callable[[Callable[[ReadTxn], NoReturn]], object]


def refuse(txn: ReadTxn) -> NoReturn:
    """With all that a function may have in hand."""
    get, scan = txn.get, txn.scan(b"key", b"kez")
    assert get(b"missing") is None
    raise NotFound(f"behind {next(scan)}")


def fill(txn: Txn, *, checksums: bool) -> None:
    for key in (b"key1", b"key2", *([CHECKSUMS] if checksums else [])):
        txn.put(key, b"")


def keep_refusals(read: Read) -> None:
    kept = []
    for _ in range(300):
        with pytest.raises(NotFound) as raised:
            read(refuse)
        kept.append(raised)


@pytest.fixture(params=[True, False], ids=["with checksums", "without"])
def folder(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        asyncio.run(engine.transact(partial(fill, checksums=request.param)))
    return tmp_path


@pytest.mark.parametrize("way", ["read", "read_long", "transact"])
def test_refusals_of_an_engine_hold_no_reader(folder: Path, way: str) -> None:
    with closing(LmdbEngine(folder, SYSTEM)) as engine:
        keep_refusals((lambda fn: asyncio.run(engine.transact(fn))) if way == "transact" else getattr(engine, way))


def test_refusals_of_a_follower_hold_no_reader(folder: Path) -> None:
    with closing(FollowerStore(folder, DISK, EXECUTOR)) as store:
        store.open()
        keep_refusals(store.read)
