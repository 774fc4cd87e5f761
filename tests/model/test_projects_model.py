"""Random operations, interleaved with the steps of the marking walk, against counters and borders found by walking."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count

import pytest

from dfslib.errors import CrossesProjects, DfsError, QuotaExceeded
from dfslib.model import ROOT, Attr, BlockId, BlockRef, Extent, FileType, InodeId, NodeId
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.projects import Limit, RemoveProject, SetProject, check_change
from dfslib.namenode.quotas.marking import step
from dfslib.tree import content, extents, keys, projects, quotas, records
from dfslib.tree.create import DEFAULT_DIRECTORY, DEFAULT_FILE, create, create_unnamed, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.fsck.project_check import check_projects
from dfslib.tree.link import link
from dfslib.tree.lookup import TreePath
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.tree.unlink import detach, free_orphans, reap
from dfslib.wire.quotas import Amount, ClaimQuota

Path = tuple[bytes, ...]


class Store:
    """A tree in a dictionary. A transaction that raises leaves it unchanged."""

    number = 0

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self._blocks = count(1)
        self.run(lambda txn: make_root(txn, 1))

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(one for one in self.values.items() if start <= one[0] < end))

    def run(self, fn: Callable[[Txn], object], context: Context | None = None) -> object:
        def checked(txn: Txn) -> object:
            result = fn(txn)
            if context is not None:
                check_change(txn, context)
            return result

        txn = WriteBuffer(self)
        result = change_tree(checked, txn)
        for key, value in txn.writes.items():
            if value is None:
                self.values.pop(key, None)
            else:
                self.values[key] = value
        return result

    def write(self, txn: Txn, ino: InodeId, offset: int, size: int) -> None:
        block = BlockId(next(self._blocks))
        extents.add_block(txn, BlockRef(block, size, 0, (NodeId("n"),)))
        content.write_content(txn, ino, offset, [Extent(0, size, block)], 1)

    def settle(self) -> None:
        while self.run(lambda txn: reap(txn, 100, 1)):
            pass
        while (project := projects.first_changing(self)) is not None:
            assert self.run(lambda txn: step(txn, project))


def walk(txn: ReadTxn, directory: InodeId = ROOT, path: Path = ()) -> Iterator[tuple[Path, InodeId, Attr]]:
    for entry in records.scan_entries(txn, directory):
        yield (*path, entry.name), directory, entry.attr
        if entry.attr.is_dir:
            yield from walk(txn, entry.attr.ino, (*path, entry.name))


def at(path: Path) -> ByPath:
    return ByPath(RequestPath(TreePath(path), ""), followed)


def borders(store: Store) -> dict[InodeId, InodeId]:
    """Return the project around each directory in the tree, from the project records alone."""
    tops = dict(projects.scan_projects(store))
    found = {ROOT: projects.NO_PROJECT}
    for _, parent, attr in walk(store):
        if attr.is_dir:
            assert not (attr.ino in tops and found[parent]), "projects nest"
            found[attr.ino] = attr.ino if attr.ino in tops else found[parent]
    return found


def require_exact(store: Store) -> None:
    """Check the ids and counters of a settled store."""
    assert list(check(store)) == []
    border, homes = borders(store), {}
    for _, parent, attr in walk(store):
        homes.setdefault(attr.ino, set()).add(border[attr.ino if attr.is_dir else parent])
    sizes, files = Counter(), Counter()
    for ino, found in homes.items():
        attr = records.get_attr(store, ino)
        assert attr.project in ((found - {0}) or {0})
        sizes[attr.project] += attr.allocated
        files[attr.project] += 1
    for project, record in projects.scan_projects(store):
        assert (record.usage.bytes - record.usage.orphan_bytes, record.usage.files) == (sizes[project], files[project])
        shared = sum(project in found and len(found) > 1 for found in homes.values())
        assert (record.shared, projects.is_complete(store, project)) == (shared, not shared)
    for attr in records.scan_attrs(store):  # a new project in the same directory must not find its id in use
        if attr.project and projects.find_project(store, attr.project) is None:
            assert records.find_attr(store, attr.project) is None


def random_change(store: Store, chance: random.Random) -> None:
    entries, border = list(walk(store)), borders(store)
    directory, name = chance.choice(list(border)), b"%d" % chance.randrange(6)
    path, parent, _ = chance.choice(entries or [((b"none",), ROOT, None)])
    anything = chance.choice(list(records.scan_attrs(store)))  # also orphans, and what is in removed trees
    other = chance.choice(list(records.scan_all_dentries(store)) or [(ROOT, b"none", None)])
    source, target = Name(parent, path[-1]), Name(directory, name)
    limit = Limit(chance.choice([None, 300, 3000]))
    changes: list[tuple[int, str, Callable[[Txn], object]]] = [
        (12, "", lambda txn: create(txn, directory, name, DEFAULT_DIRECTORY, 1)),
        (12, "", lambda txn: create(txn, directory, name, DEFAULT_FILE, 1)),
        (1, "", lambda txn: create_unnamed(txn, directory, DEFAULT_FILE, 1)),
        (12, "", lambda txn: store.write(txn, anything.ino, chance.randrange(100), chance.randrange(1, 100))),
        (2, "free", lambda txn: content.truncate(txn, anything.ino, chance.randrange(50), 1)),
        (10, "link", lambda txn: link(txn, anything.ino, directory, name, 1)),
        (16, "move", lambda txn: rename(txn, source, target, 1)),
        (3, "move", lambda txn: exchange(txn, source, target, 1)),
        (3, "", lambda txn: rename(txn, Name(*other[:2]), target, 1)),
        (3, "free", lambda txn: detach(txn, *source, 1)),
        (2, "free", lambda txn: reap(txn, 2, 1)),
        (1, "free", lambda txn: free_orphans(txn, 1, ())),
        (3, "", lambda txn: SetProject(at(path[:2]), list, max_bytes=limit).run(txn, 1)),
        (2, "", lambda txn: RemoveProject(at(path[:2]), list).run(txn, 1)),
    ]
    ((_, kind, change),) = chance.choices(changes, [one[0] for one in changes])
    before = dict(projects.scan_projects(store))
    try:
        store.run(change, None if change is changes[10][2] else Context())
    except CrossesProjects:
        assert kind != "move" or border[parent] != border[directory]
    except QuotaExceeded:
        assert kind not in ("free", "move")
    except DfsError:
        pass
    else:
        assert kind != "move" or border[parent] == border[directory]
        for project, record in projects.scan_projects(store) if change is changes[3][2] else ():
            assert record.usage.bytes <= max(record.max_bytes or 1 << 60, before[project].usage.bytes)


def run_model(seed: int) -> None:
    chance, store = random.Random(seed), Store()
    for number in range(400):
        random_change(store, chance)
        if chance.random() < 0.15 and (project := projects.first_changing(store)) is not None:
            store.run(lambda txn, project=project: step(txn, project, chance.randint(1, 3)))
        assert list(check_projects(store)) == []
        if number % 100 == 99:
            store.settle()
            require_exact(store)
    for _, name, _ in [one for one in records.scan_all_dentries(store) if one[0] == ROOT]:
        store.run(lambda txn, name=name: detach(txn, ROOT, name, 1), Context())
    store.settle()
    assert [key for key in store.values if key.startswith((keys.PROJECT_COUNT, keys.CHANGING))] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_ids_and_counters_match_a_walk(seed: int) -> None:
    run_model(seed)


def limited(max_bytes: int) -> tuple[Store, InodeId, InodeId]:
    """Return a store with a project, that project, and an empty file in it."""
    store = Store()
    store.run(lambda txn: SetProject(at((b"p",)), list, True, Limit(max_bytes)).run(txn, 1))
    project = at((b"p",)).number(store)
    store.run(lambda txn: create(txn, project, b"file", DEFAULT_FILE, 1))
    return store, project, at((b"p", b"file")).number(store)


@pytest.mark.parametrize("seed", range(3))
def test_mounts_and_http_together_overshoot_by_at_most_one_percent(seed: int) -> None:
    chance, limit = random.Random(seed), 100_000
    store, project, file = limited(limit)
    spare, buffered = Counter(), Counter()

    def append(size: int, context: Context) -> None:
        store.run(lambda txn: store.write(txn, file, records.get_attr(txn, file).size, size), context)

    def flush(mount: str) -> None:
        if size := buffered.pop(mount, 0):
            append(size, Context(session=mount, is_acknowledged=True))

    for _ in range(1500):
        mount, size, dice = f"m{chance.randrange(8)}", chance.choice([1, 20, 100, 900]), chance.random()
        if dice < 0.1:
            flush(mount)
        elif dice < 0.2:
            with suppress(QuotaExceeded):
                append(size, Context())
        elif size <= spare[mount]:
            spare[mount] -= size
            buffered[mount] += size
        else:
            request = ClaimQuota(project, Amount(spare.pop(mount, 0)), Amount(buffered[mount]), size, file)
            granted = store.run(lambda txn, mount=mount, request=request: quotas.claim(txn, mount, request))
            if isinstance(granted, Amount):
                spare[mount] = granted.bytes
                buffered[mount] += size
            else:
                assert records.get_attr(store, file).size + buffered.total() + size > limit
    for mount in list(buffered):
        flush(mount)
        store.run(lambda txn, mount=mount: quotas.drop_grants(txn, mount))
    assert limit <= records.get_attr(store, file).size <= limit * 1.01


def test_fsck_finds_a_wrong_counter_and_a_wrong_id() -> None:
    store, project, file = limited(100)
    assert list(check(store)) == []
    store.values[keys.inode(file)] = records.encode(Attr(file, FileType.FILE, 0o644))
    problems = {problem.ino: problem.detail for problem in check(store)}
    assert "add up to" in problems[project]
    assert "has project id 0" in problems[file]
