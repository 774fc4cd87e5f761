"""Gets the kernel to evict a dentry if nothing uses it, so that a replay can use its name.

The mount cannot know that a dentry is unused: the kernel reports no working directory, mount or O_PATH descriptor, and
a program can begin to use it at any time. An invalidation would unhash it regardless. The two means here leave that
decision to the kernel, which takes it under the dentry's lock (d_prune_aliases and shrink_dcache_sb in fs/dcache.c).
"""

from __future__ import annotations

import asyncio
import math
import os
from typing import Final

from dfslib.model import InodeId
from dfslib.mount.fuse.linux_binding import LinuxBinding
from dfslib.mount.inotify.helper import Helper
from dfslib.mount.inotify.responder import Responder, Script
from dfslib.vfs.cache.dentries import Name

_PAUSE_S: Final = 0.1
_PAUSE_PER_INODE_S: Final = 0.001
"""The pause after evicting all unused dentries. It limits the time that programs spend looking them up again."""


class Evictor:
    """One task at a time may use it. Its methods return whether the name has lost its dentry of the inode."""

    def __init__(self, binding: LinuxBinding, responder: Responder, helper: Helper) -> None:
        assert binding.notifier is not None
        self._binding = binding
        self._notifier = binding.notifier
        self._responder = responder
        self._helper = helper
        self._loop = asyncio.get_running_loop()
        self.can_prune: Final = binding.can_prune
        self.can_probe: Final = self._notifier.can_expire
        """Without that, only the end of an inode shows that its dentry is gone. A watch keeps an inode alive."""
        self._paused_until_s = -math.inf

    async def evict(self, name: Name, ino: InodeId) -> bool:
        """Evict the dentries of one inode, if the kernel can. That of a directory stays while it has any below it."""
        if self.can_prune:
            await self._notifier.prune_now(ino)
        return await self._is_gone(name, ino)

    async def evict_all(self, name: Name, ino: InodeId, *, is_urgent: bool) -> bool:
        """Evict all unused dentries of the mount, as memory pressure would. Needs root. Raises Unavailable."""
        if os.geteuid() != 0 or (self._loop.time() < self._paused_until_s and not is_urgent):
            return False
        self._paused_until_s = self._loop.time() + _PAUSE_S + _PAUSE_PER_INODE_S * self._binding.inode_count
        await self._helper.enter({})
        await self._helper.call(Script(), "shrink")
        return await self._is_gone(name, ino)

    async def _is_gone(self, name: Name, ino: InodeId) -> bool:
        await self._binding.read_queued()  # the FORGET
        if not self._notifier.knows(ino):
            return True
        if not self.can_probe:
            return False
        # The probe takes the directory's lock. So a lookup either precedes it, or arrives after this line.
        uncached, is_cached = self._responder.uncached, True
        uncached.add(name)
        try:
            is_cached = await self._notifier.has_entry(*name)
        finally:
            if is_cached:
                uncached.discard(name)
        return name in uncached
