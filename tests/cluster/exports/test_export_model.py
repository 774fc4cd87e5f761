"""A folder that its owner changes and others do, through two mounts, against one that has only one user.

The mounts have kernels that go by what they are given for longer than a second, until they are told otherwise. With any
answer of the exporter comes all that was changed before.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dfslib.errors import NotFound
from dfslib.model import ROOT, Attr, InodeId
from dfslib.mount.exports.tree import TreeWithExports
from dfslib.mount.vfs import VFS
from dfslib.runtime.clocks import Clock
from dfslib.runtime.system import CHANCE, CLOCK, SYSTEM
from dfslib.vfs.options import Options
from dfslib.wire.exports import CACHED_S, WATCHED_S
from tests.cluster.clients.test_vfs_model import compare, do
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.vfs_and_directory import CALLER, Both, Silent, local

OWNER: Final = 2
"""Who works on the folder itself; 0 and 1 are the mounts."""

path = st.sampled_from(["a", "b", "c", "d", "d/a", "d/b", "d/e", "d/e/a"])
size = st.one_of(st.integers(0, 60), st.integers(0, 3_000_000))


def call(name: str, *arguments: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.tuples(st.integers(0, OWNER), st.just(name), *arguments)


WRITING = [call("write", path, st.sampled_from([0, os.O_TRUNC]), size, size, st.integers(1, 255))] * 4
STEP = st.one_of(
    call("mkdir", path), call("symlink", path, st.sampled_from(["a", "nowhere"])), call("unlink", path),
    call("rmdir", path), call("link", path, path), call("rename", path, path, st.just(0)),
    call("chmod", path, st.integers(0, 0o777)), call("truncate", path, size), *WRITING,
)  # fmt: skip


def _write(path: Path, flags: int, at: int, count: int, byte: int) -> None:
    file = os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644)
    try:
        os.pwrite(file, bytes([byte]) * count, at)
    finally:
        os.close(file)


BY_HAND: Final[dict[str, Callable[..., object]]] = {
    "mkdir": lambda folder, path: (folder / path).mkdir(0o750),
    "symlink": lambda folder, path, target: (folder / path).symlink_to(target),
    "unlink": lambda folder, path: (folder / path).unlink(),
    "rmdir": lambda folder, path: (folder / path).rmdir(),
    "link": lambda folder, path, to: os.link(folder / path, folder / to, follow_symlinks=False),
    "rename": lambda folder, path, to, _: (folder / path).rename(folder / to),
    "chmod": lambda folder, path, mode: (folder / path).chmod(mode),
    "truncate": lambda folder, path, size: os.truncate(folder / path, size),
    "write": lambda folder, path, *how: _write(folder / path, *how),
}


class Kernel(Silent):
    """Keeps names with their attributes. What it may keep for a second is not tried here."""

    def __init__(self) -> None:
        self._known: set[InodeId] = set()
        self._names: dict[tuple[InodeId, bytes], tuple[Attr, float]] = {}

    def knows(self, ino: InodeId) -> bool:
        return ino in self._known

    def find(self, parent: InodeId, name: bytes) -> Attr | None:
        attr, until_s = self._names.get((parent, name), (None, 0.0))
        return attr if late.monotonic_s() < until_s else None

    def give(self, parent: InodeId, name: bytes, attr: Attr, valid_s: float) -> None:
        self._known.add(attr.ino)
        if valid_s > CACHED_S:
            self._names[parent, name] = attr, late.monotonic_s() + valid_s

    async def expire(self, names: Sequence[tuple[InodeId, bytes]], inodes: Sequence[InodeId]) -> None:
        for name in names:
            self._names.pop(name, None)
        self._names = {name: known for name, known in self._names.items() if known[0].ino not in inodes}


class Late:
    """A clock that can be put forward."""

    def __init__(self) -> None:
        self.by_s = 0.0

    def monotonic_s(self) -> float:
        return CLOCK.monotonic_s() + self.by_s


late: Final = Late()


class Exported(Both):
    """One folder of an export, and one that nobody else has."""

    kernels: Sequence[Kernel] = ()

    async def switch(self, mount: int) -> None:
        """Each has numbers of its own."""
        self.mount = mount
        export = await self.vfs.lookup(CALLER, ROOT, b"export")
        self._top = (await self.vfs.lookup(CALLER, export.ino, self._folder)).ino

    async def _lookup(self, parent: InodeId, name: bytes) -> Attr:
        """As the kernel does it, and fuse_requests.py."""
        kernel = self.kernels[self.mount]
        if (known := kernel.find(parent, name)) is not None:
            return known
        attr = self.vfs.find_name(CALLER, parent, name)
        if attr is None or self.vfs.cache_s(attr.ino) <= CACHED_S:
            if self.vfs.is_missing(CALLER, parent, name):
                raise NotFound
            attr = await self.vfs.lookup(CALLER, parent, name)
        kernel.give(parent, name, attr, self.vfs.cache_s(attr.ino))
        return attr


class Mounts(NamedTuple):
    runner: asyncio.Runner
    all: list[VFS]
    kernels: list[Kernel]
    root: Path


@pytest.fixture(scope="module")
def mounts(cluster: Cluster) -> Iterator[Mounts]:
    if os.geteuid() != 0:
        pytest.skip("the reference is a directory as root sees it")
    exporter = Exporter(cluster, "/export:rw")
    exporter.start()
    with asyncio.Runner() as runner:
        plain = [VFS(cluster.url, f"test{number}", Options(8 << 20, 20.0), SYSTEM) for number in (0, 1)]
        trees, kernels = [], [Kernel(), Kernel()]
        for vfs, kernel in zip(plain, kernels, strict=True):
            runner.run(vfs.start())
            trees.append(runner.run(_tree(vfs, kernel)))
        yield Mounts(runner, cast("list[VFS]", trees), kernels, exporter.root)
        for tree, vfs in zip(trees, plain, strict=True):
            runner.run(tree.close())
            runner.run(vfs.close())
    exporter.stop()


async def _tree(vfs: VFS, kernel: Kernel) -> TreeWithExports:
    tree = TreeWithExports(vfs, Clock(CLOCK.wall_ns, late.monotonic_s), CHANCE)
    tree.attach(kernel)
    return tree


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    return (tmp_path_factory.mktemp(f"alone{number}") for number in itertools.count())


@settings(max_examples=12, deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
@given(steps=st.lists(STEP, min_size=10, max_size=30))
def test_a_shared_folder_is_as_one_that_nobody_shares(
    mounts: Mounts, folders: Iterator[Path], steps: list[Any]
) -> None:
    alone = next(folders)
    shared = mounts.root / alone.name
    shared.mkdir(mode=0o755)
    umask = os.umask(0)
    try:
        both = Exported(mounts.all, os.fsencode(alone.name), alone)
        both.kernels = mounts.kernels
        mounts.runner.run(_run(both, shared, steps))
    finally:
        os.umask(umask)
        shutil.rmtree(alone)
        shutil.rmtree(shared)


async def _run(both: Exported, shared: Path, steps: list[Any]) -> None:
    for who, name, *arguments in steps:
        if who == OWNER:
            assert _by_hand(shared, name, arguments) == _by_hand(Path(both.path("")), name, arguments)
        else:
            await both.switch(who)
            for step in _calls(name, arguments):
                outcome = await do(both, *step)
                assert outcome is None or outcome[1] == outcome[0], step
        if name == "link":  # of which nobody is told who has the old name
            late.by_s += WATCHED_S
        for mount in (0, 1):
            await both.switch(mount)
            await compare(both, "")


def _by_hand(folder: Path, name: str, arguments: list[Any]) -> str | None:
    """The error, if it is one."""
    found = local(BY_HAND[name], folder, *arguments)
    return found if isinstance(found, str) else None


def _calls(name: str, arguments: list[Any]) -> list[tuple[Any, ...]]:
    if name != "write":
        return [(name, *arguments)]
    path, flags, at, count, byte = arguments
    return [("open", 0, path, os.O_RDWR | os.O_CREAT | flags), ("write", 0, at, count, byte), ("close", 0)]
