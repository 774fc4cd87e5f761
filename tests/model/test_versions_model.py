"""Random removals, replacements and truncations, against a list of what each name held before.

The versions must equal that list while snapshots come and go and data moves between blocks, and the snapshots must not
notice them. A week later, nothing may be left.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict

import pytest

from dfslib.model import ROOT, FileType
from dfslib.namenode.history.schedules.retention import HOUR_NS
from dfslib.namenode.history.version_expiry import VersionExpiry
from dfslib.transfer import block_source
from dfslib.tree import extents, keeping, keys, records, unlink, versions, xattr
from dfslib.tree.link import link
from dfslib.tree.rename import rename
from dfslib.tree.transactions.engine import prefix_end
from tests.interleaving import chance
from tests.model.test_snapshots_model import World

LATEST, DAY_NS = 2, 10**8


class VersionWorld(World):
    def __init__(self, dice):
        super().__init__(dice)
        self.is_on = True
        self.expected = defaultdict(list)
        """By directory and name, oldest first: the time, the inode, and what it held or None if that may change."""
        self.expiry = VersionExpiry(self.engine, lambda: self.now_ns)

    async def change(self, fn):
        def keeping_versions(txn):
            outer = keeping.KEEPER.set(keeping.Keeper(txn, versions.Author(), self.now_ns, False, lambda _: self.is_on))
            try:
                return fn(txn)
            finally:
                keeping.KEEPER.reset(outer)

        return await super().change(keeping_versions)

    def held_by(self, txn, attr):
        return attr.type, attr.size, attr.uid, xattr.list_xattrs(txn, attr.ino), self.bytes_of(txn, attr)

    def entries_at(self, txn, parent, name):
        """Return the place, the inode and the content of an entry and of everything below it."""
        if (dentry := records.get_dentry(txn, parent, name)) is None:
            return []
        attr = records.get_attr(txn, dentry.ino)
        may_change = not attr.is_dir and (attr.nlink > 1 or attr.ino in self.open)
        below = [
            one for child, _ in records.scan_dentries(txn, attr.ino) for one in self.entries_at(txn, attr.ino, child)
        ]
        return [((parent, name), attr.ino, None if may_change else self.held_by(txn, attr)), *below]

    def expect(self, entries):
        for place, ino, held in entries:
            made = [*self.expected[place], (self.now_ns, ino, held)]
            firsts = {one[0] // DAY_NS: one for one in reversed(made)}.values()
            self.expected[place] = [one for one in made if one in made[-LATEST:] or one in firsts]
            for one in made:
                if one not in self.expected[place]:
                    self.forget_below(one[1])

    def forget_below(self, directory):
        for place in [one for one in self.expected if one[0] == directory]:
            for _, ino, _ in self.expected.pop(place):
                self.forget_below(ino)

    async def change_names(self):
        one, other, ino = self.name(), self.name(), self.file()
        if self.dice.random() < 0.1 and ino != ROOT:
            self.open ^= {ino}
        if self.dice.random() < 0.15:
            await self.change(lambda txn: link(txn, ino, *one, self.now_ns))
            return
        is_rename = self.dice.random() < 0.4

        def remove(txn):
            entries = self.entries_at(txn, *one)
            if not is_rename:
                unlink.detach(txn, *one, self.now_ns)
            elif [rename(txn, other, one, self.now_ns).ino] == [entry[1] for entry in entries[:1]]:
                return []  # two names of one file
            return entries

        self.expect(await self.change(remove) or [])

    async def empty(self):
        while await self.change(lambda txn: unlink.reap(txn, 3, self.now_ns)):
            pass  # or a link in a removed tree would get its versions in the opposite order
        file = self.pick(FileType.FILE)[1]

        def truncate(txn):
            places, held = list(records.scan_names(txn, file.ino)), self.held_by(txn, file)
            keeping.truncate(txn, file.ino, 0, self.now_ns)
            return [(place, 0, None if index else held) for index, place in enumerate(places) if file.size]

        self.expect(await self.change(truncate) or [])

    async def verify(self):
        while await self.change(lambda txn: unlink.reap(txn, 3, self.now_ns)):
            await super().verify()
        await self.expiry.run_once()
        await super().verify()
        self.engine.read(self.compare_versions)

    def compare_versions(self, txn):
        found, parent = defaultdict(list), 0
        while (parent := versions.next_parent(txn, parent)) is not None:
            for one in versions.scan_directory(txn, parent):
                found[one.parent, one.name].insert(0, one)
        assert {place: [one.time_ns for one in some] for place, some in found.items()} == {
            place: [one[0] for one in some] for place, some in self.expected.items() if some
        }
        for place, some in found.items():
            for version, (_, _, held) in zip(some, self.expected[place], strict=True):
                if held is not None:
                    attr = versions.attr_of(txn, version)
                    names = xattr.list_xattrs(self.as_named(txn, attr), attr.ino) if version.owns_inode else None
                    xattrs = dict(version.xattrs) if names is None else names
                    assert (attr.type, attr.size, attr.uid, xattrs, self.bytes_of(txn, attr)) == held

    @staticmethod
    def as_named(txn, attr):
        """Return a transaction in which a sealed file can be read."""

        class Named:
            scan = txn.scan

            def get(self, key):
                return records.encode(attr) if key == keys.inode(attr.ino) else txn.get(key)

        return Named()

    async def wait(self, hours):
        for _ in range(hours):
            self.now_ns += HOUR_NS
            await self.expiry.run_once()

    async def finish(self):
        await self.wait(6 * 24)
        await self.verify()
        await self.wait(2 * 24)
        self.expected.clear()
        self.is_on = False
        await self.verify()
        await super().finish()
        left = self.raw.read(lambda txn: [key for key, _ in txn.scan(b"K", prefix_end(b"K"))])
        assert set(left) <= {keys.AGE_CLOCK}


async def story(world, with_projects):
    await world.parts.begin()
    weights = {
        world.create: 20, world.write: 20, world.cut: 3, world.empty: 4, world.change_names: 16,
        world.change_attributes: 5, world.background: 20, world.take: 3, world.remove: 3, world.verify: 2,
        world.change_projects: 3 * with_projects, world.mark: 6 * with_projects,
    }  # fmt: skip
    for act in world.dice.choices(list(weights), list(weights.values()), k=400):
        await act()
    await world.verify()
    await world.finish()


@pytest.mark.parametrize("number", [*range(2), *(pytest.param(one, marks=pytest.mark.slow) for one in range(2, 60))])
def test_versions_equal_what_was_removed(number, monkeypatch):
    world = VersionWorld(chance())
    monkeypatch.setattr(block_source, "read_block", world.parts.read_block)
    monkeypatch.setattr(extents, "_PAGE_EXTENTS", 4)
    monkeypatch.setattr(keeping, "LATEST", LATEST)
    monkeypatch.setattr(keeping, "_DAY_NS", DAY_NS)
    asyncio.run(story(world, with_projects=number % 2))
