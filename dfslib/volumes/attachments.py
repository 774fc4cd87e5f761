"""The volumes that a mount process serves: when each is mounted, released and fenced.

A mount is in use while Docker holds it (control.Hold), or while a container has it in its mount namespace. Holds cover
the time in which no container is visible, such as its start or a `docker cp`. The kernel's view covers the holds that
were dropped because dockerd or the plugin ended. One task for each mount checks this, and is the only one to end it.

A running dockerd can also omit an Unmount call, as when a container's start or cleanup fails. So its holds are dropped
when nothing has called the mount for a while and the engine confirms that no container runs on the volume.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.mount.process.mounts import Mount
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import is_mounted
from dfslib.runtime.tasks import Tasks
from dfslib.volumes.containers import containers_using, kill_users
from dfslib.volumes.control import Attach, Hold, Reply
from dfslib.volumes.engine import Engine
from dfslib.volumes.folder import Folder, remove_mountpoint
from dfslib.volumes.processes import Process

log = logging.getLogger("dfs.volumes")

CHECK_EVERY_S: Final = 1.0
_QUIET_S: Final = 300.0
"""How long a hold without a container may stay unused. A starting container may be waiting for its other volumes."""
_QUIET_WANTED_S: Final = 10.0
"""The same if another host waits. At worst that start then fails, because the mount point is gone."""

StartMount = Callable[[Attach, Path, Callable[[], None]], Awaitable[Mount]]
"""Mounts a volume at a path. The callback is called whenever another host wants the volume."""


class _Attachment:
    """One mount of a volume. It takes new holds while `is_open`, which ends when it is released or fenced."""

    def __init__(self, name: str, path: Path) -> None:
        self.name = name
        self.path = path
        self.holds: list[Hold] = []
        self.is_open = True
        self.is_wanted = False
        self.changed = asyncio.Event()
        self.task: asyncio.Task[None]
        self.flushing: asyncio.Task[None] | None = None
        """The final flush, which begins when the mount becomes unused."""
        self.is_overdue = False
        """Whether it is unused, and a request has given up waiting for its release."""
        self.active_s = 0.0
        """When a new hold, a call or the engine last showed that it is in use."""
        self._attached = 0
        self._container: Process | None = None
        """A process of a container that uses the mount. While it runs, /proc need not be searched again."""

    def add(self, hold: Hold) -> None:
        self.holds.append(hold)
        self._attached += 1
        self.is_overdue = False
        self.cancel_flush()

    def cancel_flush(self) -> None:
        if self.flushing is not None:
            self.flushing.cancel()
            self.flushing = None

    def want(self) -> None:
        self.is_wanted = True
        self.changed.set()

    async def is_used(self) -> bool:
        self.holds = [hold for hold in self.holds if hold.is_reliable()]
        if self.holds or (self._container is not None and self._container.is_running()):
            return True
        attached = self._attached
        try:
            containers = await asyncio.to_thread(containers_using, self.path)
        except OSError as error:
            log.warning(event("cannot find the containers of a volume", volume=self.name, reason=error))
            return True
        self._container = next(iter(containers.values()), None)
        return bool(containers) or attached != self._attached

    async def pause(self) -> None:
        """Wait for a change, or until the next periodic check."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CHECK_EVERY_S):
                await self.changed.wait()
        self.changed.clear()

    def reply(self) -> Reply:
        return Reply(str(self.path), len(self.holds))


class Attachments:
    """Carries out the requests of control.py for the mount process with the id `process`."""

    def __init__(self, folder: Folder, process: str, start: StartMount, engine: Engine, clock: Clock) -> None:
        self._folder = folder
        self._process = process
        self._start = start
        self._engine = engine
        self._clock = clock
        self._numbers = itertools.count(1)
        self._all: list[_Attachment] = []
        """Oldest first. A volume has at most one that is open."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._tasks = Tasks()
        self._is_ending = False

    @property
    def is_idle(self) -> bool:
        return not self._all and not self._locks

    async def close(self) -> None:
        await self._tasks.close()

    def end_soon(self) -> None:
        """From now on, end an unused mount as soon as it has nothing to flush, even if it cannot release its volume."""
        if not self._is_ending:
            self._is_ending = True
            for attachment in self._all:
                attachment.cancel_flush()

    async def attach(self, request: Attach) -> Reply:
        """Raises the errors of mounting, such as VolumeHeld, and Unavailable after the request's deadline."""
        left_s = request.deadline_s - self._clock.monotonic_s()
        if left_s <= 0:
            raise Unavailable("the mount process was too slow")
        try:
            async with asyncio.timeout(left_s), self._locks.setdefault(request.name, asyncio.Lock()):
                attachment = self._open(request.name)
                if attachment is None:
                    if not request.may_mount:
                        return Reply()
                    attachment = await self._mount(request)
                elif not is_mounted(attachment.path):
                    raise InputOutput(f"{attachment.path} was unmounted by hand: stop the containers that use it")
                attachment.add(request.hold)
                attachment.active_s = self._clock.monotonic_s()
        except TimeoutError:
            raise Unavailable("the cluster does not answer") from None
        if request.hold.engine is not None:
            self._engine.called(request.hold.engine)
        return attachment.reply()

    async def detach(self, name: str, user: str, wait_s: float) -> Reply:
        """Docker unmounts a container's volumes one by one, so it waits only until the first has been too slow."""
        reply = Reply()
        for attachment in self._of(name):
            if hold := next((hold for hold in attachment.holds if hold.user == user), None):
                attachment.holds.remove(hold)
                reply = attachment.reply()
                break
        is_stalled = any(one.is_overdue for one in self._all)
        await self.settle(name, 0 if is_stalled else wait_s)  # also if the hold was dropped: its container has stopped
        return reply

    async def settle(self, name: str | None, wait_s: float) -> None:
        unused = [one for one in self._of(name) if not await one.is_used()]
        for attachment in unused:
            attachment.changed.set()
        if unused:
            await asyncio.wait([attachment.task for attachment in unused], timeout=wait_s)
        for attachment in unused:
            attachment.is_overdue = not attachment.holds and not attachment.task.done()

    def inspect(self, name: str) -> Reply:
        attachment = self._open(name)
        return Reply() if attachment is None else attachment.reply()

    def _of(self, name: str | None) -> list[_Attachment]:
        return [attachment for attachment in self._all if name in (None, attachment.name)]

    def _open(self, name: str) -> _Attachment | None:
        return next((attachment for attachment in self._of(name) if attachment.is_open), None)

    async def _mount(self, request: Attach) -> _Attachment:
        path = self._folder.mountpoint(request.name, self._process, next(self._numbers))
        attachment = _Attachment(request.name, path)
        path.mkdir(parents=True)
        try:
            mount = await self._start(request, path, attachment.want)
        except BaseException:
            await asyncio.to_thread(remove_mountpoint, path)
            raise
        self._all.append(attachment)
        attachment.task = self._tasks.spawn(self._supervise(attachment, mount), f"volume {request.name}")
        log.info(event("volume mounted", volume=request.name, mountpoint=path))
        return attachment

    async def _supervise(self, attachment: _Attachment, mount: Mount) -> None:
        disconnected = self._tasks.spawn(_close_on_disconnect(attachment, mount), f"watch {attachment.name}")
        try:
            while True:
                if await attachment.is_used():
                    await self._guard(attachment, mount)
                elif not attachment.is_open or (attachment.flushing is not None and attachment.flushing.done()):
                    break
                elif attachment.flushing is None:
                    flushing = _flush(attachment, mount, needs_session=not self._is_ending)
                    attachment.flushing = self._tasks.spawn(flushing, f"flush {attachment.name}")
                await attachment.pause()
            attachment.is_open = False
            try:
                await asyncio.to_thread(remove_mountpoint, attachment.path)
                await asyncio.wait([disconnected], timeout=CHECK_EVERY_S)
            finally:
                is_written = await mount.stop()
            log.info(event("volume released", volume=attachment.name, all_written=is_written))
        finally:
            disconnected.cancel()
            self._all.remove(attachment)

    async def _guard(self, attachment: _Attachment, mount: Mount) -> None:
        """Fence a mount in use if it is wanted and the engine is dead. Kill the containers of a fenced one."""
        if not attachment.is_open:
            await kill_users(attachment.path)  # at every check, because a container may have been starting
        is_wanted, attachment.is_wanted = attachment.is_wanted and attachment.is_open, False
        if is_wanted and await self._engine.is_dead():
            log.warning(event("fencing the volume: the Docker engine is dead", volume=attachment.name))
            attachment.is_open = False
            mount.fence()
        else:
            await self._drop_forgotten_holds(attachment, mount, _QUIET_WANTED_S if is_wanted else _QUIET_S)

    async def _drop_forgotten_holds(self, attachment: _Attachment, mount: Mount, quiet_s: float) -> None:
        now_s = self._clock.monotonic_s()
        if mount.was_used():
            attachment.active_s = now_s
        if now_s - attachment.active_s < quiet_s or all(hold.engine is None for hold in attachment.holds):
            return
        attachment.active_s = now_s  # an idle container costs the engine only one request in that time
        is_forgotten = await self._engine.runs_nothing_on(attachment.name)
        if is_forgotten and attachment.active_s == now_s and not mount.was_used():
            log.warning(event("Docker has not unmounted a volume that no container uses", volume=attachment.name))
            attachment.holds = [hold for hold in attachment.holds if hold.engine is None]


async def _close_on_disconnect(attachment: _Attachment, mount: Mount) -> None:
    await mount.disconnected()
    attachment.is_open = False
    attachment.changed.set()


async def _flush(attachment: _Attachment, mount: Mount, *, needs_session: bool) -> None:
    """Flush an unused mount, however long that takes. It stays open, so a container that restarts need not wait."""
    try:
        await mount.flush(needs_session=needs_session)
    except DfsError as error:
        log.error(event("some changes to a volume are lost", volume=attachment.name, reason=error))  # noqa: TRY400
    attachment.changed.set()
