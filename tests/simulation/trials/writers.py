"""Programs that know what their files have to hold, for trials in which nothing that was acknowledged may be lost."""

from __future__ import annotations

import asyncio
import itertools
from asyncio import sleep
from contextlib import suppress
from random import Random
from typing import Final

from tests.simulation.harness.clients import Broken, Files, HttpFiles, Missing, MountFiles, Unknown
from tests.simulation.harness.disturbances import GRACE_S
from tests.simulation.harness.scene import Scene

SETTINGS: Final = {"DFS_SUSPECT_AFTER": "2", "DFS_GARBAGE_DELAY": "3", "DFS_SESSION_GRACE": str(GRACE_S)}
SIZES: Final = (10, 3000, 70_000)
"""Bytes: in the log, and in a block."""
TRIES_S: Final = 200.0
"""Longer than all harms take, so that an HTTP client knows what has come of each request."""
_HEAL_S: Final = 150.0
"""Repair looks each minute for what nobody has told it of, as the blocks in /lost+found."""


class Writer:
    """One program with a folder to itself, so that it knows what has to be there."""

    def __init__(self, scene: Scene, files: HttpFiles | MountFiles, chance: Random) -> None:
        self._world, self._files, self._chance = scene.world, files, chance
        self._pause_s = chance.choice((0.05, 0.3, 1.0))
        self._paths = (f"{files.name}/{number}" for number in itertools.count())
        self._contents: dict[str, bytes] = {}
        self._gone: list[str] = []

    async def work(self, is_over: asyncio.Event) -> None:
        """Raises Broken. A file is left alone once nobody knows what has come of a change."""
        changes = (self._append, self._append, self._replace, self._rename, self._delete, self._read)
        while not is_over.is_set():
            await sleep(self._chance.uniform(0, self._pause_s))
            is_new = len(self._contents) < 3 or self._chance.random() < 0.1
            path = next(self._paths) if is_new else self._chance.choice(list(self._contents))
            change = self._replace if is_new else self._chance.choice(changes)
            told = f"{self._files.name} {change.__name__.lstrip('_')} {path}"
            try:
                await change(path, self._contents.pop(path, b""))
            except Unknown:
                self._world.tell(f"{told} -> ?")
            except Missing:
                raise Broken(f"{told}: it was there, and is gone") from None
            else:
                self._world.tell(f"{told} -> done")

    async def check(self, files: Files) -> None:
        """Raises Broken."""
        for path, content in self._contents.items():
            try:
                require_same(path, await files.get(path), content)
            except Missing:
                raise Broken(f"{path} was there, and is gone") from None
            except Unknown:
                raise Broken(f"{path} cannot be read") from None
        for path in self._gone:
            with suppress(Missing):
                await files.get(path)
                raise Broken(f"{path} was gone, and is there")

    def _bytes(self) -> bytes:
        return self._chance.randbytes(self._chance.choice(SIZES))

    async def _replace(self, path: str, _: bytes) -> None:
        await self._files.put(path, content := self._bytes())
        self._contents[path] = content

    async def _append(self, path: str, content: bytes) -> None:
        await self._files.append(path, more := self._bytes())
        self._contents[path] = content + more

    async def _rename(self, path: str, content: bytes) -> None:
        await self._files.rename(path, to := next(self._paths))
        self._contents[to] = content
        self._gone.append(path)

    async def _delete(self, path: str, _: bytes) -> None:
        await self._files.delete(path)
        self._gone.append(path)

    async def _read(self, path: str, content: bytes) -> None:
        self._contents[path] = content
        require_same(path, await self._files.get(path), content)


def require_same(path: str, found: bytes, written: bytes) -> None:
    if found != written:
        raise Broken(f"{path} has {len(found)} bytes that are not the {len(written)} that were written")


async def require_whole(scene: Scene) -> None:
    """Raises Broken. Where all have lost their power, blocks may be gone for which no fsync has returned."""
    end_s = scene.world.loop.time() + _HEAL_S
    while problems := [one for one in (await scene.check()).problems if one.kind != "lost" or not scene.world.outages]:
        if scene.world.loop.time() > end_s:
            raise Broken(f"{problems}")
        await sleep(1)
