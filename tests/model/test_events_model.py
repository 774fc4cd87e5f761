"""Who does again what events tell has the tree, whatever was done to it and however it was grouped."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest

from dfslib.errors import DfsError
from dfslib.model import ROOT, Attr, FileType, InodeId
from dfslib.namenode.api.events.app import concerns
from dfslib.namenode.api.events.changes import encode_changes
from dfslib.namenode.api.events.deriving import Event, Kind, derive_next
from dfslib.namenode.api.events.event_store import LAST, EventCursor, EventStore
from dfslib.namenode.api.events.names import Names
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, EXECUTOR, SYSTEM
from dfslib.tree import content, records
from dfslib.tree.attrs import AttrChange, note_access, set_attrs
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.link import link
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.unlink import detach, free_orphans, reap, rmdir, unlink

NAMES = [b"a", b"b", b"c\n", b"\xff"]
ROUNDS = 300
Tree = dict[bytes, tuple[InodeId, int]]
"""By path: the inode, and its version."""


def below(txn: ReadTxn, directory: InodeId, path: bytes) -> Iterator[tuple[bytes, Attr]]:
    for entry in records.scan_entries(txn, directory):
        yield path + b"/" + entry.name, entry.attr
        if entry.attr.is_dir:
            yield from below(txn, entry.attr.ino, path + b"/" + entry.name)


def tree(txn: ReadTxn) -> Tree:
    return {path: (attr.ino, attr.version) for path, attr in below(txn, ROOT, b"")}


def some_change(txn: Txn, random: Random, now: int) -> None:
    """One of a program's calls, at places that may be wrong for it."""
    directories = [ROOT, *(attr.ino for attr in records.scan_attrs(txn) if attr.is_dir)]  # also those cut off
    one, other = (Name(random.choice(directories), random.choice(NAMES)) for _ in range(2))
    dentry = records.get_dentry(txn, *one)
    ino = dentry.ino if dentry else InodeId(99_999)
    calls: list[Callable[[], object]] = [
        lambda: create(txn, *one, NewInode(type=FileType.DIRECTORY, mode=0o755), now),
        lambda: create(txn, *one, NewInode(type=FileType.FILE, mode=0o644), now),
        lambda: content.truncate(txn, ino, random.randrange(9), now),
        lambda: set_attrs(txn, ino, AttrChange(mode=random.randrange(0o777)), now),
        lambda: note_access(txn, ino, now),
        lambda: link(txn, ino, *other, now),
        lambda: unlink(txn, *one, now),
        lambda: rmdir(txn, *one, now),
        lambda: detach(txn, *one, now),
        lambda: reap(txn, 2, now),
        lambda: free_orphans(txn, 2, frozenset()),
        *[lambda: rename(txn, one, other, now)] * 3,
        lambda: exchange(txn, one, other, now),
    ]
    random.choice(calls)()


def follow(found: Tree, event: Event) -> None:
    """Do it again."""

    def take(path: bytes) -> Tree:
        return {at[len(path) :]: found.pop(at) for at in list(found) if at == path or at.startswith(path + b"/")}

    if event.kind in (Kind.CREATED, Kind.CHANGED):
        assert (event.path in found) == (event.kind is Kind.CHANGED) or not event.path
        if event.path:
            assert event.version is not None
            found[event.path] = event.ino, event.version
        return
    moved = take(event.path if event.kind is Kind.DELETED else event.old_path or b"")
    assert moved, "what is told of is there"
    if event.kind is Kind.DELETED:
        return
    replaced = take(event.path)
    found.update({event.path + rest: value for rest, value in moved.items()})
    if event.kind is Kind.EXCHANGED:
        assert event.old_path is not None
        found.update({event.old_path + rest: value for rest, value in replaced.items()})


@pytest.mark.parametrize("seed", range(30))
def test_events_lead_from_one_tree_to_the_next(tmp_path: Path, seed: int, monkeypatch) -> None:
    monkeypatch.setattr("dfslib.namenode.api.events.deriving._ROUND_BYTES", 0 if seed % 2 else 1 << 20)
    random = Random(seed)
    engine, kept = LmdbEngine(tmp_path / "db", SYSTEM), EventStore(tmp_path / "kept", DISK, EXECUTOR)
    now = iter(range(1, 1 << 30))

    def steps(txn: Txn) -> None:
        for _ in range(random.choice([1, 1, 2, 3])):
            some_change(txn, random, next(now) * 1000)
            txn.end_step()

    async def change() -> None:
        with suppress(DfsError):
            await engine.transact(steps)

    async def main() -> None:
        await engine.transact(lambda txn: make_root(txn, 1))
        for _ in range(20):
            await change()
        cursor, engine.tail.annotate = engine.tail.cursor(engine.history.head.number), encode_changes
        names = Names(engine.history.head.number)
        kept.begin(engine.history.head.number, engine.history.head.chain)
        place = EventCursor(engine.history.head.number, LAST)
        mirror = engine.read(tree)
        corner = {path: value for path, value in mirror.items() if path.startswith(b"/a/b")}
        for _ in range(ROUNDS // 5):
            before = engine.history.head.number
            for _ in range(random.randint(1, 3)):  # the metadata is then several commits ahead of the events
                await asyncio.gather(*(change() for _ in range(random.randint(1, 4))))
            if engine.history.head.number == before:
                continue
            while kept.done < engine.history.head.number:
                kept.add(engine.read(partial(derive_next, cursor, names)))
                cursor.advance(kept.done)
            from_nowhere = False
            while page := kept.read(place, random.randint(1, 5)):
                for _, event in page.events:
                    from_nowhere |= event.kind is Kind.MOVED and event.old_path is None
                    if not from_nowhere:
                        follow(mirror, event)
                there = engine.read(tree)
                for _, event in page.events:
                    if concerns(event, b"/a/b"):
                        corner = {path: value for path, value in there.items() if (path + b"/").startswith(b"/a/b/")}
                place = page.until
                if not page.events:
                    break
            if from_nowhere:  # there is nothing to do again: whoever is told lists it
                mirror = there
            assert mirror == there
            assert corner == {path: value for path, value in there.items() if (path + b"/").startswith(b"/a/b/")}

    asyncio.run(main())
    kept.close(sync=False)
    engine.close()
