"""Directories and hard links: made, removed, moved, over one another, too, through several mounts.

Programs walk along a path in steps, between which others change it. So a history has the steps: what a name leads to is
one, what is done in the directory that was found another. Whose file or directory something is, its owner tells.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import random
from collections.abc import Callable, Coroutine, Hashable
from typing import Final, NamedTuple

from dfslib.errors import Exists, NotEmpty
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from tests.simulation.harness.clients import HttpFiles, Missing, MountFiles, Unknown
from tests.simulation.harness.cluster import World
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.linearizability import Operation, first_wrong
from tests.simulation.trials.registers import describe, explain
from tests.stale import again_where_stale

FOLDER: Final = "tree"
DIRECTORIES: Final = ("x", "y", "z")
_FILES: Final = ("f", "g")
_PAUSE_S: Final = 1.0
_AT_HOME: Final = 0.5
"""So often each mount works in a directory that others look at less often."""
_TELLS: Final = 0.3
_CHANGES: Final = 6
"""At most, by a program that stays in a directory."""
_LOOKS: Final = (0, 0, 15)
"""Of it at what it has done there."""
_BETWEEN_S: Final = 0.2
_FIRST_OWNER: Final = 1000
_MISSING, _EXISTS, _NOT_EMPTY = "missing", "exists", "not empty"


class State(NamedTuple):
    """`directories`: by name, "" for none. `links`: (directory, name, file)."""

    directories: tuple[str, ...] = ("",) * len(DIRECTORIES)
    links: frozenset[tuple[str, str, str]] = frozenset()


def do(state: State, operation: Operation) -> tuple[State, Hashable]:
    """What an operation makes of the folder, and answers."""
    return _RULES[operation.name](state, *operation.arguments)


def _with(state: State, name: str, directory: str) -> State:
    at = DIRECTORIES.index(name)
    return state._replace(directories=(*state.directories[:at], directory, *state.directories[at + 1 :]))


def _find(state: State, name: str) -> str:
    return state.directories[DIRECTORIES.index(name)]


def _is_full(state: State, directory: str) -> bool:
    return any(link[0] == directory for link in state.links)


def _lookup(state: State, name: str) -> tuple[State, Hashable]:
    return state, _find(state, name) or _MISSING


def _mkdir(state: State, name: str, directory: str) -> tuple[State, Hashable]:
    return (state, _EXISTS) if _find(state, name) else (_with(state, name, directory), None)


def _rmdir(state: State, name: str) -> tuple[State, Hashable]:
    if not (found := _find(state, name)):
        return state, _MISSING
    return (state, _NOT_EMPTY) if _is_full(state, found) else (_with(state, name, ""), None)


def _move(state: State, name: str, other: str) -> tuple[State, Hashable]:
    if not (found := _find(state, name)):
        return state, _MISSING
    if _is_full(state, _find(state, other)):
        return state, _NOT_EMPTY
    return _with(_with(state, name, ""), other, found), None


def _create(state: State, directory: str, name: str, file: str) -> tuple[State, Hashable]:
    if directory not in state.directories:
        return state, _MISSING
    if any(link[:2] == (directory, name) for link in state.links):
        return state, _EXISTS
    return state._replace(links=state.links | {(directory, name, file)}), None


def _link(state: State, file: str, directory: str, name: str) -> tuple[State, Hashable]:
    if not any(link[2] == file for link in state.links):
        return state, _MISSING
    return _create(state, directory, name, file)


def _unlink(state: State, directory: str, name: str) -> tuple[State, Hashable]:
    left = frozenset(link for link in state.links if link[:2] != (directory, name))
    return (state, _MISSING) if left == state.links else (state._replace(links=left), None)


def _look(state: State, directory: str, name: str) -> tuple[State, Hashable]:
    """Whose file it is, and how many names it has."""
    found = [link[2] for link in state.links if link[:2] == (directory, name)]
    return state, f"{found[0]} has {sum(link[2] == found[0] for link in state.links)}" if found else _MISSING


def _list(state: State, directory: str) -> tuple[State, Hashable]:
    return state, " ".join(sorted(link[1] for link in state.links if link[0] == directory))


_RULES: Final[dict[str, Callable[..., tuple[State, Hashable]]]] = {
    "lookup": _lookup, "mkdir": _mkdir, "rmdir": _rmdir, "move": _move, "create": _create, "link": _link,
    "unlink": _unlink, "look": _look, "list": _list,
}  # fmt: skip
_READS: Final = ("lookup", "look", "list")


class Trees:
    def __init__(self, world: World) -> None:
        self.history: list[Operation] = []
        self._world = world
        self._owners = itertools.count(_FIRST_OWNER)

    async def make_folder(self, files: HttpFiles) -> None:
        await files.ask("POST", FOLDER, "op=mkdir")

    async def work(
        self, files: MountFiles, other: MountFiles, home: str, chance: random.Random, until_s: float
    ) -> None:
        """`other`: who is told at times that something is done in `home`, and looks at once."""
        while self._world.loop.time() < until_s:
            with contextlib.suppress(Missing, Unknown):  # each step is noted by itself
                await files.do(lambda vfs: self._work(vfs, files, home, chance))
                if chance.random() < _TELLS:
                    await other.do(lambda vfs: self._read(vfs, other, home))
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def read_all(self, files: MountFiles) -> None:
        for name in DIRECTORIES:
            await files.do(lambda vfs: self._read(vfs, files, name))  # noqa: B023 - awaited here

    def check(self) -> list[str]:
        """What is wrong."""
        wrong = first_wrong(self.history, State(), do)
        told = f"/{FOLDER}: no order of the operations explains "
        return [] if wrong is None else [f"{told}{describe(wrong)}\n{explain(self.history, wrong)}"]

    async def _work(self, vfs: VFS, files: MountFiles, home: str, chance: random.Random) -> None:
        top = (await vfs.lookup(caller(), ROOT, FOLDER.encode())).ino
        files.works_in(top)
        name, other = chance.sample(DIRECTORIES, 2)
        kind = chance.choice(("mkdir", "rmdir", "move", "files", "files", "files", "files"))
        if kind == "rmdir":
            await self._do(files, kind, (name,), vfs.rmdir(caller(), top, name.encode()))
        elif kind == "move":
            await self._do(files, kind, (name, other), vfs.rename(caller(), top, name.encode(), top, other.encode(), 0))
        elif kind == "mkdir":
            await self._make(vfs, files, top, name)
        else:
            name = home if chance.random() < _AT_HOME else name
            if (found := await self._enter(vfs, files, top, name)) is None:
                await self._make(vfs, files, top, name)
            else:
                await self._stay(vfs, files, chance, *found)

    async def _make(self, vfs: VFS, files: MountFiles, top: InodeId, name: str) -> None:
        owner = next(self._owners)
        made = vfs.mkdir(caller(owner), top, name.encode(), 0o777)
        await self._do(files, "mkdir", (name, str(owner)), made)

    async def _stay(self, vfs: VFS, files: MountFiles, chance: random.Random, directory: str, ino: InodeId) -> None:
        """As a program in its working directory, whatever becomes of its name."""
        files.works_in(ino)
        for _ in range(chance.randint(1, _CHANGES)):
            await asyncio.sleep(chance.random() * _BETWEEN_S)
            with contextlib.suppress(Missing):
                await self._change_files(vfs, files, chance, directory, ino)
        for _ in range(chance.choice(_LOOKS)):
            await self._look(vfs, files, directory, ino, chance.choice(_FILES))
            await asyncio.sleep(chance.random() * _BETWEEN_S * 2)

    async def _change_files(
        self, vfs: VFS, files: MountFiles, chance: random.Random, directory: str, ino: InodeId
    ) -> None:
        name, other = chance.sample(_FILES, 2)
        kind = chance.choice(("create", "create", "unlink", "unlink", "link"))
        if kind == "create":
            owner = next(self._owners)
            await self._do(files, kind, (directory, name, str(owner)), _new_file(vfs, owner, ino, name.encode()))
        elif kind == "unlink":
            await self._do(files, kind, (directory, name), vfs.unlink(caller(), ino, name.encode()))
        else:
            attr = await again_where_stale(lambda: vfs.lookup(caller(), ino, name.encode()))
            arguments = str(attr.uid), directory, other
            link = again_where_stale(lambda: vfs.link(caller(), attr.ino, ino, other.encode()))
            await self._do(files, kind, arguments, link)

    async def _read(self, vfs: VFS, files: MountFiles, name: str) -> None:
        top = (await vfs.lookup(caller(), ROOT, FOLDER.encode())).ino
        if (found := await self._enter(vfs, files, top, name)) is None:
            return
        directory, ino = found
        await self._do(files, "list", (directory,), _names(vfs, ino))
        for file in _FILES:
            await self._look(vfs, files, directory, ino, file)

    async def _look(self, vfs: VFS, files: MountFiles, directory: str, ino: InodeId, file: str) -> None:
        await self._do(files, "look", (directory, file), _owner_and_links(vfs, ino, file.encode()))

    async def _enter(self, vfs: VFS, files: MountFiles, top: InodeId, name: str) -> tuple[str, InodeId] | None:
        found: list[InodeId] = []

        async def look() -> str:
            attr = await again_where_stale(lambda: vfs.lookup(caller(), top, name.encode()))
            found.append(attr.ino)
            return str(attr.uid)

        directory = await self._do(files, "lookup", (name,), look())
        return (str(directory), found[0]) if found else None

    async def _do(
        self, files: MountFiles, kind: str, arguments: tuple[str, ...], call: Coroutine[object, object, object]
    ) -> Hashable:
        """One step, noted, also where its process ends before it is done. Raises what leaves its outcome unknown."""
        called, at = self._world.loop.time(), len(self.history)
        begun = [Operation(called, math.inf, kind, arguments, by=files.name)] if kind not in _READS else []
        self.history += begun
        try:
            answer = await call
            result = answer if isinstance(answer, str) else None
        except Missing:
            result = _MISSING
        except Exists:
            result = _EXISTS
        except NotEmpty:
            result = _NOT_EMPTY
        if begun:
            self.history[at] = begun[0]._replace(returned=self._world.loop.time(), result=result)
        else:
            self.history.append(Operation(called, self._world.loop.time(), kind, arguments, result, files.name))
        self._world.tell(f"{files.name} {kind} {' '.join(arguments)} -> {result or 'done'}")
        return result


async def _new_file(vfs: VFS, owner: int, directory: InodeId, name: bytes) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    _, opened = await again_where_stale(lambda: vfs.create(caller(owner), directory, name, 0o666, flags))
    await vfs.release(opened.handle)


async def _owner_and_links(vfs: VFS, directory: InodeId, name: bytes) -> str:
    attr = await again_where_stale(lambda: vfs.lookup(caller(), directory, name))
    return f"{attr.uid} has {attr.nlink}"


async def _names(vfs: VFS, directory: InodeId) -> str:
    opened = await again_where_stale(lambda: vfs.opendir(caller(), directory))
    try:
        entries = await vfs.readdir(caller(), opened.handle, 0)
        return " ".join(sorted(entry.name.decode() for entry in entries if entry.name not in (b".", b"..")))
    finally:
        vfs.releasedir(opened.handle)
