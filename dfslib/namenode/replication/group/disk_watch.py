"""Transfers leadership if the leader's disk is nearly full, fails or hangs, and another member's is better.

Elections ignore disks, because a group whose disks are all full still needs a leader for reads.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import aiohttp

from dfslib.errors import DfsError, Unavailable
from dfslib.namenode.replication.group.handover import Handover
from dfslib.namenode.replication.group.members import Members
from dfslib.namenode.replication.log.shared import SharedLog
from dfslib.namenode.store.failures import free_bytes
from dfslib.runtime.disk import Disk
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess
from dfslib.runtime.tasks import Tasks
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes
from dfslib.wire.group import NamenodeBody

log = logging.getLogger("dfs.group")

_SHORT_BYTES: Final = 64 << 20
"""The leader hands over below this much free space, early enough that a slowly filling disk refuses no change."""
_MORE_BYTES: Final = 32 << 20
"""A successor needs this much more free space, or two similarly full members would take turns."""
_FOLLOWING_BYTES: Final = 16 << 20
"""A follower with less free space does not count towards the quorum, because it exits when it cannot write."""
_POLL_S: Final = 0.25
_ASK_S: Final = 2.0
"""The timeout of a query to the followers, and the interval between queries."""


HANGS_S: Final = 10.0
"""A busy disk can take seconds for a sync, and clients give up after thirty."""
_FRESH_S: Final = 3.0
"""How long a result stays valid. A leader that could not wait for it asks again sooner."""
_FORGOTTEN_S: Final = 2 * _FRESH_S
"""A follower probes only on request, so an older result means nothing when it starts to lead."""
_LACKS_MAX: Final = 4
"""Consecutive probes without a file descriptor, about ten seconds. A burst of requests frees its own sooner."""


class DiskProbe:
    """Tests a disk by writing and syncing a small file. Free space alone does not reveal inodes, quotas or hangs."""

    def __init__(self, folder: Path, disk: Disk, monotonic: Callable[[], float]) -> None:
        self._folder = folder
        self._disk = disk
        self._monotonic = monotonic
        self._last: asyncio.Future[None] | None = None
        self._begun_s = self._ended_s = -math.inf
        self._error = ""
        self._lacks = 0

    @property
    def lacks_descriptors(self) -> bool:
        """Whether several probes in a row have hit the process's file descriptor limit (EMFILE, not ENFILE)."""
        return self._lacks >= _LACKS_MAX

    @property
    def hangs(self) -> bool:
        return self._last is not None and not self._last.done() and self._monotonic() - self._begun_s > HANGS_S

    @property
    def fault(self) -> str:
        """The problem that the last probe found, for operators, or an empty string."""
        return f"a write has been blocked for {HANGS_S:g} s" if self.hangs else self._error

    def renew(self) -> asyncio.Future[None]:
        """Start a probe, unless one is running or recent. Its future may never complete, and must not be cancelled."""
        if self._last is None or (self._last.done() and self._monotonic() - self._ended_s >= _FRESH_S):
            self._begun_s = self._monotonic()
            if self._begun_s - self._ended_s > _FORGOTTEN_S:
                self._error, self._lacks = "", 0
            self._last = asyncio.get_running_loop().run_in_executor(None, self._write)
        return self._last

    def _write(self) -> None:
        try:
            with tempfile.TemporaryFile(dir=self._folder, buffering=0) as file:
                file.write(b"\n")
                self._disk.sync_data(file.fileno())
        except OSError as error:
            if error.errno == errno.EMFILE:  # not a fault of the disk
                self._lacks += 1
            else:
                self._error, self._lacks = error.strerror or repr(error), 0
        else:
            self._error, self._lacks = "", 0
        self._ended_s = self._monotonic()


class DiskWatch:
    def __init__(self, folder: Path, handover: Handover, tls: ClientTls, ports: Ports) -> None:
        """Watch the disk that holds `folder`, the folder of the metadata store."""
        self._folder = folder
        self._handover = handover
        self._tls = tls
        self._disk = ports.disk
        self._probe = DiskProbe(folder, ports.disk, ports.clock.monotonic_s)
        self._answer: Callable[[bool], object] | None = None
        """The callback of a commit that waits in `decide`."""
        self._stays = False
        """At the last check, space was low and no other member could lead."""
        self._is_over = False

    async def reported_free_bytes(self) -> int:
        """Return the free disk space to report to a leader that is looking for a successor.

        The value is capped at what a successor needs, because the route requires no token.
        """
        await asyncio.wait([self._probe.renew()], timeout=HANGS_S)
        return min(self._free_bytes(), _SHORT_BYTES + _MORE_BYTES)

    def decide(self, answer: Callable[[bool], object]) -> None:
        """Decide whether the leader steps down after a commit has found the disk full.

        That commit blocks all others until `answer` is called, within seconds, with whether this namenode has stepped
        down.
        """
        if self._is_over or self._stays or self._free_bytes() >= _SHORT_BYTES:
            answer(self._is_over)
        else:
            self._answer = answer
            self._handover.hurry(self)

    async def run(self, shared: SharedLog, members: Members) -> None:
        """Watch the disk while leading, and return after handing over.

        Raises RestartProcess instead if the disk hangs, so that waiting clients move to the next leader, or if the
        process stays out of file descriptors.
        """
        tasks, jobs = Tasks(), Jobs()
        jobs.add("probe of the disk", self._check_probe, _POLL_S)
        try:
            await shared.until_leading()
            await self._check_probe()
            jobs.start(tasks)
            while not await self._gives_way(members):
                if self._probe.lacks_descriptors:
                    await self._restart(shared)
                self._handover.take_time(self)
                self._answer_commit()
                await asyncio.sleep(_ASK_S if self._stays else _POLL_S)
            if self._probe.hangs:
                raise RestartProcess("the namenode's disk hangs")
        finally:
            self._is_over = True
            self._answer_commit()
            await tasks.close()

    async def _restart(self, shared: SharedLog) -> NoReturn:
        """Resign leadership and restart the process, to free its file descriptors.

        Choosing a successor would need new connections, so the log hands over leadership on those that are open.
        """
        reason = "the namenode has no file descriptors left"
        log.error(event(reason, action="restarting; raise `ulimit -n`"))
        async with self._handover.leaving():
            await shared.resign()
        raise RestartProcess(reason, is_graceful=not shared.may_answer)

    async def _check_probe(self) -> None:
        self._probe.renew()
        if self._probe.hangs:
            self._handover.hurry(self)

    async def _gives_way(self, members: Members) -> bool:
        if self._free_bytes() >= _SHORT_BYTES:
            self._stays = False
            return False
        unfit = partial(event, "the leader's disk is unhealthy", reason=self._probe.fault or "it is nearly full")
        try:
            await self._successor(members)
            self._stays = False
            log.warning(unfit(action="handing over leadership"))
            async with self._handover.leaving():
                # Choose again, since draining the uploads may have taken long.
                await members.give_way(await self._successor(members))
        except DfsError as error:
            if not self._stays:
                log.warning(unfit(action=f"remaining the leader: {error}"))
            self._stays = True
        return not self._stays

    def _answer_commit(self) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            answer(self._is_over)

    def _free_bytes(self) -> int:
        """Return the free bytes, or 0 if the disk fails writes or the query."""
        try:
            return 0 if self._probe.fault else free_bytes(self._folder, self._disk)
        except OSError:
            return 0

    async def _successor(self, members: Members) -> NamenodeBody:
        """Choose the next leader, or raise Unavailable if this one should remain.

        The others must form a quorum by themselves, because this process restarts, which its disk may prevent.
        """
        free = await self._ask_followers(members)
        if len(free) < members.quorum:
            raise Unavailable("too few other namenodes are reachable and have a writable disk")
        better = [one for one, size in free.items() if size >= self._free_bytes() + _MORE_BYTES]
        if not better:
            raise Unavailable("no other namenode has significantly more free space")
        return max(better, key=lambda one: one.index or 0)

    async def _ask_followers(self, members: Members) -> dict[NamenodeBody, int]:
        """Return the free bytes of the followers that are ready and can write."""
        followers = [one for one in members.status().namenodes if one.role == "follower"]
        connector, timeout = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), aiohttp.ClientTimeout(total=_ASK_S)
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            free = await asyncio.gather(*(_free_bytes_of(session, one.url) for one in followers))
        return {one: size for one, size in zip(followers, free, strict=True) if size >= _FOLLOWING_BYTES}


async def _free_bytes_of(session: aiohttp.ClientSession, url: str) -> int:
    """Return a follower's free bytes, or 0 if it is not ready or does not answer."""
    question = f"{url.rstrip('/')}{routes.HEALTHZ}?{routes.READY}&{routes.ROOM}"
    try:
        async with session.get(question, allow_redirects=False) as answer:
            return int(answer.headers.get(routes.HEADER_ROOM, 0))
    except (aiohttp.ClientError, OSError, ValueError) as error:
        log.debug(event("cannot query a namenode's free space", url=url, reason=error))
        return 0
