"""An exporter's registration with the namenode, renewed by heartbeats that carry its address and exports.

The namenode holds each heartbeat for about a second, so a closed connection shows at once that the exporter is gone.
"""

from __future__ import annotations

import asyncio
import logging
import os
import stat
from collections.abc import Sequence
from typing import Final

from dfslib.errors import (
    DfsError,
    Exists,
    ForeignVolume,
    InvalidArgument,
    NameTooLong,
    NotADirectory,
    NotEmpty,
)
from dfslib.export.services import Export
from dfslib.export.tunnels import Tunnels
from dfslib.export.watches import Watches
from dfslib.model import InodeId
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.logs import event
from dfslib.runtime.own_address import Addresses
from dfslib.runtime.ports import Ports
from dfslib.runtime.tasks import HeldRequest
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire.exporters import ExporterRequest, FolderBody, Relay
from dfslib.wire.paths import encode_path

log = logging.getLogger("dfs.export")

_FATAL_AT_START: Final = (Exists, InvalidArgument, NameTooLong, NotADirectory, NotEmpty)
"""Errors that mean a folder cannot be exported at its path. Fatal at startup; later the conflict may go away."""
_BEAT_MIN_S: Final = 0.1
"""Minimum heartbeat interval, in case the namenode does not hold heartbeats."""


class Registration:
    """Keeps the exporter registered while `run` runs. After cancelling `run`, call `leave` to deregister."""

    def __init__(
        self,
        namenode: NamenodeClient,
        identity: Volume,
        exports: Sequence[Export],
        addresses: Addresses,
        ports: Ports,
        watches: Watches,
        relay: Relay,
        tunnels: Tunnels,
    ) -> None:
        self._namenode = namenode
        self._identity = identity
        self._exports = exports
        self._addresses = addresses
        self._monotonic = ports.clock.monotonic_s
        self._watches = watches
        self._relay: Final = relay
        self._tunnels = tunnels
        self._is_relayed = relay == "always"
        self._reason = ""
        """The last reason for waiting for the namenode, so that it is logged only once."""
        self._backoff = Backoff(0.1, 2.0, ports.chance.random)
        self._held = HeldRequest()
        self.offered: Final = asyncio.Event()
        """Set after the first successful registration."""

    async def run(self) -> None:
        """Send heartbeats until cancelled. At startup, raises if a folder cannot be exported at its path."""
        while True:
            began_s = self._monotonic()
            try:
                is_wanted = await self._offer()
            except DfsError as error:
                if isinstance(error, ForeignVolume) and not self.offered.is_set():
                    raise ForeignVolume(
                        f"{error}. To export here, remove {self._identity.root}, which holds its key, or use another "
                        "folder with --data-dir or DFS_EXPORT_STATE"
                    ) from error
                if isinstance(error, _FATAL_AT_START) and not self.offered.is_set():
                    raise
                await self._wait(str(error))
                continue
            self._backoff.reset()
            self._reason = ""
            if not is_wanted:  # a pause would delay the next tunnel request
                await asyncio.sleep(max(0.0, _BEAT_MIN_S - (self._monotonic() - began_s)))

    async def leave(self) -> None:
        """Deregister from the namenode, so that it sends no more clients to this exporter."""
        try:
            if self.offered.is_set():
                await self._namenode.offer(await self._request(leaving=True))
        except DfsError as error:
            log.info(event("cannot notify the namenode of this stop", reason=error))
        finally:
            await self._held.close()

    async def _offer(self) -> bool:
        """Send one heartbeat and apply the response. Return whether the namenode requested tunnels."""
        for export in self._exports:
            if await asyncio.to_thread(export.folder.refresh):
                self._watches.forget()
        answer = await self._held.answer(self._namenode.offer(await self._request()))
        if not self.offered.is_set() or (answer.cluster_id, answer.epoch) != self._bound_to:
            await asyncio.to_thread(self._identity.bind, answer.cluster_id, answer.epoch)
        for export, ino in zip(self._exports, answer.inodes, strict=True):
            export.folder.ino = InodeId(ino)
        if not self.offered.is_set():
            self.offered.set()
            for export in self._exports:
                log.info(event("exported", path=os.fsdecode(export.path), url=answer.url, inode=export.folder.ino))
        self._warn_if_relayed(answer.relayed)
        for ticket in answer.tickets:
            self._tunnels.call(self._namenode.url, ticket)
        return bool(answer.tickets)

    def _warn_if_relayed(self, relayed: str) -> None:
        """Log a warning when the namenode starts relaying this exporter's traffic.

        Relaying is slower than a direct connection, so the owner may want to open a port.
        """
        if relayed and not self._is_relayed:
            log.warning(event("the namenode cannot reach this exporter", reason=relayed, action="relaying"))
        self._is_relayed = bool(relayed)

    @property
    def _bound_to(self) -> tuple[str, int]:
        return self._identity.cluster_id, self._identity.epoch

    async def _request(self, *, leaving: bool = False) -> ExporterRequest:
        addresses, tops = self._addresses, [export.folder.top for export in self._exports]
        return ExporterRequest(
            node_id=self._identity.node_id,
            cluster_id=self._identity.cluster_id,
            protocol=PROTOCOL_VERSION,
            port=addresses.port,
            url=await addresses.url_towards(self._namenode.url),
            public_url=addresses.public_url,
            paths=[encode_path(export.path) for export in self._exports],
            epoch=self._identity.epoch,
            version=VERSION,
            leaving=leaving,
            relay=self._relay,
            folders=[FolderBody(stat.S_IMODE(top.st_mode), top.st_uid, top.st_gid) for top in tops],
        )

    async def _wait(self, reason: str) -> None:
        if reason != self._reason:
            self._reason = reason
            log.warning(event("waiting for the namenode", namenode=self._namenode.url, reason=reason))
        await asyncio.sleep(self._backoff.next_s())
