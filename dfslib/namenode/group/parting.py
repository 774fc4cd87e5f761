"""Tells members that their group has gone on without them (alone.py), and hears that of others.

They may come back, all of them with what they had, and would go on as the group that they were. So each is asked for
until it has heard it; it notes that in its folder, ends, and never starts with that folder again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

import aiohttp
from aiohttp import web

from dfslib.errors import InputOutput, Unavailable, Unproven
from dfslib.namenode.group.directory import Directory
from dfslib.namenode.log.raft.members import Peer
from dfslib.namenode.log.raft.sockets import Identity, accept, connect
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.http_errors import Handler
from dfslib.wire import routes
from dfslib.wire.namenodes import PeerBody

log = logging.getLogger("dfs.group")

_AGAIN_S: Final = 0.3
"""Members that are started together elect one of them after a little more."""


class Parting:
    def __init__(self, directory: Directory, identity: Identity, tls: ClientTls) -> None:
        self._directory = directory
        self._identity = identity
        self._tls = tls
        self._is_given_up = asyncio.Event()

    def handlers(self) -> Mapping[str, Handler]:
        """By their path."""
        return {routes.GROUP_PARTING: self._hear}

    async def _hear(self, request: web.Request) -> web.StreamResponse:
        response, sealed = await accept(request, self._identity, "parting")
        if sealed is not None:
            try:
                self._directory.be_given_up()
                await sealed.send(b"heard")
            finally:
                self._is_given_up.set()
                await sealed.close()
        return response

    async def until_given_up(self) -> None:
        """Raises InputOutput then."""
        while True:
            await self._is_given_up.wait()
            self._is_given_up.clear()
            require_wanted(self._directory)

    async def tell(self) -> None:
        """Return once all have heard it. Raises InputOutput, OSError."""
        connector = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp)
        async with aiohttp.ClientSession(connector=connector) as session:
            while left := self._directory.given_up:
                has_heard = await asyncio.gather(*(self._tell(session, peer) for peer in left))
                if any(has_heard):
                    self._directory.give_up([peer for peer, heard in zip(left, has_heard, strict=True) if not heard])
                await asyncio.sleep(_AGAIN_S)

    async def _tell(self, session: aiohttp.ClientSession, peer: PeerBody) -> bool:
        """Whether it needs to be told no more."""
        address, to = peer.url.rstrip("/") + routes.GROUP_PARTING, Peer(peer.id, peer.url, peer.folder)
        try:
            async with connect(session, address, self._identity, to, "parting") as sealed:
                has_heard = await sealed.receive() is not None
        except Unavailable:
            return False
        except Unproven:  # its place was taken by another directory
            has_heard = True
        if has_heard:
            log.warning(event("a namenode of before is given up", id=peer.id, url=peer.url))
        return has_heard


def require_wanted(directory: Directory) -> None:
    """Raises InputOutput where the directory was given up."""
    if directory.is_given_up:
        raise InputOutput(
            "another namenode has gone on without this one (dfs namenode open --force): to add it anew, empty its "
            "folder",
            str(directory.path),
        )
