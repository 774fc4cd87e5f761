"""Sends and receives snapshots of the store, for members that need trimmed entries. Each is made on request."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from aiohttp import web

from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.namenode.replication.raft.entries import Base
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.sockets import PIECE_BYTES, Identity, Sealed, accept, connect
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire import routes
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.group")

_MADE_S: Final = 600.0
"""How long writing or installing a snapshot may take: minutes for a large store."""
_PIECE_S: Final = 10.0


class _Head(msgspec.Struct, frozen=True, array_like=True):
    base: Base
    size: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Head).decode


class Snapshots:
    def __init__(self, folder: Path, identity: Identity, make: Callable[[Path], Awaitable[Base]], disk: Disk) -> None:
        """Transfer snapshots between members, using `folder` only for their temporary files.

        `make` writes a snapshot and returns its position in the log; it raises DfsError or OSError.
        """
        self._folder = folder
        self._identity = identity
        self._make = make
        self._disk = disk
        self._turn = asyncio.Lock()
        self._names = itertools.count()
        self.under_way = 0
        """The number of snapshots being sent. Their receivers will need the entries that follow."""

    def clear(self) -> None:
        """Delete the files of interrupted transfers. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._folder)
        self._folder.mkdir()

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.GROUP_SNAPSHOT, self._serve)]

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        response, sealed = await accept(request, self._identity, "snapshot")
        if sealed is None:
            return response
        folder = self._folder / f"sent-{next(self._names)}"
        """A folder of its own, because an interrupted snapshot leaves more than one file."""
        self.under_way += 1
        sending = asyncio.create_task(self._make_and_send(sealed, folder / "store"), name="snapshot")
        has_gone = asyncio.ensure_future(sealed.receive())
        """The receiver sends nothing, and closes the connection when it has finished."""
        try:
            await asyncio.wait({sending, has_gone}, return_when=asyncio.FIRST_COMPLETED)
            if not sending.done():  # or abandoned snapshots would queue up
                raise Unavailable("the receiver has disconnected")
            await sending
            async with asyncio.timeout(_MADE_S):
                await has_gone
        except (DfsError, OSError, TimeoutError) as error:
            log.warning(event("cannot send a snapshot", id=sealed.peer.id, reason=error))
        finally:
            self.under_way -= 1
            for task in (sending, has_gone):
                task.cancel()
            await asyncio.gather(sending, has_gone, return_exceptions=True)
            await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
            await sealed.close()
        return response

    async def _make_and_send(self, sealed: Sealed, path: Path) -> None:
        async with self._turn:
            path.parent.mkdir()
            base = await self._make(path)
            with await asyncio.to_thread(path.open, "rb") as file:
                await self._send(sealed, base, file)
            path.unlink()

    async def _send(self, sealed: Sealed, base: Base, file: BinaryIO) -> None:
        size = file.seek(0, 2)
        file.seek(0)
        log.info(event("snapshot sent", id=sealed.peer.id, commit=base.number, bytes=size))
        await sealed.send(_encode(_Head(base, size)))
        while piece := await asyncio.to_thread(file.read, PIECE_BYTES):
            async with asyncio.timeout(_PIECE_S):
                await sealed.send(piece)

    async def take(self, session: PeerSession, peer: Peer, install: Callable[[Path, Base], Awaitable[None]]) -> None:
        """Fetch a snapshot from `peer` and pass it to `install`. Raises DfsError or OSError."""
        path = self._folder / "taken"
        address = peer.url.rstrip("/") + routes.GROUP_SNAPSHOT
        try:
            async with connect(session, address, self._identity, peer, "snapshot") as sealed:
                base = await _receive(sealed, path, self._disk)
                await install(path, base)
        except TimeoutError:
            raise Unavailable(f"the snapshot from {peer.url} timed out") from None
        finally:
            path.unlink(missing_ok=True)


async def _receive(sealed: Sealed, path: Path, disk: Disk) -> Base:
    """Save a snapshot durably, and return its position. Raises DfsError, OSError or TimeoutError."""
    async with asyncio.timeout(_MADE_S):
        data = await sealed.receive()
    if data is None:
        raise Unavailable("the other namenode has no snapshot")
    try:
        head = _decode(data)
    except UNDECODABLE as error:
        raise InputOutput(f"the snapshot's header cannot be read: {error}") from error
    left = head.size
    with await asyncio.to_thread(path.open, "wb") as file:
        while left > 0:
            async with asyncio.timeout(_PIECE_S):
                data = await sealed.receive()
            if data is None:
                raise Unavailable("the other namenode disconnected during the snapshot")
            left -= len(data)
            await asyncio.to_thread(file.write, data)
        if left < 0:
            raise InputOutput("the snapshot is longer than its header says", str(path))
        await asyncio.to_thread(file.flush)
        await asyncio.to_thread(disk.sync_file, file.fileno())
    return head.base
