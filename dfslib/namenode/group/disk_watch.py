"""A leader whose disk is nearly full, takes no writes or hangs has another namenode lead, if the others are better off.

Elections know nothing of disks: a group whose disks are all full still needs a leader for those who read.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import aiohttp

from dfslib.errors import DfsError
from dfslib.namenode.group.disk_probe import DiskProbe
from dfslib.namenode.group.handover import Handover
from dfslib.namenode.group.port import Members, SharedLog
from dfslib.namenode.metadata.failures import free_bytes
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import StartAgain
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes
from dfslib.wire.group import NamenodeBody

log = logging.getLogger("dfs.group")

_SHORT_BYTES: Final = 64 << 20
"""The engine commits for a while yet with so much: a disk that fills slowly has no change refused."""
_MORE_BYTES: Final = 32 << 20
"""The next leader has so much more. Else two that are about as full would take turns."""
_FOLLOWING_BYTES: Final = 16 << 20
"""A follower with less is not counted on: it ends when it cannot write."""
_LOOK_S: Final = 0.25
_ASK_S: Final = 2.0
"""For the others to answer, and between two questions."""


class DiskWatch:
    def __init__(self, folder: Path, handover: Handover, tls: ClientTls, ports: Ports) -> None:
        """`folder`: of the store."""
        self._folder = folder
        self._handover = handover
        self._tls = tls
        self._disk = ports.disk
        self._probe = DiskProbe(folder, ports.disk, ports.clock.monotonic_s)
        self._answer: Callable[[bool], object] | None = None
        """Of the commit that waits."""
        self._stays = False
        """It was short of room at the last look, and no other one could lead."""
        self._is_over = False

    async def told_room(self) -> int:
        """Bytes, for a leader that asks. Anybody may ask: so it tells no more than a leader needs."""
        done, _ = await asyncio.wait([self._probe.renew()], timeout=_ASK_S)
        return min(self._room(), _SHORT_BYTES + _MORE_BYTES) if done else 0

    def decide(self, answer: Callable[[bool], object]) -> None:
        """A commit has found no room, and all others wait behind it. `answer` is told within seconds whether this
        namenode leads no more."""
        if self._is_over or self._stays or self._room() >= _SHORT_BYTES:
            answer(self._is_over)
        else:
            self._answer = answer
            self._handover.hurry()

    async def run(self, shared: SharedLog, members: Members) -> None:
        """Return once this namenode has led, and has given way. Raises StartAgain then if its disk hangs: those who
        wait for it are to ask the next one."""
        try:
            await shared.until_leading()
            while not await self._gives_way(members):  # noqa: ASYNC110 - no event tells of a disk
                await asyncio.sleep(_ASK_S if self._stays else _LOOK_S)
        finally:
            self._is_over = True
            self._tell_commit()
        if self._probe.hangs:
            raise StartAgain("the namenode's disk hangs")

    async def _gives_way(self, members: Members) -> bool:
        self._probe.renew()
        is_short = self._room() < _SHORT_BYTES
        if is_short:
            reason = self._probe.fault or "it is nearly full"
            if await self._hand_over(members, reason):
                return True
            if not self._stays:
                action = "it leads on, since too few of the others are there and better off"
                log.warning(event("the namenode's disk is not fit", reason=reason, action=action))
        self._stays = is_short
        self._handover.take_time()
        self._tell_commit()
        return False

    def _tell_commit(self) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            answer(self._is_over)

    def _room(self) -> int:
        """Bytes. A disk that takes no writes, or does not even tell, has none."""
        try:
            return 0 if self._probe.fault else free_bytes(self._folder, self._disk)
        except OSError:
            return 0

    async def _hand_over(self, members: Members, reason: str) -> bool:
        """Only where the others can do without this one: its process begins anew, which its disk may not allow."""
        rooms = await self._ask_followers(members)
        while len(rooms) >= members.quorum:
            successor = max(rooms, key=rooms.__getitem__)
            if rooms.pop(successor) < self._room() + _MORE_BYTES:
                break
            log.warning(event("the namenode's disk is not fit", reason=reason, action="another namenode is to lead"))
            self._stays = False
            if self._probe.hangs:
                self._handover.hurry()
            try:
                await members.give_way(successor)
            except DfsError as error:
                log.warning(event("namenode does not take over", url=successor.url, reason=error))
            else:
                return True
        return False

    async def _ask_followers(self, members: Members) -> dict[NamenodeBody, int]:
        """The room of those that can be counted on."""
        followers = [one for one in members.standing().namenodes if one.role == "follower"]
        connector, timeout = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), aiohttp.ClientTimeout(total=_ASK_S)
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            rooms = await asyncio.gather(*(_room_of(session, one.url) for one in followers))
        return {one: room for one, room in zip(followers, rooms, strict=True) if room >= _FOLLOWING_BYTES}


async def _room_of(session: aiohttp.ClientSession, url: str) -> int:
    """Bytes; 0 for who is not ready, or does not tell."""
    question = f"{url.rstrip('/')}{routes.HEALTHZ}?{routes.READY}&{routes.ROOM}"
    try:
        async with session.get(question, allow_redirects=False) as answer:
            return int(answer.headers.get(routes.HEADER_ROOM, 0))
    except (aiohttp.ClientError, OSError, ValueError) as error:
        log.debug(event("namenode does not tell its room", url=url, reason=error))
        return 0
