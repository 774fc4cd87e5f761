"""What becomes a version, what a version records, and when it goes."""

from __future__ import annotations

import asyncio
from functools import wraps
from itertools import count

import pytest
from msgspec.structs import replace

from dfslib.errors import NotFound
from dfslib.model import PATH_MAX, ROOT, FileType
from dfslib.namenode.history.schedules.retention import DAY_NS, HOUR_NS, MINUTE_NS, WEEK_NS
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.history.snapshots.engine import TreeEngine
from dfslib.namenode.history.version_expiry import VersionExpiry
from dfslib.namenode.operations.by_path.changes import Delete, Move, Put
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.projects import MakeProjectDirectory
from dfslib.namenode.operations.queries import GetAttr, ListXattrs, OpenFile, ReadLayout
from dfslib.namenode.operations.service import Service
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, keys, projects, records, unlink, versions
from dfslib.tree.create import make_root
from dfslib.tree.deferred import find_deferred
from dfslib.tree.operations.attributes import SetAttributes, SetXattr
from dfslib.tree.operations.contents import CopyRange, Punch
from dfslib.tree.operations.mount_requests import followed, operation_of
from dfslib.tree.operations.names import Link, RemovalKind
from dfslib.tree.operations.places import ByNumber, Named
from dfslib.tree.versions import Author, Held, Reason
from dfslib.wire import session as wire
from tests.fixtures.memory_engine import MemoryEngine
from tests.unit.namenode.operations.test_crossing import at

SECOND_NS = 10**9
CLIENT = Context(who=Principal("token"), address="192.0.2.1")
MOUNT = Context(who=Principal("mount token"), session="s", address="192.0.2.2", mount="laptop:/mnt")


class Tree:
    def __init__(self):
        self.raw = MemoryEngine(EXECUTOR)
        self.engine = TreeEngine(self.raw)
        self.read = self.engine.read
        self.now_ns = 20_000 * DAY_NS + HOUR_NS
        self.service = Service(self.engine, lambda: self.now_ns, lambda: 1, keeps_versions=lambda _: True)
        self.expiry = VersionExpiry(self.engine, lambda: self.now_ns)
        self.blocks = count(1)

    async def run(self, operation, context=CLIENT):
        self.now_ns += 1000
        return (await self.service.run(operation, context)).done.attr

    async def request(self, request):
        return await self.run(operation_of(request), MOUNT)

    async def write_back(self, request, ino, replaced=wire.NOTHING, late_ns=0):
        step = wire.Step(request, self.now_ns - late_ns, ino, replaced)
        await self.run(followed([step], self.blocks.__next__, lambda _: True), MOUNT)

    async def write(self, ino, data):
        await self.write_back(wire.Write(ino, [wire.Piece(0, data)], append=True), ino)

    async def make(self, name, data=b"data", parent=ROOT):
        """Create a file on the mount, or a directory if `data` is None."""
        kind = FileType.DIRECTORY if data is None else FileType.FILE
        ino = (await self.request(wire.Create(parent, name, kind, 0o755, 0, 0))).ino
        if data:
            await self.write(ino, data)
        return ino

    async def collect(self, is_open=()):
        while await self.engine.transact(
            lambda txn: unlink.reap(txn, 99, self.now_ns) + unlink.free_orphans(txn, 99, is_open)
        ):
            pass

    async def wait(self, for_ns, step_ns=HOUR_NS):
        for _ in range(for_ns // step_ns):
            self.now_ns += step_ns
            await self.expiry.run_once()
        await self.collect()

    def versions(self, parent=ROOT):
        return self.read(lambda txn: list(versions.scan_directory(txn, parent)))

    def contents(self, parent=ROOT):
        def read(txn, version):
            found = content.read_extents(txn, versions.attr_of(txn, version).ino)
            return b"".join(find_deferred(txn, one.block)[one.block_offset :][: one.length] for one in found)

        return [(one.name, self.read(lambda txn, one=one: read(txn, one))) for one in self.versions(parent)]

    def count(self, prefix=b"\0"):
        end = b"\xff" if prefix == b"\0" else prefix + b"\xff"
        return self.raw.read(lambda txn: sum(1 for _ in txn.scan(prefix, end)))

    def problems(self):
        return [str(one) for one in self.raw.read(lambda txn: list(check(txn)))]


def on_a_tree(story):
    async def run():
        tree = Tree()
        await tree.engine.transact(lambda txn: (make_root(txn, 1), txn.put(keys.session("s"), b"")))
        await story(tree)
        assert tree.problems() == []

    @wraps(story, assigned=("__name__", "__doc__"))
    def test():
        asyncio.run(run())

    del test.__wrapped__
    return test


@on_a_tree
async def test_a_request_by_path_keeps_even_a_new_file_with_its_author(tree):
    await tree.make(b"file", b"first", directory := await tree.make(b"docs", None))
    await tree.run(Put(at("/docs/file")))
    await tree.run(Delete(at("/docs/file"), RemovalKind.FILE))
    deleted, replaced = tree.versions(directory)
    assert (deleted.reason, replaced.reason) == (Reason.DELETED, Reason.REPLACED)
    assert (deleted.path, deleted.time_ns) == (b"/docs/file", tree.now_ns)
    assert deleted.author == Author("token", None, "192.0.2.1", "")
    assert tree.contents(directory) == [(b"file", b""), (b"file", b"first")]


@on_a_tree
async def test_a_mount_records_the_calling_uid_in_requests_and_in_write_back(tree):
    inodes = {name: await tree.make(name, name) for name in (b"a", b"b", b"c", b"d", b"new")}
    tree.now_ns += MINUTE_NS
    await tree.request(wire.Unlink(ROOT, b"a", 1001))
    await tree.write_back(wire.Unlink(ROOT, b"b", 1002), inodes[b"b"])
    await tree.write_back(wire.Rename(ROOT, b"new", ROOT, b"c", caller_uid=1003), inodes[b"new"], inodes[b"c"])
    await tree.write_back(wire.SetAttr(inodes[b"d"], size=0, caller_uid=1004), inodes[b"d"])
    assert [(one.author.uid, one.reason) for one in tree.versions()] == [
        (1001, Reason.DELETED), (1002, Reason.DELETED), (1003, Reason.REPLACED), (1004, Reason.TRUNCATED),
    ]  # fmt: skip
    assert {one.author.mount for one in tree.versions()} == {"laptop:/mnt"}
    assert tree.contents() == [(name, name) for name in (b"a", b"b", b"c", b"d")]


@on_a_tree
async def test_a_file_that_lived_under_ten_seconds_on_a_mount_is_not_kept(tree):
    late = await tree.make(b"flushed late")
    for name in (b"young", b"old"):
        await tree.make(name)
    tree.now_ns += 9 * SECOND_NS
    await tree.request(wire.Unlink(ROOT, b"young"))
    tree.now_ns += 2 * SECOND_NS
    await tree.request(wire.Unlink(ROOT, b"old"))
    await tree.write_back(wire.Unlink(ROOT, b"flushed late"), late, late_ns=5 * SECOND_NS)
    assert [one.name for one in tree.versions()] == [b"old"]


@on_a_tree
async def test_a_document_that_was_just_saved_by_rename_is_not_temporary(tree):
    await tree.make(b"text", b"old")
    tree.now_ns += MINUTE_NS
    await tree.make(b"text.tmp", b"new")
    await tree.request(wire.Rename(ROOT, b"text.tmp", ROOT, b"text"))
    await tree.request(wire.Unlink(ROOT, b"text"))
    assert tree.contents() == [(b"text", b"new"), (b"text", b"old")]


@on_a_tree
async def test_a_new_directory_is_kept_only_if_it_holds_versions(tree):
    await tree.make(b"file")
    tree.now_ns += MINUTE_NS
    trash, _ = await tree.make(b"trash", None), await tree.make(b"lock", None)
    await tree.request(wire.Rename(ROOT, b"file", trash, b"file"))
    for request in (wire.Unlink(trash, b"file"), wire.Rmdir(ROOT, b"trash"), wire.Rmdir(ROOT, b"lock")):
        await tree.request(request)
    assert [one.id for one in tree.versions()] == [trash]
    assert tree.contents(trash) == [(b"file", b"data")]


@on_a_tree
async def test_an_open_file_is_final_at_its_last_close_and_then_unusable_by_number(tree):
    ino, other = await tree.make(b"log", b"one"), await tree.make(b"other")
    await tree.run(Delete(at("/log"), RemovalKind.FILE))
    await tree.collect(is_open={ino})
    await tree.write(ino, b" two")
    await tree.collect()
    await tree.write(ino, b" three")  # a late write-back is skipped, as for a freed file
    file = ByNumber(ino)
    for query in (GetAttr(file), ListXattrs(file), OpenFile(ino, True, 99, 99), ReadLayout(ino, 0, 99, 99)):
        with pytest.raises(NotFound):
            tree.service.look(query, MOUNT)
    for operation in (
        SetAttributes(file, size=0), SetXattr(file, b"user.a", b""), Punch(file, 0, 9), Link(file, Named(ROOT, b"x")),
        CopyRange(content.Range(ino, 0, 9), other, 0),
    ):  # fmt: skip
        with pytest.raises(NotFound):
            await tree.run(operation, MOUNT)
    assert tree.contents() == [(b"log", b"one two")]


@on_a_tree
async def test_a_removed_hard_link_never_shows_what_was_written_afterwards(tree):
    ino = await tree.make(b"file")
    await tree.request(wire.Link(ino, ROOT, b"link"))
    await tree.run(Delete(at("/link"), RemovalKind.FILE))
    assert tree.contents() == [(b"link", b"data")]
    assert tree.read(lambda txn: list(versions.scan_links(txn, ino))) == tree.versions()
    await tree.write(ino, b" and a secret")
    assert tree.read(lambda txn: versions.has_lost_data(txn, next(versions.scan_links(txn, ino))))


@on_a_tree
async def test_versions_count_towards_neither_the_quota_nor_the_totals(tree):
    project = (await tree.run(MakeProjectDirectory(at("/team"), 10, 2))).ino
    ino = await tree.make(b"file", b"0123456789", project)
    await tree.run(SetAttributes(at("/team/file"), size=0))
    await tree.write(ino, b"abcdefghij")
    await tree.run(Delete(at("/team/file"), RemovalKind.FILE))
    await tree.collect()
    assert tree.read(lambda txn: projects.find_project(txn, project).usage) == projects.Usage(0, 1, 1)
    assert tree.read(records.get_totals) == records.Totals(0, 2, 0)
    assert tree.read(lambda txn: list(versions.scan_held(txn))) == [(project, Held(2, 20))]


@on_a_tree
async def test_a_move_across_projects_is_no_delete_and_takes_the_history_along(tree):
    await tree.run(MakeProjectDirectory(at("/team"), None, None))
    for path in ("/top/sub/gone", "/top/sub/stays", "/single"):
        await tree.run(Put(at(path), parents=True))
    await tree.run(Delete(at("/top/sub/gone"), RemovalKind.FILE))
    await tree.run(Move(at("/top"), at("/team/top")))
    await tree.run(Move(at("/single"), at("/team/single")))
    await tree.wait(HOUR_NS)
    assert [one.path for one in tree.versions(tree.read(at("/team/top/sub").number))] == [b"/top/sub/gone"]
    assert tree.count(keys.VERSIONS) == 1


@on_a_tree
async def test_the_shortest_lived_content_gives_way_first_although_a_replacement_keeps_the_birth_time(tree):
    await tree.run(Put(at("/file")))
    for lived_ns in (HOUR_NS, SECOND_NS, MINUTE_NS):
        tree.now_ns += lived_ns
        await tree.run(Put(at("/file")))
    minute, second, hour = tree.versions()
    assert tree.read(lambda txn: list(versions.scan_project(txn, projects.NO_PROJECT))) == [second, minute, hour]


@on_a_tree
async def test_a_name_keeps_its_latest_twenty_and_the_oldest_of_each_day(tree):
    await tree.run(Put(at("/file")))
    times = []
    for _ in range(3):
        for _ in range(30):
            await tree.run(Put(at("/file")))
            times.append(tree.now_ns)
        await tree.wait(DAY_NS)
    assert [one.time_ns for one in reversed(tree.versions())] == [*times[::30], *times[-20:]]


@on_a_tree
async def test_an_endlessly_nested_tree_is_kept_only_as_far_as_a_path_can_reach(tree):
    directory = ROOT
    for _ in range(40):
        directory = await tree.make(b"d" * 255, None, directory)
    await tree.make(b"file", parent=directory)
    tree.now_ns += MINUTE_NS
    await tree.request(wire.Unlink(directory, b"file"))
    assert tree.count(keys.VERSIONS) == 0
    await tree.run(Delete(at("/" + "d" * 255), RemovalKind.TREE))
    await tree.collect()
    assert (tree.count(keys.VERSIONS), tree.count(keys.INODES)) == (PATH_MAX // 256, 1)


async def expires_after_a_week_despite(tree, jump_ns):
    await tree.run(Put(at("/tree/file"), parents=True))
    await tree.run(Delete(at("/tree"), RemovalKind.TREE))
    await tree.wait(DAY_NS)
    tree.now_ns += jump_ns
    await tree.wait(6 * DAY_NS - 4 * HOUR_NS)
    assert tree.count(keys.VERSIONS) == 2
    await tree.wait(7 * HOUR_NS)
    assert (tree.count(b"K"), tree.count(keys.INODES)) == (1, 1)
    commit = tree.raw.history.head.number
    await tree.expiry.run_once()
    tree.now_ns += WEEK_NS
    await tree.expiry.run_once()
    assert tree.raw.history.head.number == commit


@on_a_tree
async def test_a_clock_that_jumps_ahead_expires_no_version_early(tree):
    await expires_after_a_week_despite(tree, 365 * DAY_NS)


@on_a_tree
async def test_a_clock_that_jumps_back_does_not_stop_expiry(tree):
    await expires_after_a_week_despite(tree, -365 * DAY_NS)


@on_a_tree
async def test_looking_for_expired_versions_does_not_read_those_that_stay(tree):
    for number in range(50):
        await tree.run(Put(at(f"/{number}")))
        await tree.run(Delete(at(f"/{number}"), RemovalKind.FILE))
    assert tree.read(lambda txn: versions.find_expired(1, keys.RANKED, 2, txn)) == ([], None)


@on_a_tree
async def test_fsck_finds_each_damaged_key_of_a_version(tree):
    await tree.make(b"file")
    await tree.run(Delete(at("/file"), RemovalKind.FILE))
    await tree.collect()
    (version,) = tree.versions()
    sealed = tree.read(lambda txn: records.find_attr(txn, version.id))
    damages = [(key, None) for key in tree.raw.read(lambda txn: dict(txn.scan(b"K", b"L")))]
    damages += [(keys.orphan(version.id), content.FREED_IN_PART)]
    damages += [(keys.inode(version.id), records.encode(replace(sealed, parent=0)))]
    assert len(damages) == 6
    for key, value in damages:
        intact = tree.raw.read(lambda txn, key=key: txn.get(key))
        await tree.raw.transact(lambda txn, writes={key: value}: txn.write_all(writes))
        assert tree.problems(), key
        await tree.raw.transact(lambda txn, writes={key: intact}: txn.write_all(writes))


async def churn(tree, folders, minute):
    """Do a minute's work of a database, git and a log, and each half hour a clean build."""
    work, repository, logs = folders
    await tree.make(b"db-journal", parent=work)
    await tree.request(wire.Unlink(work, b"db-journal"))
    wal = tree.read(Named(work, b"db-wal").number)
    await tree.write(wal, b"frame")
    await tree.request(wire.SetAttr(wal, size=0))
    await tree.make(b"index.lock", parent=repository)
    await tree.request(wire.Rename(repository, b"index.lock", repository, b"index"))
    await tree.make(b"tmp_obj_%d" % minute, parent=repository)
    await tree.request(wire.Unlink(repository, b"tmp_obj_%d" % minute))
    if minute % 10 == 0:
        await tree.request(wire.Rename(logs, b"log", logs, b"log.1"))
        await tree.make(b"log", parent=logs)
    if minute % 30 == 0:
        out = tree.read(Named(work, b"out").number)
        for name, _ in tree.read(lambda txn: list(records.scan_dentries(txn, out))):
            await tree.request(wire.Unlink(out, name))
        await tree.request(wire.Rmdir(work, b"out"))
        out = await tree.make(b"out", None, work)
        for number in range(10):
            await tree.make(b"%d-%d.o" % (minute, number), parent=out)


@pytest.mark.slow
@on_a_tree
async def test_a_day_of_churn_leaves_bounded_metadata(tree):
    folders = work, _, logs = [await tree.make(name, None) for name in (b"work", b"git", b"logs")]
    await tree.make(b"db-wal", parent=work)
    await tree.make(b"out", None, work)
    await tree.make(b"log", parent=logs)
    counts = []
    for minute in range(24 * 60):
        await churn(tree, folders, minute)
        await tree.wait(MINUTE_NS, MINUTE_NS)
        if minute % 360 == 359:
            await tree.wait(2, 1)
            counts.append((tree.count(keys.VERSIONS), tree.count(keys.INODES), tree.count(keys.CHUNKS)))
    print("versions, inodes and pages after each six hours:", counts)
    names, per_name = 4, 20 + 2
    assert all(count <= (names + 10) * per_name + 20 for count in counts[-1])
    assert all(late - early <= names + 10 for early, late in zip(counts[1], counts[-1], strict=True))
    await tree.wait(WEEK_NS + 3 * HOUR_NS)
    assert tree.count(b"K") == 1
