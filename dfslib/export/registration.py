"""An exporter's life with its namenode: it says again and again that it is there, and where; the namenode answers after
about a second, so that the end of the connection tells at once that the exporter has gone."""

from __future__ import annotations

import asyncio
import logging
import os
import stat
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from dfslib.datanode.namenode_client import NamenodeClient
from dfslib.datanode.store.volume import Volume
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
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.own_address import Addresses
from dfslib.runtime.tasks import HeldRequest
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire.exporters import ExporterRequest, FolderBody, Relay
from dfslib.wire.paths import encode_path

log = logging.getLogger("dfs.export")

_FINAL: Final = (Exists, InvalidArgument, NameTooLong, NotADirectory, NotEmpty)
"""They say at the start that a folder cannot be where it is wanted. Later somebody may make room again."""
_PAUSE_FIRST_S: Final = 0.1
_PAUSE_MAX_S: Final = 2.0
_BEAT_MIN_S: Final = 0.1
"""A namenode that does not hold its answers must not be flooded."""


class Registration:
    """`run` is the whole life; `leave` says good-bye once `run` has been cancelled."""

    def __init__(
        self,
        namenode: NamenodeClient,
        identity: Volume,
        exports: Sequence[Export],
        addresses: Addresses,
        chance: Random,
        monotonic: Callable[[], float],
        folder_changed: Callable[[], None],
        relay: Relay,
        call: Callable[[str, str], None],
    ) -> None:
        """`folder_changed`: one of them is another directory now. `call`: see Calls."""
        self._namenode = namenode
        self._identity = identity
        self._exports = exports
        self._addresses = addresses
        self._chance = chance
        self._monotonic = monotonic
        self._folder_changed = folder_changed
        self._relay: Final = relay
        self._call = call
        self._is_relayed = relay == "always"
        self._reason = ""
        """Why the namenode is waited for; told once."""
        self._pause_s = 0.0
        self._held = HeldRequest()
        self.offered: Final = asyncio.Event()
        """Set once the namenode knows of it."""

    async def run(self) -> None:
        """Never returns. Raises what keeps the folders from having their places in the tree at the start."""
        while True:
            began_s = self._monotonic()
            try:
                is_wanted = await self._offer()
            except DfsError as error:
                if isinstance(error, ForeignVolume) and not self.offered.is_set():
                    raise ForeignVolume(
                        f"{error}. To export here, remove {self._identity.root}, which has its key, or name another "
                        "folder with --data-dir or DFS_EXPORT_STATE"
                    ) from error
                if isinstance(error, _FINAL) and not self.offered.is_set():
                    raise
                await self._wait(str(error))
                continue
            self._pause_s, self._reason = 0.0, ""
            if not is_wanted:  # else the next client would wait for this pause
                await asyncio.sleep(max(0.0, _BEAT_MIN_S - (self._monotonic() - began_s)))

    async def leave(self) -> None:
        """Nobody is sent here any more."""
        try:
            if self.offered.is_set():
                await self._namenode.offer(await self._request(leaving=True))
        except DfsError as error:
            log.info(event("left without the namenode's knowledge", reason=error))
        finally:
            await self._held.close()

    async def _offer(self) -> bool:
        """Whether the namenode has asked for lines."""
        for export in self._exports:
            if await asyncio.to_thread(export.folder.look_again):
                self._folder_changed()
        answer = await self._held.answer(self._namenode.offer(await self._request()))
        if not self.offered.is_set() or (answer.cluster_id, answer.epoch) != self._bound_to:
            await asyncio.to_thread(self._identity.bind, answer.cluster_id, answer.epoch)
        for export, ino in zip(self._exports, answer.inodes, strict=True):
            export.folder.ino = InodeId(ino)
        if not self.offered.is_set():
            self.offered.set()
            for export in self._exports:
                log.info(event("exported", path=os.fsdecode(export.path), url=answer.url, inode=export.folder.ino))
        self._tell_way(answer.relayed)
        for ticket in answer.tickets:
            self._call(self._namenode.url, ticket)
        return bool(answer.tickets)

    def _tell_way(self, relayed: str) -> None:
        """Where it is news: that is slower, and its owner may have a port to open."""
        if relayed and not self._is_relayed:
            log.warning(event("not reached from outside", reason=relayed, action="the namenode relays"))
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
        self._pause_s = min(_PAUSE_MAX_S, self._pause_s * 2 or _PAUSE_FIRST_S)
        await asyncio.sleep(self._pause_s * self._chance.uniform(0.5, 1))
