"""Who uses the cluster: over HTTP, and through mounts; the same few operations on paths of the form FOLDER/NAME."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import uuid
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol, TypeVar
from urllib.parse import quote

import aiohttp

from dfslib.errors import DfsError, InvalidArgument, NotFound
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import Handle, LockOwner
from tests.simulation.harness.cluster import Died, Mount, World
from tests.simulation.harness.kernel import EXCHANGE, caller
from tests.simulation.harness.processes import Process
from tests.stale import again_where_stale

T = TypeVar("T")
_TRIES_S: Final = 20.0
"""How long a client sends a request again; then nobody knows what came of it."""
_RETRY_S: Final = 0.2
_LOST: Final = 0.05
"""Of the answers to requests that change something, so many are lost."""
_HASTY: Final = 0.1
"""So many of those requests are broken off before long, in the middle of whatever they do."""
_HASTE_S: Final = 0.03
_OWNER: Final = LockOwner(1)


Missing = NotFound


class Unknown(Exception):
    """It may have been done, and may still be."""


class Broken(Exception):
    """A promise was not kept."""


class Files(Protocol):
    """All raise Unknown; those that need a file raise Missing."""

    name: str

    async def put(self, path: str, data: bytes) -> None: ...
    async def get(self, path: str) -> bytes: ...
    async def delete(self, path: str) -> None: ...
    async def rename(self, path: str, to: str) -> None: ...


class HttpFiles:
    """As http_client.py does: a request that was not answered is sent again under its id."""

    def __init__(self, world: World, number: int, only: str = "", tries_s: float = _TRIES_S) -> None:
        """`only`: the URL of the one namenode that it asks."""
        self.name = f"client{number}"
        self._world = world
        self._process = Process(self.name, f"10.0.4.{number + 1}")
        self._session: aiohttp.ClientSession | None = None
        self._namenodes = deque([only] if only else world.namenodes)
        """That which is asked first: another one once it does not answer."""
        self._namenodes.rotate(-number)
        self._tries_s = tries_s
        world.users.append(self)

    @property
    def namenode(self) -> str:
        """The URL of that which is asked next."""
        return self._namenodes[0]

    async def put(self, path: str, data: bytes) -> None:
        await self.ask("PUT", path, "parents=true", data)

    async def append(self, path: str, data: bytes) -> None:
        await self.ask("POST", path, "op=append", data)

    async def get(self, path: str) -> bytes:
        return (await self.ask("GET", path))[1]

    async def delete(self, path: str) -> None:
        await self.ask("DELETE", path)

    async def purge(self, path: str) -> None:
        while not json.loads((await self.ask("DELETE", path, top="history/"))[1])["done"]:
            pass  # the namenode waits before each answer

    async def rename(self, path: str, to: str) -> None:
        await self.ask("POST", path, f"op=rename&to=/{quote(to)}")

    async def ask(
        self, method: str, path: str, query: str = "", data: bytes = b"", top: str = "fs/"
    ) -> tuple[int, bytes]:
        """Status and body."""
        return await self._world.run(self._process, self._ask(method, f"{top}{path}?{query}", data))

    async def _ask(self, method: str, address: str, data: bytes) -> tuple[int, bytes]:
        if self._session is None:
            self._session = aiohttp.ClientSession()
        headers = {} if method == "GET" else {"X-DFS-Request-Id": uuid.uuid4().hex}
        end = self._world.loop.time() + self._tries_s
        while self._world.loop.time() < end:
            url = self.namenode + address
            patience_s = self._tries_s
            if headers and self._world.chance.random() < _HASTY:
                patience_s = self._world.chance.random() * _HASTE_S
            shown = headers | self._world.admin
            timeout = aiohttp.ClientTimeout(total=patience_s, sock_connect=2)
            try:
                async with self._session.request(method, url, data=data, headers=shown, timeout=timeout) as answer:
                    body = await answer.read()
            except (OSError, aiohttp.ClientError, TimeoutError):
                self._namenodes.rotate(-1)
                await asyncio.sleep(_RETRY_S)
                continue
            if headers and self._world.chance.random() < _LOST:
                continue
            if answer.status == 404:
                raise Missing
            if answer.status == 400:
                raise InvalidArgument(body.decode())
            if answer.status < 400:
                return answer.status, body
            if answer.status not in (410, 500, 502, 503, 507):
                raise AssertionError(f"{method} {url}: {answer.status} {body!r}")
            self._namenodes.rotate(-1)
            await asyncio.sleep(_RETRY_S)
        raise Unknown


class MountFiles:
    """As programs do who replace a file: a new one, fsync, rename."""

    def __init__(self, world: World, mount: Mount) -> None:
        self.name = mount.name
        self._world = world
        self._mount = mount
        self._numbers = itertools.count()
        self._folders: dict[str, InodeId] = {}
        self.begun: set[str] = set()
        """New files that have not got their names."""

    async def put(self, path: str, data: bytes) -> None:
        async def put(vfs: VFS) -> None:
            folder = await self._folder(vfs, path)
            new = f".{self.name}-{next(self._numbers)}"
            name = new.encode()
            self.begun.add(path.rpartition("/")[0] + f"/{new}")
            flags = os.O_WRONLY | os.O_CREAT
            _, opened = await again_where_stale(lambda: vfs.create(caller(), folder, name, 0o644, flags))
            try:
                await vfs.write(caller(), opened.handle, 0, data, append=False)
                await vfs.fsync(opened.handle, data_only=False)
            finally:
                await close(vfs, opened.handle)
            await self._mount.kernel.rename(vfs, folder, name, _name(path))
            self.begun.remove(path.rpartition("/")[0] + f"/{new}")

        await self.do(put)

    async def append(self, path: str, data: bytes) -> None:
        """With O_APPEND, and fsync."""

        async def append(vfs: VFS) -> None:
            folder, flags = await self._folder(vfs, path), os.O_WRONLY | os.O_CREAT | os.O_APPEND
            attr, opened = await again_where_stale(lambda: vfs.create(caller(), folder, _name(path), 0o644, flags))
            try:
                await vfs.write(caller(), opened.handle, attr.size, data, append=True)
                self.written(attr.ino)
                await vfs.fsync(opened.handle, data_only=False)
            finally:
                await close(vfs, opened.handle)

        await self.do(append)

    async def get(self, path: str) -> bytes:
        async def get(vfs: VFS) -> bytes:
            return await self._mount.kernel.read(vfs, (await self._folder(vfs, path), _name(path)))

        return await self.do(get)

    async def delete(self, path: str) -> None:
        async def delete(vfs: VFS) -> None:
            name = await self._folder(vfs, path), _name(path)
            await vfs.unlink(caller(), *name)
            self._mount.kernel.unlinked(name)

        await self.do(delete)

    async def rename(self, path: str, to: str) -> None:
        async def rename(vfs: VFS) -> None:
            folder = await self._folder(vfs, path)
            await self._mount.kernel.rename(vfs, folder, _name(path), _name(to))

        await self.do(rename)

    async def exchange(self, path: str, other: str) -> None:
        """renameat2(2) with RENAME_EXCHANGE."""

        async def exchange(vfs: VFS) -> None:
            folder = await self._folder(vfs, path)
            await self._mount.kernel.rename(vfs, folder, _name(path), _name(other), EXCHANGE)

        await self.do(exchange)

    async def do(self, call: Callable[[VFS], Coroutine[Any, Any, T]]) -> T:
        """Raises Missing, Unknown."""
        await self._mount.is_there.wait()
        try:
            return await self._world.run(self._mount.process, call(self._mount.vfs))
        except Missing:
            raise
        except (DfsError, Died) as error:
            self._world.tell(f"{self.name} is told {error!r}")
            raise Unknown from error

    def written(self, ino: InodeId) -> None:
        """A program here has changed the file."""
        self._mount.kernel.written(ino)

    def works_in(self, directory: InodeId) -> None:
        self._mount.kernel.used.add(directory)

    async def _folder(self, vfs: VFS, path: str) -> InodeId:
        """Where a path is: the root, or a folder in it."""
        name, slash, _ = path.partition("/")
        if not slash:
            return ROOT
        if name not in self._folders:
            self._folders[name] = (await vfs.lookup(caller(), ROOT, name.encode())).ino
        self.works_in(self._folders[name])
        return self._folders[name]


def _name(path: str) -> bytes:
    return path.rpartition("/")[2].encode()


async def close(vfs: VFS, handle: Handle, owner: LockOwner = _OWNER) -> None:
    """close(2)."""
    try:
        await vfs.flush(handle, owner)
    finally:
        await vfs.release(handle)
