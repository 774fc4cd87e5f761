"""A leader whose disk is nearly full has another namenode lead, where enough others have more room.

Elections know nothing of room: a group whose disks are all full still needs a leader for those who read.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import aiohttp

from dfslib.errors import DfsError
from dfslib.namenode.group.handover import Handover
from dfslib.namenode.group.port import Members, SharedLog
from dfslib.namenode.metadata.failures import free_bytes
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes
from dfslib.wire.group import NamenodeBody

log = logging.getLogger("dfs.group")

_SHORT_BYTES: Final = 64 << 20
"""The engine commits for a while yet with so much: a disk that fills slowly has no change refused."""
_MORE_BYTES: Final = 32 << 20
"""The next leader has so much more. Else two that are about as full would take turns."""
_PLENTY_BYTES: Final = _SHORT_BYTES + _MORE_BYTES
_LOOK_S: Final = 0.25
_ASK_S: Final = 1.0
"""For the others to answer, and between two questions."""


class Room:
    def __init__(self, folder: Path, disk: Disk, handover: Handover, tls: ClientTls) -> None:
        """`folder`: of the store."""
        self._folder = folder
        self._disk = disk
        self._handover = handover
        self._tls = tls
        self._answer: Callable[[bool], object] | None = None
        """Of the commit that waits."""
        self._is_over = False
        self._stays = False
        """It was short of room at the last look, and no other one could lead."""

    def headers(self) -> dict[str, str]:
        """For a follower's answer to `/healthz`. Anybody may ask that: so it tells no more than the leader needs."""
        return {routes.HEADER_ROOM: str(min(self._free_bytes(), _PLENTY_BYTES))}

    def decide(self, answer: Callable[[bool], object]) -> None:
        """A commit has found no room, and all others wait behind it. `answer` is told within seconds whether this
        namenode leads no more."""
        if self._is_over or self._stays or self._free_bytes() >= _SHORT_BYTES:
            answer(self._is_over)
        else:
            self._answer = answer
            self._handover.hurry()

    async def watch(self, shared: SharedLog, members: Members) -> None:
        """Return once this namenode has led, and has given way. To be cancelled when its process ends."""
        try:
            await shared.until_leading()
            while True:
                if self._free_bytes() >= _SHORT_BYTES:
                    self._stays = False
                    self._lead_on()
                elif await self._give_way(members):
                    return
                await asyncio.sleep(_ASK_S if self._stays else _LOOK_S)
        finally:
            self._is_over = True
            if self._answer is not None:
                self._answer(True)

    def _lead_on(self) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            self._handover.take_time()
            answer(False)

    def _free_bytes(self) -> int:
        """A disk that does not even tell has none."""
        try:
            return free_bytes(self._folder, self._disk)
        except OSError:
            return 0

    async def _give_way(self, members: Members) -> bool:
        """Only where the others can do without this one: its process begins anew, which a full disk may not allow."""
        roomier = await self._roomier(members)
        if len(roomier) < members.quorum:
            self._stay("too few of the others are there and have more room")
            return False
        self._stays = False
        log.warning(event("the namenode's disk is nearly full", action="another namenode is to lead"))
        for successor in roomier:
            try:
                await members.give_way(successor)
            except DfsError as error:
                log.warning(event("namenode does not take over", url=successor.url, reason=error))
            else:
                return True
        self._stay("none of the others takes over")
        return False

    def _stay(self, reason: str) -> None:
        if not self._stays:
            log.warning(event("the namenode's disk is nearly full", action="it leads on", reason=reason))
        self._stays = True
        self._lead_on()

    async def _roomier(self, members: Members) -> list[NamenodeBody]:
        """The followers that are ready, and have more room than this one."""
        followers = [one for one in members.standing().namenodes if one.role == "follower"]
        connector, timeout = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), aiohttp.ClientTimeout(total=_ASK_S)
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            rooms = await asyncio.gather(*(_room_of(session, one.url) for one in followers))
        wanted = self._free_bytes() + _MORE_BYTES  # looked at again: they may share a disk that was just freed
        return [one for one, room in zip(followers, rooms, strict=True) if room >= wanted]


async def _room_of(session: aiohttp.ClientSession, url: str) -> int:
    """Bytes; 0 for who is not ready, or does not tell."""
    try:
        async with session.get(f"{url.rstrip('/')}{routes.HEALTHZ}?{routes.READY}", allow_redirects=False) as answer:
            return int(answer.headers.get(routes.HEADER_ROOM, 0))
    except (aiohttp.ClientError, OSError, ValueError) as error:
        log.debug(event("namenode does not tell its room", url=url, reason=error))
        return 0
