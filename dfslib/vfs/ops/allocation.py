"""Holes and ranges of open files: fallocate(2), lseek(2) with SEEK_DATA and SEEK_HOLE, copy_file_range(2)."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import (
    ConditionFailed,
    FileTooLarge,
    InvalidArgument,
    NoSpace,
    NoSuchOffset,
    NotSupported,
    QuotaExceeded,
)
from dfslib.model import FILE_SIZE_MAX, InodeId, is_in_snapshot
from dfslib.peer.blocks.layout import REQUEST_EXTENTS, WINDOW, window_of
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.cache.file import File
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.capabilities import Capability, has_capability
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.wire import session as wire

_KEEP_SIZE: Final = 0x01
_PUNCH_HOLE: Final = 0x02
_ZERO_RANGE: Final = 0x10
_FIRST_REACH: Final = 64 << 10
"""The range of a seek's first request: cp(1) seeks twice per hole, and a window of many extents takes a second."""
_REACH_GROWTH: Final = 64
"""A long seek requests whole windows from its third request on."""


class Allocation:
    def __init__(self, session: SessionClient, files: OpenFiles, leases: LeaseTable, kernel: KernelCache) -> None:
        self._session = session
        self._files = files
        self._leases = leases
        self._kernel = kernel

    async def fallocate(self, caller: Caller, number: Handle, mode: int, offset: int, length: int) -> None:
        """Raises NoSpace or QuotaExceeded for a range that does not fit now. Space is not reserved."""
        file = self._files.get(number).file
        if offset < 0 or length <= 0:
            raise InvalidArgument("the offset must not be negative, and the length must be positive")
        if offset + length > FILE_SIZE_MAX:
            raise FileTooLarge
        if mode not in (0, _KEEP_SIZE, _PUNCH_HOLE | _KEEP_SIZE, _ZERO_RANGE, _ZERO_RANGE | _KEEP_SIZE):
            raise NotSupported("unsupported fallocate mode; only KEEP_SIZE, PUNCH_HOLE and ZERO_RANGE are supported")
        await self._files.before_changing(file.ino, number)
        if not mode & _PUNCH_HOLE:
            await self._require_space(file, offset, length)
        await self._kill_privileges(caller, file)
        if mode == _KEEP_SIZE:
            return
        if mode & (_PUNCH_HOLE | _ZERO_RANGE):
            await self._change(caller, file.ino, wire.Punch(file.ino, offset, offset + length))
        if not mode & _KEEP_SIZE:
            await self._files.states.refresh(file)
            if file.attr.size < offset + length:
                await self._change(caller, file.ino, wire.SetAttr(file.ino, size=offset + length, grow=True))

    async def _require_space(self, file: File, offset: int, length: int) -> None:
        """Count the file's stored bytes as lying in the range as far as possible, so nothing that fits is refused."""
        reserve, project = self._session.reserve, file.attr.project
        if not project and (reserve is None or length <= reserve):  # None: datanodes are down
            return
        await self._files.states.refresh(file)
        needed = length - max(0, min(file.attr.allocated, file.attr.size - offset))
        space = await self._session.call(wire.GetSpace(project, file.ino))
        assert isinstance(space, wire.SpaceAnswer)
        if space.quota_bytes is not None and needed > space.quota_bytes:
            raise QuotaExceeded(f"cannot allocate {needed} bytes: the quota leaves {space.quota_bytes} bytes")
        if space.reserve is not None and needed > space.available:
            raise NoSpace(f"cannot allocate {needed} bytes: the cluster has {space.available} bytes free")

    async def _kill_privileges(self, caller: Caller, file: File) -> None:
        """Clear setuid and setgid unless the caller has CAP_FSETID. The kernel leaves both steps to the file system."""
        await self._files.states.refresh(file)
        if file.attr.unprivileged_mode == file.attr.mode or has_capability(caller, Capability.FSETID):
            return
        await self._change(caller, file.ino, wire.SetAttr(file.ino, kill_privileges=True))
        self._kernel.drop_attributes(file.ino)

    async def _change(self, caller: Caller, ino: InodeId, request: wire.Punch | wire.SetAttr | wire.CopyRange) -> None:
        epoch = self._leases.epoch
        answer = await self._files.change(ino, lambda held: replace(request, generation=held, caller_uid=caller.uid))
        self._files.states.changed_here(answer.attr, epoch)

    async def seek(self, number: Handle, offset: int, whence: int) -> int:
        if whence not in (os.SEEK_DATA, os.SEEK_HOLE):
            raise InvalidArgument("whence must be SEEK_DATA or SEEK_HOLE")
        file = self._files.usable(number).file
        if self._files.may_be_mapped(file.ino):  # dirty mapped pages are not holes
            with suppress(NoSuchOffset):
                found = await self._seek(file, offset, whence)
                if found == (offset if whence == os.SEEK_DATA else file.attr.size):
                    return found
            await self._kernel.write_back(file.ino)
        return await self._seek(file, offset, whence)

    async def _seek(self, file: File, offset: int, whence: int) -> int:
        await self._files.written(file.ino)  # lost writes are holes; the next write reports the error
        await self._files.states.refresh(file)
        size = file.attr.size
        if not 0 <= offset < size:
            raise NoSuchOffset
        position, reach = offset, _FIRST_REACH
        while position < size:
            start, end = await self._next_data(file, position, min(size, position + reach))
            if whence == os.SEEK_DATA and start < end:
                return start
            if whence == os.SEEK_HOLE and (start > position or start == end):
                return position
            if end == position + reach:
                reach = min(WINDOW, reach * _REACH_GROWTH)
            position = end
        if whence == os.SEEK_HOLE:
            return size
        raise NoSuchOffset

    async def _next_data(self, file: File, position: int, until: int) -> tuple[int, int]:
        """Return the first run of data in [position, until), as far as one reply covers it.

        If available is none, return an empty range at the end of what the reply covered.
        """
        window_end = min(window_of(position) + WINDOW, until)
        answer = await self._session.call(
            wire.GetLayout(file.ino, position, window_end, may_cut=True, limit=REQUEST_EXTENTS)
        )
        assert isinstance(answer, wire.Layout)
        file.require_version(answer.version)
        start = end = known_to = answer.cut_at or window_end
        for extent in sorted(answer.extents, key=lambda one: one.offset):
            low, high = max(position, extent.offset), min(known_to, extent.end)
            if low >= high:
                continue
            if start == end:
                start, end = low, high
            elif low == end:
                end = high
            else:
                break
        return start, end

    async def copy_range(
        self, caller: Caller, source: Handle, source_offset: int, target: Handle, target_offset: int, length: int
    ) -> int:
        """Copy a range without moving data: the two files share its blocks afterwards."""
        if min(source_offset, target_offset, length) < 0:
            raise InvalidArgument("offsets and the length must not be negative")
        origin = self._files.get(source).file
        destination = self._files.get(target).file
        ino = destination.ino
        await self._files.before_changing(origin.ino, source)
        await self._files.before_changing(ino, target)
        if is_in_snapshot(origin.ino):  # the request names no version, and a later snapshot may have its number
            origin.fresh = False
        while True:
            await self._files.states.refresh(origin)
            available = min(length, origin.attr.size - source_offset)
            if available <= 0:
                return 0
            if target_offset + available > FILE_SIZE_MAX:
                raise FileTooLarge
            await self._kill_privileges(caller, destination)
            request = wire.CopyRange(origin.ino, source_offset, ino, target_offset, available, whole=True)
            if await self._copy(caller, request):
                destination.committed_unsynced()  # the blocks of the source may be in the datanodes' memory only
                return available

    async def _copy(self, caller: Caller, request: wire.CopyRange) -> bool:
        """Send the copy. Return False, with nothing copied, if another client has truncated the source."""
        try:
            await self._change(caller, request.target, request)
        except ConditionFailed:
            self._files.states.content_changed(request.source)
            return False
        return True
