"""Readers reuse views of the store. Each still sees one commit, and none sees less than an earlier reader."""

import asyncio
from contextlib import closing

import pytest

from dfslib.namenode.store import committer
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.views import Views
from dfslib.runtime.system import SYSTEM


@pytest.fixture
def engine(tmp_path, monkeypatch):
    monkeypatch.setattr(committer, "_FLUSH_AFTER_S", 1e6)
    with closing(LmdbEngine(tmp_path, SYSTEM)) as engine:
        put(engine, b"first")
        yield engine


def put(engine, value):
    asyncio.run(engine.transact(lambda txn: txn.put(b"key", value)))


def get(txn):
    return txn.get(b"key")


@pytest.mark.parametrize("later", [b"buffered", bytes(5 << 20)], ids=["buffered", "flushed"])
def test_a_lent_view_is_unchanged_by_commits_and_current_when_lent_again(engine, later):
    def read(txn):
        put(engine, later)
        assert engine.read(get) == later
        return get(txn), list(txn.scan(b"key", b"kez"))

    put(engine, b"second")
    assert engine.read(read) == (b"second", [(b"key", b"second")])
    assert engine.read(lambda txn: (get(txn), engine.read(get))) == (later, later)


def test_no_older_view_is_lent_after_a_reader_has_seen_a_flush(engine, monkeypatch):
    """The reader opens LMDB's new transaction before the commit thread has retired the views."""
    views, retire, seen = engine._applier.views, Views.retire, []

    def retire_late(_):
        if not seen:
            old, other = views.take(), views.take()
            seen.append(engine.read(get))
            views.release(other)
            views.release(old)
            seen.append(engine.read(get))
        retire(views)

    monkeypatch.setattr(Views, "retire", retire_late)
    put(engine, large := bytes(5 << 20))
    assert seen == [large, large]
