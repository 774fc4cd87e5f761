"""A leader whose disk is nearly full, takes no writes or hangs has another namenode lead, if the others are better off.

Elections know nothing of disks: a group whose disks are all full still needs a leader for those who read.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import aiohttp

from dfslib.errors import DfsError, Unavailable
from dfslib.namenode.group.disk_probe import HANGS_S, DiskProbe
from dfslib.namenode.group.handover import Handover
from dfslib.namenode.log.port import Members, SharedLog
from dfslib.namenode.store.failures import free_bytes
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess
from dfslib.runtime.tasks import Tasks, run_forever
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
        await asyncio.wait([self._probe.renew()], timeout=HANGS_S)
        return min(self._room(), _SHORT_BYTES + _MORE_BYTES)

    def decide(self, answer: Callable[[bool], object]) -> None:
        """A commit has found no room, and all others wait behind it. `answer` is told within seconds whether this
        namenode leads no more."""
        if self._is_over or self._stays or self._room() >= _SHORT_BYTES:
            answer(self._is_over)
        else:
            self._answer = answer
            self._handover.hurry(self)

    async def run(self, shared: SharedLog, members: Members) -> None:
        """Return once this namenode has led, and has given way. Raises RestartProcess then if its disk hangs: those who
        wait for it are to ask the next one. Raises it, too, where this process stays without file descriptors."""
        tasks = Tasks()
        try:
            await shared.until_leading()
            await self._look()
            tasks.spawn(run_forever(self._look, _LOOK_S, "probe of the disk"), "probes of the disk")
            while not await self._gives_way(members):
                if self._probe.lacks_descriptors:
                    await self._begin_anew(shared)
                self._handover.take_time(self)
                self._tell_commit()
                await asyncio.sleep(_ASK_S if self._stays else _LOOK_S)
            if self._probe.hangs:
                raise RestartProcess("the namenode's disk hangs")
        finally:
            self._is_over = True
            self._tell_commit()
            await tasks.close()

    async def _begin_anew(self, shared: SharedLog) -> NoReturn:
        """Without descriptors it cannot ask the others how they are, and need not: a new process has descriptors
        again, and takes part. The log hands over by the connections that it has."""
        reason = "the namenode has no file descriptors left"
        log.error(event(reason, action="it starts again; raise `ulimit -n`"))
        async with self._handover.leaving():
            await shared.resign()
        raise RestartProcess(reason, is_graceful=not shared.may_answer)

    async def _look(self) -> None:
        self._probe.renew()
        if self._probe.hangs:
            self._handover.hurry(self)

    async def _gives_way(self, members: Members) -> bool:
        if self._room() >= _SHORT_BYTES:
            self._stays = False
            return False
        unfit = partial(event, "the namenode's disk is not fit", reason=self._probe.fault or "it is nearly full")
        try:
            await self._successor(members)
            self._stays = False
            log.warning(unfit(action="another namenode is to lead"))
            async with self._handover.leaving():
                # It asks again, since uploads may have taken long.
                await members.give_way(await self._successor(members))
        except DfsError as error:
            if not self._stays:
                log.warning(unfit(action=f"it leads on: {error}"))
            self._stays = True
        return not self._stays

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

    async def _successor(self, members: Members) -> NamenodeBody:
        """Raises Unavailable where this one is to lead on. The others have to do without it: its process begins anew,
        which its disk may not allow."""
        rooms = await self._ask_followers(members)
        if len(rooms) < members.quorum:
            raise Unavailable("too few of the others are there and can write")
        better = [one for one, room in rooms.items() if room >= self._room() + _MORE_BYTES]
        if not better:
            raise Unavailable("none of the others is better off")
        return max(better, key=lambda one: one.index or 0)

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
