"""The bounds and invariants of volume records."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from dfslib.errors import NoSpace, NotPermitted, Stale, VolumeHeld
from dfslib.namenode.history.snapshots.engine import TreeEngine
from dfslib.namenode.operations.principal import ANYBODY
from dfslib.namenode.operations.volumes import changes, joining, listing
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import keys, volumes
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import make_root
from dfslib.tree.export_places import place_export
from dfslib.tree.exports import ExportRecord
from dfslib.tree.fsck.volume_check import check_volumes
from dfslib.wire.volumes import JoinVolume, VolumeOptions, volume_id
from tests.fixtures.memory_engine import MemoryEngine


class Store:
    def __init__(self):
        self.engine = TreeEngine(MemoryEngine(EXECUTOR))
        self.now_ns = 0
        self.change(lambda txn: make_root(txn, 1))

    def change(self, run):
        return asyncio.run(self.engine.transact(run))

    def run(self, kind, name, *fields):
        self.now_ns += 1
        return self.change(lambda txn: kind(volume_id(name), ANYBODY, *fields).run(txn, self.now_ns))

    def create(self, name, **options):
        self.run(changes.CreateVolume, name, VolumeOptions(**options), list)

    def join(self, name, generation):
        """Join in a session that has already ended."""
        return self.change(lambda txn: joining.join(ANYBODY, JoinVolume(name, "host"), generation, txn, "ended"))

    def names(self):
        return self.engine.read(lambda txn: [one.id.name for one in volumes.scan_volumes(txn)])

    def problems(self):
        return self.engine.read(lambda txn: list(check_volumes(txn)))


@pytest.fixture
def store():
    return Store()


def test_oldest_removed_volume_gives_way_at_the_limit(store, monkeypatch):
    monkeypatch.setattr(changes, "VOLUMES_MAX", 3)
    for name in "abc":
        store.create(name)
    with pytest.raises(NoSpace):
        store.create("d")
    for name in "ba":
        store.run(changes.RemoveVolume, name, False)
    store.create("d")
    assert store.names() == ["a", "c", "d"]


def test_lapsed_uses_are_bounded(store):
    store.create("v", access="shared")
    for generation in range(1, 151):
        store.join("v", generation)
    assert [use.generation for use in store.engine.read(volumes.scan_uses)] == list(range(50, 151))


def test_exclusive_access_leaves_one_lapsed_writer(store):
    store.create("v", access="shared")
    for generation in (1, 2, 3):
        store.join("v", generation)
    store.run(changes.SetVolume, "v", "exclusive", None, None, list)
    assert [use.generation for use in store.engine.read(volumes.scan_uses)] == [3]
    assert store.problems() == []


def test_volumes_in_an_export_conflict_only_if_their_paths_overlap(store):
    store.change(lambda txn: place_export(txn, ExportRecord("node", b"/nas"), AttrChange(), 1))
    for name, subdir in (("a", "/nas/a"), ("b", "/nas/b"), ("inner", "/nas/a/inner")):
        store.create(name, subdir=subdir)
    for generation, name in enumerate(("a", "b", "inner"), 1):
        store.join(name, generation)
    assert [use.volume.name for use in store.engine.read(volumes.scan_uses)] == ["b", "inner"]
    with pytest.raises(NotPermitted, match="in an export"):
        store.run(changes.RemoveVolume, "b", True)


def test_listing_continues_across_pages(store, monkeypatch):
    monkeypatch.setattr(listing, "_PAGE", 2)
    for name in ("a", "ab", "b"):
        store.create(name)

    def page(after):
        return store.engine.read(lambda txn: listing.Describer(txn, ANYBODY, ()).page(None, after, removed=False))

    assert ([one.name for one in page(None).volumes], page(None).next) == (["a", "ab"], volume_id("ab").path)
    assert [one.name for one in page(volume_id("ab")).volumes] == ["b"]


def test_unfinished_clone_cannot_be_mounted_and_ends_once(store):
    store.create("v")
    for _ in range(2):  # as after an interruption
        store.run(changes.BeginClone, "copy", volume_id("v"), None, VolumeOptions())
    with pytest.raises(VolumeHeld, match="being cloned"):
        store.join("copy", 1)
    cloning = store.engine.read(lambda txn: volumes.find_volume(txn, volume_id("copy"))).cloning
    store.run(changes.FinishClone, "copy", cloning)
    store.join("copy", 1)
    with pytest.raises(Stale):
        store.run(changes.FinishClone, "copy", cloning)


@pytest.mark.parametrize(
    ("damage", "found"),
    [
        (lambda txn, use: volumes.put_use(txn, replace(use, generation=2)), "2 holders"),
        (lambda txn, use: volumes.put_use(txn, replace(use, claims=False)), "access mode"),
        (lambda txn, use: txn.delete(keys.volume(*use.volume)), "outlived"),
    ],
)
def test_fsck_finds_damage(store, damage, found):
    store.create("v")
    use = store.join("v", 1)
    assert store.problems() == []
    store.change(lambda txn: damage(txn, use))
    assert found in repr(store.problems())
