"""Random changes in and around a versioned bucket, against a list of each key's versions.

The list is derived from the files before and after each change. Listings must show it, page by page, and an id must
never give other bytes, while snapshots and projects come and go, trees are rolled back and data moves between blocks.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count

import pytest

from dfslib.errors import DfsError, Exists, IsDeleteMarker, NoSuchVersion
from dfslib.model import ROOT, FileType
from dfslib.namenode.api.http.history.versions import by_names
from dfslib.namenode.api.s3 import calls, version_listing
from dfslib.namenode.history.schedules.retention import HOUR_NS
from dfslib.namenode.history.snapshots import restoring
from dfslib.namenode.history.snapshots.restoring import Restore
from dfslib.namenode.history.version_expiry import VersionExpiry
from dfslib.namenode.operations.by_path.changes import Move, Put
from dfslib.namenode.operations.by_path.contents import Content
from dfslib.namenode.operations.by_path.literal import object_or_new, place_of
from dfslib.namenode.operations.by_path.versioned import object_at
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import ANYBODY
from dfslib.namenode.operations.service import Service
from dfslib.transfer import block_source
from dfslib.tree import buckets, content, extents, keeping, keys, object_index, object_versions, records, unlink
from dfslib.tree.create import make_directories
from dfslib.tree.descriptions import describe
from dfslib.tree.lookup import TreePath, find, resolve
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.transactions.engine import prefix_end
from dfslib.wire import objects as wire
from dfslib.wire.bucket_config import BucketConfig, Versioning
from dfslib.wire.snapshots import RestoreMode
from tests.interleaving import chance
from tests.model.test_snapshots_model import NAMES, World

BUCKET = "bucket"


@dataclass
class Expected:
    """A version. `held` is its size, bytes and ETag, or None for a marker. A new id is taken from the next listing."""

    id: str | None
    held: tuple | None
    time_ns: int = 0
    is_draft: bool = False


class Call(Operation, frozen=True):
    fn: object

    def run(self, txn, now_ns):
        self.fn(txn)
        return Done(None)


class BucketWorld(World):
    def __init__(self, dice):
        super().__init__(dice)
        self.is_on = dice.random() < 0.7
        self.service = Service(self.engine, lambda: self.now_ns, count().__next__, keeps_versions=lambda _: self.is_on)
        self.expiry = VersionExpiry(self.engine, lambda: self.now_ns)
        self.status = None
        self.top = ROOT
        self.expected = defaultdict(list)
        """By key, newest first."""
        self.ids = set()

    async def begin(self):
        await self.parts.begin()
        self.top = await self.engine.transact(lambda txn: make_directories(txn, [b"a"] * self.dice.randrange(3), 1))
        await self.engine.transact(lambda txn: buckets.put_link(txn, BUCKET, self.top))

    def files(self):
        def read(txn):
            found, waiting = {}, [(b"", self.top)]
            while waiting:
                prefix, directory = waiting.pop()
                for entry in records.scan_entries(txn, directory):
                    if entry.attr.is_dir:
                        waiting.append((prefix + entry.name + b"/", entry.attr.ino))
                    elif entry.attr.type is FileType.FILE:
                        found[prefix + entry.name] = entry.attr.ino, entry.attr.version, self.held_by(txn, entry.attr)
            return found

        return self.engine.read(read)

    def held_by(self, txn, attr):
        return attr.size, self.bytes_of(txn, attr), describe(txn, attr).etag

    async def change(self, fn, emptied=0):
        results = []
        await self.run(Call(lambda txn: results.append(fn(txn)) or self.require_bucket(txn)), emptied)
        return results[-1] if results and self.has_succeeded else None

    @property
    def has_versions(self):
        return self.status is not None and any(self.expected.values())

    def require_bucket(self, txn):
        """Keep the bucket while nothing else refuses its removal."""
        if not self.has_versions and buckets.find_bucket(txn, BUCKET) is None:
            raise Exists

    async def run(self, operation, emptied=0):
        self.now_ns += self.dice.choice([10**6] * 9 + [40 * 10**9])
        before, self.has_succeeded = self.files(), False
        with suppress(DfsError):
            await self.service.run(operation, Context())
            self.has_succeeded = True
        after = self.files()
        for key in before.keys() | after.keys():
            old, new = before.get(key), after.get(key)
            if old is None or new is None or old[:2] != new[:2]:
                is_in_place = old is not None and new is not None and old[0] == new[0]
                self.expect(key, new and new[2], is_in_place, is_in_place and old[0] == emptied)
        return before

    def expect(self, key, held, is_in_place=False, is_emptied=False):
        versions = self.expected[key]
        if self.status is None:
            versions[:] = [Expected("null", held)] if held else []
            return
        if is_in_place and versions[0].is_draft:
            is_recent = self.now_ns - versions[0].time_ns < object_versions.SETTLED_NS
            if not versions[0].held[0] or (is_recent and not is_emptied):
                del versions[0]
        is_null = self.status is Versioning.SUSPENDED
        versions[:] = [one for one in versions if not (is_null and one.id == "null")]
        for one in versions:
            one.is_draft = False
        versions.insert(0, Expected("null" if is_null else None, held, self.now_ns, is_in_place))

    def key(self):
        known = sorted(key for key, some in self.expected.items() if some)
        if known and self.dice.random() < 0.7:
            return self.dice.choice(known)
        return b"/".join(self.dice.choices(NAMES, k=self.dice.randrange(1, 4)))

    async def configure(self):
        while await self.change(lambda txn: unlink.reap(txn, 99, self.now_ns)):
            pass
        status = self.dice.choice([Versioning.ENABLED] * 3 + [Versioning.SUSPENDED])
        call = wire.Configure(wire.Name(BUCKET), ["versioning"], BucketConfig(versioning=status))
        await self.service.run(calls.operation_of(call, ANYBODY), Context())
        self.status = status

    async def put(self):
        source = self.pick(FileType.FILE)[1]
        pieces = self.engine.read(lambda txn: content.read_extents(txn, source.ino))
        description = wire.Description(self.dice.randbytes(16).hex())
        place = place_of(wire.Name(BUCKET, self.key()), object_or_new)
        await self.run(Put(place, Content(source.size, pieces), parents=True, description=description))

    async def delete(self):
        key = self.key()
        if key not in await self.run(calls.operation_of(wire.Delete(wire.Name(BUCKET, key)), ANYBODY)) and self.status:
            assert self.has_succeeded
            self.expect(key, None)

    async def move(self):
        source, (target, _) = self.pick(*FileType)[0], self.pick(FileType.DIRECTORY)
        if self.has_versions and len(self.copy_of(source)) < 20:
            await self.run(Move(by_names(source), by_names((*target, self.dice.choice(NAMES)))))

    async def empty(self):
        ino = self.file()
        await self.change(lambda txn: keeping.truncate(txn, ino, 0, self.now_ns), emptied=ino)

    async def delete_version(self, key=None, index=None):
        self.compare_listing()
        if not (versions := self.expected[key := key or self.key()]):
            return
        doomed = versions[self.dice.choice([0, self.dice.randrange(len(versions))]) if index is None else index]
        self.now_ns += 10**6
        try:
            name = wire.Name(BUCKET, key, version_id=doomed.id)
            await self.service.run(calls.operation_of(wire.Delete(name), ANYBODY), Context())
        except Exists:  # the path of the next version is taken
            assert doomed is versions[0] and doomed.held is None and versions[1].held is not None
            return
        versions[:] = [one for one in versions if one is not doomed]
        if self.status is not None:
            with pytest.raises(NoSuchVersion):
                self.engine.read(object_at(name).attr)

    async def roll_back(self):
        if not self.copies or self.status is None:
            return
        source, _ = self.shown(self.dice.choice(list(self.copies)))

        def step(position, txn):
            restore = Restore(txn, find(txn, TreePath(source)), RestoreMode.MIRROR, None, self.now_ns)
            return restore.run(resolve(txn, TreePath(source[:-2])), position)

        position = await self.change(partial(step, None))
        while position is not None:
            position = await self.change(partial(step, position))

    async def purge(self):
        """It may take any version but a current file."""
        self.compare_listing()
        await super().purge()
        left = {(one.listed.key, one.id) for one in self.listed()}
        for key, some in self.expected.items():
            some[:] = [one for one in some if (key, one.id) in left or (one is some[0] and one.held)]

    async def wait(self, hours=30):
        for _ in range(hours // 2):
            self.now_ns += 2 * HOUR_NS
            await self.expiry.run_once()

    def listed(self, prefix=b"", delimiter=b""):
        found, start, after = [], b"", ""
        while start is not None:
            call = wire.ListVersions(wire.Name(BUCKET, prefix), delimiter, start, after, self.dice.randrange(1, 9))
            page = self.engine.read(calls.query_of(call, ANYBODY).read)
            found, start, after = found + page.versions, page.resume, page.after
        return found

    def compare_listing(self):
        found = [one for one in self.listed() if not one.listed.key.endswith(b"/")]
        rows = [(key, index, one) for key, some in sorted(self.expected.items()) for index, one in enumerate(some)]
        assert [(one.listed.key, one.is_latest, one.listed.etag) for one in found] == [
            (key, not index, one.held[2] if one.held else "") for key, index, one in rows
        ]
        for listed, (key, _, one) in zip(found, rows, strict=True):
            if one.id is None:
                assert listed.id != "null" and (key, listed.id) not in self.ids
                one.id = listed.id
                self.ids.add((key, one.id))
            assert listed.id == one.id

    async def verify(self):
        await super().verify()
        self.compare_listing()
        for key, versions in self.expected.items():
            for one in versions:
                place = object_at(wire.Name(BUCKET, key, version_id=one.id))
                if one.held is None:
                    with pytest.raises(IsDeleteMarker):
                        self.engine.read(place.attr)
                else:
                    assert self.engine.read(lambda txn, place=place: self.held_by(txn, place.attr(txn))) == one.held
        prefix, delimiter = self.key()[: self.dice.randrange(5)], self.dice.choice([b"/", b"b", b".b/"])
        rolled_up = {}
        for one in (one for one in self.listed() if one.listed.key.startswith(prefix)):
            head, found, _ = one.listed.key[len(prefix) :].partition(delimiter)
            rolled_up[(prefix + head + found, "") if found else (one.listed.key, one.id)] = None
        assert [(one.listed.key, one.id) for one in self.listed(prefix, delimiter)] == list(rolled_up)

    async def finish(self):
        """Delete every version. A week later, nothing of them may be left."""
        for key in list(self.expected):
            while self.expected[key]:
                await self.delete_version(key, -1)
        await self.verify()
        self.open.clear()
        while await self.change(lambda txn: unlink.reap(txn, 99, self.now_ns) + unlink.free_orphans(txn, 99, ())):
            pass
        await self.wait(8 * 24)
        for prefix in (keys.OBJECT_VERSIONS, keys.OBJECT_IDS, keys.OBJECT_CHARGES, keys.VERSIONS, keys.HELD):
            assert self.raw.read(lambda txn, prefix=prefix: list(txn.scan(prefix, prefix_end(prefix)))) == []
        await super().verify()


async def story(world, steps, with_projects):
    await world.begin()
    weights = {
        world.create: 8, world.write: 14, world.cut: 4, world.change_names: 10, world.change_attributes: 2,
        world.put: 10, world.delete: 5, world.delete_version: 6, world.move: 3, world.empty: 3, world.configure: 1.5,
        world.background: 14, world.take: 2, world.remove: 2, world.roll_back: 0.5, world.verify: 2, world.wait: 0.7,
        world.purge: 1, world.change_projects: 3 * with_projects, world.mark: 5 * with_projects,
    }  # fmt: skip
    for act in world.dice.choices(list(weights), list(weights.values()), k=steps):
        await act()
    await world.verify()
    await world.finish()


@pytest.mark.parametrize("number", [0, *(pytest.param(one, marks=pytest.mark.slow) for one in range(1, 40))])
def test_a_bucket_has_every_version(number, monkeypatch):
    world = BucketWorld(chance())
    monkeypatch.setattr(block_source, "read_block", world.parts.read_block)
    monkeypatch.setattr(extents, "_PAGE_EXTENTS", 4)
    monkeypatch.setattr(keeping, "LATEST", 2)
    monkeypatch.setattr(object_index, "_PIECE_BYTES", 3)
    monkeypatch.setattr(object_versions, "_REMOVED_MAX", 3)
    monkeypatch.setattr(restoring, "_ENTRIES_MAX", 3)
    monkeypatch.setattr(version_listing, "EXAMINED_MAX", 5)
    asyncio.run(story(world, 300 if number else 100, with_projects=number % 2))
