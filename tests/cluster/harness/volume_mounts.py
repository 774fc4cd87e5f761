"""The session of a volume's mount over a bare WebSocket, so that a test decides every message. It also runs in the
simulator."""

from __future__ import annotations

import asyncio
import itertools

import aiohttp

from dfslib.errors import DfsError, Unavailable, from_code
from dfslib.model import FileType
from dfslib.runtime.shown_token import authorization
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import session as wire
from dfslib.wire.volumes import DEFINITIONS, KEEP_ALIVE_S, JoinVolume, KeepAlive, VolumeWanted


class BareMount:
    def __init__(self, url, volume, host, token="", definitions=DEFINITIONS):
        self.url, self.volume, self.host, self.token, self.definitions = url, volume, host, token, definitions
        self.session, self.generation, self.welcome = "", 0, None
        self.wanted_by = []
        self._numbers = itertools.count(1)
        self._answers = {}
        self._tasks = []
        self._http = self._socket = None

    async def join(self):
        """Connect once, as a new mount or as a returning one. Raises the namenode's refusal."""
        await self.disconnect()
        self._http = aiohttp.ClientSession()
        try:
            self._socket = await self._http.ws_connect(
                self.url.rstrip("/") + "/session", headers=authorization(self.token)
            )
            volume = JoinVolume(self.volume, self.host, self.generation, self.definitions)
            hello = wire.Hello(PROTOCOL_VERSION, f"{self.host}:{self.volume}", self.session, volume=volume)
            await self._socket.send_bytes(wire.encode(hello))
            if (message := await self._socket.receive()).type is not aiohttp.WSMsgType.BINARY:
                raise Unavailable("the connection ended")
            if isinstance(first := wire.decode_from_namenode(message.data), wire.Failure):
                raise from_code(first.error, first.message)
        except BaseException:
            await self.disconnect()
            raise
        self.welcome, self.session, self.generation = first, first.session, first.volume.generation
        self._tasks = [asyncio.create_task(self._read()), asyncio.create_task(self._keep_alive())]
        return self

    async def rejoin(self):
        """Reconnect as a mount does: in a new session if the old one has ended."""
        try:
            await self.join()
        except DfsError as error:
            if error.code != "ESTALE":
                raise
            self.session = ""
            await self.join()
        await self.call(wire.RENEW)
        return self

    async def _read(self):
        async for frame in self._socket:
            if frame.type is not aiohttp.WSMsgType.BINARY:
                break
            message = wire.decode_from_namenode(frame.data)
            if isinstance(message, VolumeWanted):
                self.wanted_by.append(message.host)
            elif isinstance(message, wire.Answer | wire.Failure):
                self._answers.pop(message.seq).set_result(message)

    async def _keep_alive(self):
        while not self._socket.closed:
            await self._socket.send_bytes(wire.encode(wire.Request(0, KeepAlive())))
            await asyncio.sleep(KEEP_ALIVE_S)

    async def call(self, operation):
        """Return the result. Raises the namenode's error, or Unavailable if the connection ends first."""
        seq = next(self._numbers)
        answer = self._answers[seq] = asyncio.get_running_loop().create_future()
        try:
            await self._socket.send_bytes(wire.encode(wire.Request(seq, operation)))
        except ConnectionError:
            raise Unavailable("the connection ended") from None
        await asyncio.wait([answer, self._tasks[0]], return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            raise Unavailable("the connection ended")
        if isinstance(message := answer.result(), wire.Failure):
            raise from_code(message.error, message.message)
        return message.result

    @property
    def directory(self):
        return self.welcome.volume.directory

    async def create(self, name):
        """Create a file unless it exists, open it, and return its inode number."""
        create = wire.Create(self.directory, name.encode(), FileType.FILE, 0o644, 0, 0, exclusive=False, open=True)
        return (await self.call(create)).attr.ino

    async def lock(self, ino):
        await self.call(wire.SetLock(ino, 1, 1, 0, wire.LOCK_END))

    async def leave(self):
        await self.call(wire.Goodbye())
        await self.disconnect()

    async def disconnect(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._socket is not None:
            await self._socket.close()
        if self._http is not None:
            http, self._http = self._http, None
            await http.close()
