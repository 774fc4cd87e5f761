"""A program that changes one tree of directories, call by call, and what the tree is behind each of its calls."""

from __future__ import annotations

import asyncio
import json
import os
import random
from collections.abc import Awaitable, Callable, Container, Iterator
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, NotFound
from dfslib.model import ROOT, Attr, InodeId
from dfslib.mount.vfs import VFS
from dfslib.wire.session import STEP_BYTES_MAX
from tests.simulation.harness.clients import Broken, HttpFiles, close
from tests.simulation.harness.cluster import Mount, World
from tests.simulation.harness.kernel import caller
from tests.stale import again_where_stale

TOP: Final = "ordered"
_NAMES: Final = "abcde"
_DEPTH: Final = 3
_SIZES: Final = (*(5, 5, 5, 5, 5, 5, 5, 3000, 70_000) * 4, STEP_BYTES_MAX + 1)
"""70,000 bytes are uploaded when the queue is flushed. The last size is too large to be queued."""
_PAUSES_S: Final = (0, 0, 0, 0, 0, 0.001, 0.02, 0.1)

Path = tuple[str, ...]


class Node(NamedTuple):
    """`owner` tells it from all others. `size`: None for a directory."""

    owner: int
    size: int | None


Tree = dict[Path, Node]


def content(owner: int, size: int) -> bytes:
    """Files only grow, each by bytes of its own."""
    return random.Random(owner).randbytes((size + 3) // 4 * 4)[:size]


class Program:
    """`trees`: before its first change, and behind each one that it has begun. `done`: of these, the last one for which
    a call has returned; `synced`: the last one that an fsync has made durable. `target`: the name which the call that
    is under way may change, whatever has it. `changed`: where it has worked; `preferred`: where it is going to."""

    def __init__(self, world: World, mount: Mount, tree: Tree, owners: Iterator[int], chance: random.Random) -> None:
        self._world = world
        self._mount = mount
        self._vfs = mount.vfs
        self._owners = owners
        self._chance = chance
        self.trees = [tree]
        self.done = self.synced = 0
        self.target = ""
        self.changed: list[Path] = []
        self.preferred: list[Path] = []
        self.is_stopped = False

    async def run(self, calls: int) -> None:
        """Raises Died, Broken, and what the mount answers."""
        await self._world.run(self._mount.process, self._run(calls))

    async def _run(self, calls: int) -> None:
        kinds = [self._make] * 5 + [self._rename] * 3 + [self._remove] * 2 + [self._mkdir, self._append, self._look] * 2
        for _ in range(calls):
            if self.is_stopped:
                return
            await (self._sync if self._chance.random() < 0.04 else self._chance.choice(kinds))()
            await asyncio.sleep(self._chance.choice(_PAUSES_S))

    @property
    def _tree(self) -> Tree:
        return self.trees[-1]

    def _place(self) -> Path:
        """In a directory that is there."""
        directories = [path for path, node in self._tree.items() if node.size is None and len(path) < _DEPTH]
        preferred = [path for path in self.preferred if path[:-1] in ((), *directories)]
        if preferred and self._chance.random() < 0.7:
            return self._chance.choice(preferred)
        return (*self._chance.choice([(), *directories]), self._chance.choice(_NAMES))

    def _is_empty(self, path: Path) -> bool:
        return not any(one[:-1] == path for one in self._tree)

    async def _change(self, what: str, path: Path, tree: Tree, call: Callable[[], Awaitable[object]]) -> None:
        self.trees.append(tree)
        self.changed.append(path)
        self.target = path[-1]
        self._world.tell(f"{self._mount.name} begins {len(self.trees) - 1}: {what} {'/'.join(path)}")
        await again_where_stale(call)
        self.done, self.target = len(self.trees) - 1, ""

    async def _make(self) -> None:
        if (path := self._place()) in self._tree:
            return
        owner = next(self._owners)

        async def make() -> None:
            parent, name = await _named(self._vfs, path)
            _, opened = await self._vfs.create(caller(owner), parent, name, 0o666, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
            await close(self._vfs, opened.handle)

        await self._change(f"create {owner} as", path, self._tree | {path: Node(owner, 0)}, make)
        await self._append(path)

    async def _append(self, path: Path | None = None) -> None:
        path = path or self._place()
        owner, size = self._tree.get(path, (0, None))
        if size is None:
            return
        end = size + self._chance.choice(_SIZES)

        async def append() -> None:
            if (attr := await _find(self._vfs, path)).uid != owner:
                raise NotFound
            opened = await self._vfs.open(caller(), attr.ino, os.O_WRONLY)
            try:
                await self._vfs.write(caller(), opened.handle, size, content(owner, end)[size:], append=False)
            finally:
                await close(self._vfs, opened.handle)

        await self._change(f"write up to {end} of", path, self._tree | {path: Node(owner, end)}, append)

    async def _mkdir(self) -> None:
        if (path := self._place()) in self._tree:
            return
        owner = next(self._owners)

        async def mkdir() -> None:
            await self._vfs.mkdir(caller(owner), *await _named(self._vfs, path), 0o777)

        await self._change(f"mkdir {owner} as", path, self._tree | {path: Node(owner, None)}, mkdir)

    async def _remove(self) -> None:
        if (path := self._place()) not in self._tree and self._tree and not self.preferred:
            path = self._chance.choice(list(self._tree))
        if path not in self._tree or not self._is_empty(path):
            return
        call = self._vfs.rmdir if self._tree[path].size is None else self._vfs.unlink

        async def remove() -> None:
            await call(caller(), *await _named(self._vfs, path))

        await self._change("remove", path, {one: node for one, node in self._tree.items() if one != path}, remove)

    async def _rename(self) -> None:
        """Files and directories, also over others."""
        old, new = self._chance.choice([(), *self._tree]), self._place()
        if new[: len(old)] == old or not self._is_empty(new):
            return
        if new in self._tree and (self._tree[new].size is None) != (self._tree[old].size is None):
            return
        tree = {
            (new + path[len(old) :] if path[: len(old)] == old else path): node
            for path, node in self._tree.items()
            if path != new
        }

        async def rename() -> None:
            await _find(self._vfs, old)  # as the kernel does
            await self._vfs.rename(caller(), *await _named(self._vfs, old), *await _named(self._vfs, new), 0)

        await self._change(f"rename {'/'.join(old)} to", new, tree, rename)

    async def _sync(self) -> None:
        """Any directory: all that was done before is durable then."""
        path = self._place()[:-1]

        async def sync() -> None:
            opened = await self._vfs.opendir(caller(), (await _find(self._vfs, path)).ino)
            try:
                await self._vfs.fsyncdir(opened.handle)
            finally:
                self._vfs.releasedir(opened.handle)

        try:
            await again_where_stale(sync)
        except DfsError:
            if self._vfs._writeback.losses:  # in an earlier turn, which is told now
                return
            raise
        self.synced = self.done
        self._world.tell(f"{self._mount.name} has synced")

    async def _look(self) -> None:
        """It sees what it has done, as long as nobody else works there."""
        path = self._place()[:-1]
        found = await again_where_stale(partial(_list, self._vfs, path))
        wanted = {one[-1]: node for one, node in self._tree.items() if one[:-1] == path}
        if found != wanted and not self.is_stopped:
            raise Broken(f"{self._mount.name} lists {found} in {'/'.join(path)}, where it has made {wanted}")


async def _find(vfs: VFS, path: Path) -> Attr:
    """As the kernel walks: what the mount knows is not asked for."""
    parent, name = await _named(vfs, path)
    if vfs.is_missing(caller(), parent, name):
        raise NotFound
    return vfs.find_name(caller(), parent, name) or await vfs.lookup(caller(), parent, name)


async def _named(vfs: VFS, path: Path) -> tuple[InodeId, bytes]:
    return ((await _find(vfs, path[:-1])).ino, path[-1].encode()) if path else (ROOT, TOP.encode())


async def _list(vfs: VFS, path: Path) -> dict[str, Node]:
    ino = (await _find(vfs, path)).ino
    opened = vfs.find_directory(caller(), ino) or await vfs.opendir(caller(), ino)
    try:
        entries = await vfs.readdir(caller(), opened.handle, 2)
    finally:
        vfs.releasedir(opened.handle)
    return {one.name.decode(): Node(one.attr.uid, None if one.attr.is_dir else one.attr.size) for one in entries}


async def _read(vfs: VFS, path: Path) -> bytes:
    ino = (await _find(vfs, path)).ino
    opened = vfs.find_open(caller(), ino, os.O_RDONLY) or await vfs.open(caller(), ino, os.O_RDONLY)
    try:
        return b"".join(await vfs.read(opened.handle, 0, 16 << 20))
    finally:
        await vfs.release(opened.handle)


class Reader:
    """Of the whole tree, through a mount or over HTTP."""

    def __init__(self, world: World, through: Mount | HttpFiles) -> None:
        self.name = through.name
        self._world = world
        self._through = through

    async def tree(self, known: Container[Node] = (), top: Path = ()) -> Tree:
        """Files that are not `known` are opened: a listing may be a moment behind in their sizes, and an open is not.
        Raises Broken where one has other bytes than its own."""
        tree: Tree = {}
        for name, node in (await self.list(top)).items():
            tree[path := (*top, name)] = node
            if node.size is None:
                tree |= await self.tree(known, path)
            elif node not in known:
                if (data := await self._read(path)) != content(node.owner, len(data)):
                    raise Broken(f"{self.name} reads other bytes in {'/'.join(path)} than a beginning of its own")
                tree[path] = Node(node.owner, len(data))
        return tree

    async def list(self, path: Path) -> dict[str, Node]:
        if isinstance(mount := self._through, Mount):
            return await self._world.run(mount.process, again_where_stale(partial(_list, mount.vfs, path)))
        entries = json.loads(await mount.get("/".join((TOP, *path))))["entries"]
        return {one["name"]: Node(one["uid"], one["size"] if one["type"] == "file" else None) for one in entries}

    async def _read(self, path: Path) -> bytes:
        if isinstance(mount := self._through, Mount):
            return await self._world.run(mount.process, again_where_stale(partial(_read, mount.vfs, path)))
        return await mount.get("/".join((TOP, *path)))
