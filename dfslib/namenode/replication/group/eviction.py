"""Evicts the former members of a group after `open --force` (alone.py), and handles being evicted.

If those members came back with their folders, they would continue as the old group. So each is contacted until it
answers. It then records the eviction in its folder, exits, and never starts with that folder again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

import aiohttp
from aiohttp import web

from dfslib.errors import InputOutput, Unavailable, Unproven
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.sockets import Identity, accept, connect
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.http_errors import Handler
from dfslib.wire import routes
from dfslib.wire.namenodes import PeerBody

log = logging.getLogger("dfs.group")

_RETRY_S: Final = 0.3
"""The retry interval. It is just shorter than the time that members started together need to elect a leader."""


class Eviction:
    def __init__(self, directory: Directory, identity: Identity, tls: ClientTls) -> None:
        self._directory = directory
        self._identity = identity
        self._tls = tls
        self._is_given_up = asyncio.Event()

    def handlers(self) -> Mapping[str, Handler]:
        """Return the HTTP handler that receives eviction notices, keyed by its path."""
        return {routes.GROUP_PARTING: self._handle_eviction}

    async def _handle_eviction(self, request: web.Request) -> web.StreamResponse:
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
        """Raise InputOutput once this member is evicted."""
        while True:
            await self._is_given_up.wait()
            self._is_given_up.clear()
            require_not_evicted(self._directory)

    async def notify_all(self) -> None:
        """Notify the evicted members, and return when all have answered. Raises InputOutput or OSError."""
        connector = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp)
        async with aiohttp.ClientSession(connector=connector) as session:
            while left := self._directory.given_up:
                answered = await asyncio.gather(*(self._notify(session, peer) for peer in left))
                if any(answered):
                    self._directory.give_up([peer for peer, is_done in zip(left, answered, strict=True) if not is_done])
                await asyncio.sleep(_RETRY_S)

    async def _notify(self, session: aiohttp.ClientSession, peer: PeerBody) -> bool:
        """Notify one member. Return whether it needs no further attempt."""
        address, to = peer.url.rstrip("/") + routes.GROUP_PARTING, Peer(peer.id, peer.url, peer.folder)
        try:
            async with connect(session, address, self._identity, to, "parting") as sealed:
                answered = await sealed.receive() is not None
        except Unavailable:
            return False
        except Unproven:  # a different directory now runs at that address
            answered = True
        if answered:
            log.warning(event("former member evicted", id=peer.id, url=peer.url))
        return answered


def require_not_evicted(directory: Directory) -> None:
    """Raise InputOutput if the directory was evicted."""
    if directory.is_given_up:
        raise InputOutput(
            "this namenode was evicted from its group by `dfs namenode open --force` on another namenode: to add it "
            "again, empty its folder",
            str(directory.path),
        )
