"""Random changes, snapshots and deletions of snapshots, against full copies of the tree.

Every snapshot must read as the copy that was made with it, while data moves between blocks. In the end no row, shadow
or block may be left. In half of the runs, projects come and go meanwhile.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from dfslib.errors import DfsError, NotPermitted
from dfslib.model import BLOCK_SIZE, ROOT, SNAPSHOTS, Extent, FileType
from dfslib.namenode.blocks import fragments
from dfslib.namenode.history.snapshots import differences, freeing, numbers, purging, restoring, shadows, table
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.history.snapshots.differences import Comparison
from dfslib.namenode.history.snapshots.engine import TreeEngine
from dfslib.namenode.history.snapshots.restoring import Restore, Stage
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.projects import RemoveProject, SetProject, check_change
from dfslib.namenode.quotas import marking
from dfslib.transfer import block_source
from dfslib.tree import content, extents, keys, projects, records, unlink, xattr
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.create import DEFAULT_FILE, NewInode, create, create_unnamed
from dfslib.tree.deferred import add_deferred, find_deferred
from dfslib.tree.link import link
from dfslib.tree.lookup import TreePath, find, resolve
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.transactions.engine import prefix_end
from dfslib.wire.snapshots import RestoreMode
from tests.interleaving import chance
from tests.model.namenode_parts import COPIES, Parts
from tests.model.test_projects_model import at

NAMES = [b"a", b"a.b", b"ab", b"c"]
SPAN = 300
"""Files have bytes only this close to their start and to the end of their first chunk."""


class World:
    def __init__(self, dice):
        self.dice = dice
        self.parts = Parts(Random(dice.random()))
        self.raw = self.parts.engine
        self.engine = TreeEngine(self.raw)
        self.now_ns = 10**12
        self.reserved = []
        self.open = set()
        self.has_projects = False
        self.copies = {}
        """The path and the copy of each snapshot's directory."""

    async def change(self, fn):
        def checked(txn):
            result = fn(txn)
            check_change(txn, Context())
            return result

        self.now_ns += 10**6
        with suppress(DfsError):
            return await self.engine.transact(checked)

    def copy_of(self, path=()):
        """Return the attributes, extended attributes and bytes of everything at a path, by relative path."""

        def read(txn):
            found, waiting = {}, [((), find(txn, TreePath(path), follow=False))]
            while waiting:
                below, attr = waiting.pop()
                plain = replace(attr, ino=numbers.split(attr.ino).ino, parent=0, atime_ns=0, project=0)
                found[below] = plain, xattr.list_xattrs(txn, attr.ino), self.bytes_of(txn, attr)
                entries = list(records.scan_entries(txn, attr.ino))
                assert [one.name for one in entries] == [
                    n for n in NAMES if attr.is_dir and records.get_dentry(txn, attr.ino, n)
                ]
                assert all(one.attr.parent == attr.ino for one in entries if one.attr.is_dir)
                waiting += [((*below, one.name), one.attr) for one in entries]
            return found

        return self.engine.read(read)

    def bytes_of(self, txn, attr):
        def by_offset(some):
            found = {}
            for one in some:
                holders = [self.parts.nodes[node] for node in records.used_block(txn, one.block).nodes]
                data = find_deferred(txn, one.block) or holders[0].blocks[one.block]
                found.update(enumerate(data[one.block_offset : one.block_offset + one.length], one.offset))
            return found

        whole = by_offset(content.read_extents(txn, attr.ino))
        start = self.offset()
        end = start + self.dice.randrange(1, SPAN)
        part = by_offset(content.read_range(txn, attr.ino, start, end))
        assert part == {at: byte for at, byte in whole.items() if start <= at < end}
        assert len(whole) == attr.allocated
        return whole

    def offset(self):
        return self.dice.randrange(SPAN) + (BLOCK_SIZE - SPAN // 2) * (self.dice.random() < 0.2)

    def pick(self, *types):
        """Return the path and the attributes of a random entry, or those of the root if there is none."""

        def read(txn):
            found, waiting = [], [((), records.get_attr(txn, ROOT))]
            while waiting:
                found.append(waiting.pop())
                waiting += [
                    ((*found[-1][0], one.name), one.attr) for one in records.scan_entries(txn, found[-1][1].ino)
                ]
            return self.dice.choice([one for one in found if one[1].type in types] or found[:1])

        return self.engine.read(read)

    def name(self):
        return Name(self.pick(FileType.DIRECTORY)[1].ino, self.dice.choice(NAMES))

    def file(self):
        is_open = self.open and self.dice.random() < 0.1
        return self.dice.choice(sorted(self.open)) if is_open else self.pick(FileType.FILE)[1].ino

    async def create(self):
        kind = self.dice.choice([FileType.FILE] * 4 + [FileType.DIRECTORY] * 2 + [FileType.SYMLINK])
        if not self.reserved:  # as a mount does: the number may be older than a snapshot
            self.reserved = list(range(*await self.change(lambda txn: records.reserve_inodes(txn, 5))))
        ino = self.reserved.pop() if self.dice.random() < 0.5 else 0
        new, name = NewInode(type=kind, mode=0o755, ino=ino, target=b"x" * (kind is FileType.SYMLINK)), self.name()
        await self.change(lambda txn: create(txn, *name, new, self.now_ns))

    async def create_unnamed(self):
        parent = self.name().parent
        self.open.add((await self.change(lambda txn: create_unnamed(txn, parent, DEFAULT_FILE, self.now_ns))).ino)

    async def change_projects(self):
        self.has_projects, place = True, at(self.pick(FileType.DIRECTORY)[0][:2])
        operation = self.dice.choice([SetProject, SetProject, RemoveProject])(place, list)
        await self.change(lambda txn: operation.run(txn, self.now_ns))

    async def mark(self):
        if (project := self.engine.read(projects.first_changing)) is not None:
            await self.engine.transact(partial(marking.step, project=project, limit=self.dice.randrange(1, 9)))

    async def write(self):
        ino, length = self.file(), self.dice.choice([1, 5, 80])
        offsets = [self.offset() for _ in range(self.dice.choice([1, 1, 12]))]
        data, ref = self.dice.randbytes(length * len(offsets)), None
        if self.dice.random() < 0.5:
            ref = await self.parts.writer.write(data, [], COPIES)
        block = ref.block if ref else self.parts.deferral.new_id()
        pieces = [Extent(offset, length, block, at * length) for at, offset in enumerate(offsets)]
        replaces = self.dice.random() < 0.1

        def commit(txn):
            extents.add_block(txn, ref) if ref else add_deferred(txn, block, data)
            if replaces:
                return content.replace_content(txn, ino, max(offsets) + length + 3, pieces, self.now_ns)
            return content.write_content(txn, ino, 0, pieces, self.now_ns)

        with self.parts.deferral.admit_acknowledged(len(data)):
            done = await self.change(commit)
        if ref:
            self.parts.writer.release(ref.block, ref.nodes, used=done is not None)

    async def cut(self):
        ino, other, at, to = self.file(), self.file(), self.offset(), self.offset()
        await self.change(self.dice.choice([
            lambda txn: content.truncate(txn, ino, at, self.now_ns),
            lambda txn: content.punch(txn, ino, at, at + 40, self.now_ns),
            lambda txn: content.copy_range(txn, content.Range(other, at, at + 90), ino, to, self.now_ns),
        ]))  # fmt: skip

    async def change_names(self):
        one, other, ino = self.name(), self.name(), self.file()
        if self.dice.random() < 0.1 and ino != ROOT:
            self.open ^= {ino}
        await self.change(self.dice.choice([
            lambda txn: rename(txn, one, other, self.now_ns),
            lambda txn: exchange(txn, one, other, self.now_ns),
            lambda txn: link(txn, ino, *one, self.now_ns),
            lambda txn: unlink.detach(txn, *one, self.now_ns),
        ]))  # fmt: skip

    async def change_attributes(self):
        ino, name, value = self.pick(*FileType)[1].ino, b"user." + self.dice.choice(NAMES), self.dice.randbytes(2)
        await self.change(self.dice.choice([
            lambda txn: xattr.set_xattr(txn, ino, name, value, self.now_ns),
            lambda txn: xattr.remove_xattr(txn, ino, name, self.now_ns),
            lambda txn: set_attrs(txn, ino, AttrChange(uid=value[0]), self.now_ns),
        ]))  # fmt: skip

    async def background(self):
        parts, limit = self.parts, self.dice.randrange(1, 4)
        await self.dice.choice([
            partial(self.change, lambda txn: unlink.reap(txn, limit, self.now_ns)),
            partial(self.change, lambda txn: unlink.free_orphans(txn, limit, self.open)),
            partial(self.raw.transact, freeing.free_some), partial(self.raw.transact, freeing.free_some),
            parts.deferral.run_once, parts.compaction.run_once, parts.compaction.defragment, self.collect,
        ])()  # fmt: skip

    async def collect(self):
        """Delete unused blocks at once, so that a snapshot that still needs one fails."""

        def delete(txn):
            unused = [(block, record) for block, record in records.scan_blocks(txn) if not record.live]
            for block, record in unused:
                extents.holders.delete_block(txn, block, record)

        await self.raw.transact(delete)

    async def take(self):
        path, attr = self.pick(FileType.DIRECTORY if self.dice.random() < 0.3 + self.has_projects / 2 else None)
        name, whole = self.dice.choice(NAMES), self.copy_of()
        snapshot = await self.change(lambda txn: table.take(txn, attr, name, table.Kind.NAMED, self.now_ns))
        self.copies[snapshot] = path, whole

    async def remove(self):
        if len(self.copies) > self.dice.randrange(5):
            snapshot = self.dice.choice(list(self.copies))
            await self.change(lambda txn: table.remove(txn, snapshot.generation))
            del self.copies[snapshot]

    def shown(self, snapshot):
        """Return the path at which a snapshot's directory, or all that it covers if that was removed, can be read."""
        path, whole = self.copies[snapshot]
        live = self.engine.read(lambda txn: table.path_of(txn, snapshot.root))
        if live is None:
            live = self.engine.read(lambda txn: table.path_of(txn, snapshot.project or ROOT))
            path = next(one for one, entry in whole.items() if entry[0].ino == (snapshot.project or ROOT))
        part = {one[len(path) :]: entry for one, entry in whole.items() if one[: len(path)] == path}
        return (*live.split(b"/")[1:], SNAPSHOTS, snapshot.label_with_id), part

    async def verify(self):
        for snapshot in self.copies:
            path, expected = self.shown(snapshot)
            assert self.copy_of(path) == expected
        assert self.raw.read(lambda txn: list(check(txn))) == []

    async def compare(self):
        """The differences must turn the old copy into the new one, and name nothing that is equal."""
        if not self.copies:
            return
        old = self.dice.choice(list(self.copies))
        source, before = self.shown(old)
        top = before[()][0].ino
        later = [one for one in self.copies if one.root == top and one.generation >= old.generation]
        new = self.dice.choice([None, *later])
        after = self.shown(new)[1] if new else self.copy_of(source[:-2])
        comparison, patched, seen = Comparison(top, old, new, None), dict(before), set()
        while not comparison.is_done:
            for change, text, _ in self.engine.read(comparison.step):
                path = tuple(text.split(b"/")) if text else ()
                assert (change, path) not in seen
                seen.add((change, path))
                if change == "modified":
                    assert before[path] != after[path]
                    patched[path] = after[path]
                elif change == "removed":
                    assert path in before
                    patched = {one: entry for one, entry in patched.items() if one[: len(path)] != path}
                else:
                    assert path not in patched
                    patched.update((one, entry) for one, entry in after.items() if one[: len(path)] == path)
        assert as_users_see(patched, False) == as_users_see(after, False)

    async def roll_back(self):
        if not self.copies or self.dice.random() < 0.6:
            return
        snapshot = self.dice.choice(list(self.copies))
        source, expected = self.shown(snapshot)

        def step(stage, position, txn):
            top = find(txn, TreePath(source))
            restore = Restore(txn, top, RestoreMode.MIRROR, None, self.now_ns, stage, is_in_place=True)
            position = restore.run(resolve(txn, TreePath(source[:-2])), position)
            check_change(txn, Context())
            return position

        position, stages = None, self.dice.choice([[Stage.NORMAL], [Stage.FREEING, Stage.TIGHT]])
        while stages:
            self.now_ns += 10**6
            try:
                if self.dice.random() < 0.2 and position is not None:  # its answer is lost
                    await self.engine.transact(partial(step, stages[0], position))
                if (position := await self.engine.transact(partial(step, stages[0], position))) is None:
                    del stages[0]
            except NotPermitted:  # it would remove a project that has snapshots
                assert any(one.project for one in self.copies)
                return
        found, has_links = self.copy_of(source[:-2]), not self.has_projects or bool(snapshot.project)
        assert as_users_see(found, has_links) == as_users_see(expected, has_links)
        comparison = Comparison(expected[()][0].ino, snapshot, None, None)
        while not comparison.is_done and all(found[path][0].nlink == one[0].nlink for path, one in expected.items()):
            assert self.engine.read(comparison.step) == []

    async def purge(self):
        path, _ = self.pick(*FileType)
        if self.dice.random() < 0.7:
            return
        doomed = {
            entry[0].ino
            for whole in (self.copy_of(), *(whole for one, (_, whole) in self.copies.items() if not one.project))
            for one, entry in whole.items()
            if one[: len(path)] == path and not entry[0].is_dir
        }
        for source, part in (self.shown(one) for one in self.copies if one.project):
            below = {(*source[:-2], *one): entry[0] for one, entry in part.items()}
            doomed |= {attr.ino for one, attr in below.items() if one[: len(path)] == path and not attr.is_dir}
        live, search, purged = self.copy_of(), self.engine.read(partial(purging.Search, names=path)), set()
        while not search.is_done:
            files = self.engine.read(search.step)
            search.put_back((await self.engine.transact(partial(purging.purge, files=files)))[1])
            purged.update(file.ino for file in files if file.entry)
        assert doomed <= purged
        assert self.copy_of() == live
        for _, whole in self.copies.values():
            for one in [one for one, entry in whole.items() if entry[0].ino in purged]:
                del whole[one]

    async def finish(self):
        for snapshot in self.dice.sample(list(self.copies), len(self.copies)):
            await self.change(lambda txn, one=snapshot: table.remove(txn, one.generation))
            del self.copies[snapshot]
            await freeing.free_all(self.raw)
            await self.verify()
        for name in NAMES:
            await self.change(lambda txn, name=name: unlink.detach(txn, ROOT, name, self.now_ns))
        while await self.change(lambda txn: unlink.reap(txn, 99, self.now_ns) + unlink.free_orphans(txn, 99, ())):
            pass
        await freeing.free_all(self.raw)
        await self.collect()
        for prefix in (keys.ROWS, keys.ROW_INDEX, keys.HOLES, b"S", keys.BLOCKS, keys.CHUNKS, keys.NAMES):
            assert self.raw.read(lambda txn, prefix=prefix: list(txn.scan(prefix, prefix_end(prefix)))) == []
        assert self.raw.read(lambda txn: list(shadows.scan_all(txn))) == []


def as_users_see(copy, has_links):
    """Drop what a restore need not keep. If `has_links`, replace each inode number by the first of its names."""
    first = {entry[0].ino: path for path, entry in sorted(copy.items(), reverse=True)}
    return {
        path: (replace(attr, ino=0, nlink=0, ctime_ns=0, btime_ns=0, version=0), has_links and first[attr.ino], *rest)
        for path, (attr, *rest) in copy.items()
    }


async def story(world, steps, with_projects):
    await world.parts.begin()
    weights = {
        world.create: 14, world.write: 25, world.cut: 8, world.change_names: 12, world.change_attributes: 6,
        world.background: 25, world.take: 5, world.remove: 4, world.verify: 2, world.compare: 2, world.roll_back: 1,
        world.purge: 1, world.create_unnamed: 1, world.change_projects: 4 * with_projects,
        world.mark: 8 * with_projects,
    }  # fmt: skip
    for act in world.dice.choices(list(weights), list(weights.values()), k=steps):
        await act()
    await world.verify()
    await world.finish()


def run(dice, steps, with_projects):
    world = World(dice)
    with pytest.MonkeyPatch.context() as patching:
        patching.setattr(block_source, "read_block", world.parts.read_block)
        patching.setattr(extents, "_PAGE_EXTENTS", 4)
        patching.setattr(fragments, "_SAVED_MIN", 2)
        patching.setattr(differences, "_STEP", 2)
        patching.setattr(freeing, "_STEP", 3)
        patching.setattr(purging, "_STEP", 2)
        patching.setattr(purging, "_NAMES_MAX", 2)
        patching.setattr(restoring, "_ENTRIES_MAX", 3)
        asyncio.run(story(world, steps, with_projects))


@pytest.mark.parametrize("number", [*range(4), *(pytest.param(one, marks=pytest.mark.slow) for one in range(4, 100))])
def test_snapshots_equal_full_copies(number):
    run(chance(), 400, with_projects=number % 2)
