"""chmod(2), chown(2), truncate(2), utimensat(2) and changes of ACLs, ordered after this mount's buffered writes."""

from __future__ import annotations

import os
import stat

from msgspec.structs import replace

from dfslib.errors import NotFound, Stale
from dfslib.model import Attr, InodeId, clamped_time
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import AttrUpdate, Caller, Handle
from dfslib.vfs.ops.lookup import Lookups
from dfslib.vfs.ops.open import Opener
from dfslib.wire import session as wire


class AttributeSetter:
    def __init__(
        self,
        clock: Clock,
        files: OpenFiles,
        kernel: KernelCache,
        leases: LeaseTable,
        lookups: Lookups,
        opening: Opener,
    ) -> None:
        self._clock = clock
        self._files = files
        self._kernel = kernel
        self._leases = leases
        self._lookups = lookups
        self._opening = opening

    async def set(self, caller: Caller, ino: InodeId, update: AttrUpdate, handle: Handle | None) -> Attr:
        """See FileSystem.setattr."""
        if update.size is None or handle is not None:
            return await self._set(caller, ino, update, handle)
        # truncate(2) uses a cached name, and must not truncate a file that was just renamed or replaced.
        opened = await self._opening.open_if_current(caller, ino, os.O_WRONLY, kill_privileges=False)
        try:
            return await self._set(caller, ino, update, None)
        finally:
            self._files.release(opened)

    async def _set(self, caller: Caller, ino: InodeId, update: AttrUpdate, handle: Handle | None) -> Attr:
        is_stale = self._lookups.staleness(caller, ino)
        now_ns = self._clock.wall_ns()
        atime_ns = now_ns if update.now_atime else update.atime_ns
        mtime_ns = now_ns if update.now_mtime else update.mtime_ns
        atime_ns = None if atime_ns is None else clamped_time(atime_ns)
        mtime_ns = None if mtime_ns is None else clamped_time(mtime_ns)
        if mtime_ns is not None and self._files.may_be_mapped(ino):
            await self._kernel.write_back(ino)  # a later write-back would overwrite the time
        if update.size == 0:
            if handle is not None:
                self._files.usable(handle)
            await self._files.written(ino)  # lost writes do not matter when truncating to zero
        elif update.size is not None or atime_ns is not None or mtime_ns is not None:
            await self._files.before_changing(ino, handle)  # a later commit would overwrite the time
            if update.size is not None and handle is not None:
                self._files.check_growth(handle, update.size)
        elif update.mode is not None and update.mode & (stat.S_ISUID | stat.S_ISGID):
            await self._files.written(ino)  # a later commit would clear the bits
        if atime_ns is not None:
            await self._files.accesses.before_setting(ino)
        self._leases.changed_here(ino)
        epoch = self._leases.epoch
        self._leases.changes += 1
        operation = wire.SetAttr(
            ino, update.mode, update.uid, update.gid, update.size, atime_ns, mtime_ns, update.kill_privileges,
            acl=update.acl, caller_uid=caller.uid,
        )  # fmt: skip

        def under(generation: int) -> wire.SetAttr:
            return operation if update.size is None else replace(operation, generation=generation)

        try:
            answer = await self._files.change(ino, under)
        except NotFound:
            if handle is None and is_stale():
                raise Stale from None
            raise
        may_lack_commit = not self._files.is_open(ino) and self._leases.has_changed(ino, epoch)
        if may_lack_commit or self._leases.others_have_changed(ino, epoch):
            self._kernel.attributes_are_old(ino)
        if update.size is not None:
            self._files.states.changed_here(answer.attr, epoch)
        else:
            self._files.states.learn(answer.attr, epoch)
            self._lookups.learn([answer.attr], epoch)
            self._leases.outdate_answers(ino)
        return self._files.states.present(self._files.states.latest(answer.attr))
