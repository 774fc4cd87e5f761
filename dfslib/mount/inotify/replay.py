"""Chooses the helper's calls for another client's change.

A creation, move or deletion needs a name for which the kernel holds no real dentry. An unused one is evicted first.
One that is in use stays, because dropping it would detach mounts and make getcwd(2) fail. Its inode is touched instead,
and the name is reported late, once it is free.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import math
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import AccessDenied, NotADirectory, NotFound, Stale
from dfslib.model import Attr, FileType, InodeId
from dfslib.mount.fuse.linux_binding import LinuxBinding
from dfslib.mount.inotify.calls import HIDDEN
from dfslib.mount.inotify.eviction import Evictor
from dfslib.mount.inotify.helper import Helper
from dfslib.mount.inotify.processes import names_in_use
from dfslib.mount.inotify.responder import Responder, Script
from dfslib.mount.vfs import VFS
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.filesystem import KERNEL_PID, Caller
from dfslib.wire import session as wire
from dfslib.wire.changes import Action, Change, Place, Writing

_ITSELF: Final = Caller(0, 0, KERNEL_PID)
_ATTEMPTS: Final = 4
_CLOSE_WAIT_S: Final = 0.01
"""The wait between attempts for a file that a local program has open, usually to read it once."""
_TRACKED_S: Final = 4.0
"""`Dentries` knows every dentry that was looked up this recently, even if it has expired."""
_LOCAL_MAX: Final = 1 << 16
_LATE_MAX: Final = 1 << 14
_LATE_BATCH: Final = 200
"""The late names that are tried between two pages of changes."""
_LATE_FIRST_S: Final = 0.5
_LATE_MOST_S: Final = 32.0
"""The wait before a late name is tried again doubles up to this, which makes about a minute in all."""
_GONE: Final = (AccessDenied, NotADirectory, NotFound, Stale)


class Missed(Exception):
    """A change could not be replayed, as when its directory has been moved since."""


class _Late(NamedTuple):
    """A new name that was in use at its replay, with the path of its directory."""

    change: Change
    path: bytes
    due_s: float
    wait_s: float


class Replay:
    """Replays one change at a time. Its methods raise Missed, and DfsError if the helper or the cluster fails."""

    def __init__(
        self,
        vfs: VFS,
        binding: LinuxBinding,
        responder: Responder,
        helper: Helper,
        is_watched: Callable[[InodeId], bool],
    ) -> None:
        self._vfs = vfs
        self._session, self._kernel, self._files, self._directories = vfs.caches
        self._responder = responder
        self._helper = helper
        self._binding = binding
        self._evictor = Evictor(binding, responder, helper)
        self._is_watched = is_watched
        self._loop = asyncio.get_running_loop()
        self._local: OrderedDict[Name, float] = OrderedDict()
        """The names that programs here have changed, and when, oldest first."""
        self._late: dict[Name, _Late] = {}
        self._hidden_names = (b"%d" % number for number in itertools.count())
        self._paths: Mapping[InodeId, bytes] = {}
        self._changed_s = -math.inf
        self._is_urgent = False
        """Whether the current change may still evict all dentries without waiting for its turn."""
        responder.on_local_change = self._note_local

    def _note_local(self, name: Name) -> None:
        self._local.pop(name, None)
        self._local[name] = self._loop.time()
        if len(self._local) > _LOCAL_MAX:
            self._local.popitem(last=False)

    def forget_local(self, before_s: float) -> None:
        """Forget the local changes that precede all remote ones that are still to be replayed."""
        while self._local and next(iter(self._local.values())) < before_s:
            self._local.popitem(last=False)

    async def run(self, change: Change, paths: Mapping[InodeId, bytes], changed_s: float) -> bool:
        """Raise the events for a change that was made at or after `changed_s`.

        Return False if its IN_CLOSE_WRITE has to wait, because a program here uses the file.
        """
        action, new = change.action, change.new
        # A recursive watcher that misses a directory's name misses everything in it.
        is_urgent = change.type is FileType.DIRECTORY and (action is Action.MOVED or not self._is_watched(change.ino))
        self._begin(paths, changed_s, is_urgent=is_urgent)
        if action is Action.GONE:
            await self._delete_inode(change)
            return True
        if action is Action.MOVED:
            await self._move_inode(change)
        if action in (Action.CREATED, Action.MOVED, Action.DELETED):
            for place in filter(None, (change.old, new)):
                self._late.pop(_name(place), None)
            if await self._change_names(change):
                return True
            self._postpone(change, _LATE_FIRST_S)
        if new is None or not (self._is_watched(new.directory) or self._is_watched(change.ino)):
            return True
        if action is Action.MOVED:  # the new name is in use
            await self._change_names(replace(change, new=None))
        return await self._touch(change, new)

    def _begin(self, paths: Mapping[InodeId, bytes], changed_s: float, *, is_urgent: bool = False) -> None:
        self._paths, self._changed_s, self._is_urgent = paths, changed_s, is_urgent
        self._responder.uncached.clear()

    # Names.

    def _postpone(self, change: Change, wait_s: float) -> None:
        if (new := change.new) is not None and wait_s <= _LATE_MOST_S and len(self._late) < _LATE_MAX:
            # A watcher expects IN_CLOSE_WRITE after IN_CREATE, and the file may have been opened again by then.
            is_due = change.action is Action.CREATED and change.type is FileType.FILE
            change = replace(change, old=None, writing=Writing.OPEN if is_due else Writing.SUPERSEDED)
            self._late[_name(new)] = _Late(change, self._paths[new.directory], self._loop.time() + wait_s, wait_s)

    async def run_late(self) -> list[Change]:
        """Report the new names that were in use and are free now. Return their changes."""
        now_s, done = self._loop.time(), []
        for name in list(
            itertools.islice((name for name, one in self._late.items() if one.due_s <= now_s), _LATE_BATCH)
        ):
            change, path, _, wait_s = self._late.pop(name)
            if not self._is_watched(name[0]) or await self._find(name) != change.ino:
                continue
            self._begin({name[0]: path}, -math.inf)
            with suppress(Missed):  # its directory has moved, which has been reported
                if await self._change_names(change):
                    done.append(change)
                else:
                    self._postpone(change, 2 * wait_s)
        return done

    def forget_late(self) -> None:
        self._late.clear()

    async def _change_names(self, change: Change) -> bool:
        """Replay a creation, move or deletion with a placeholder. Return False if the new name is in use."""
        for attempt in range(1, _ATTEMPTS + 1):
            old = await self._unless_reused(change.old, None)
            new = await self._unless_reused(change.new, change.ino)
            if old is None and new is None:
                return True
            if held := [place for place in (old, new) if place is not None and self._held(place)]:
                in_use = [place for place in held if not await self._evict(place)]
                if in_use and attempt < _ATTEMPTS - 1:
                    if any(self._is_open(ino) for place in in_use if (ino := self._held(place))):
                        await asyncio.sleep(_CLOSE_WAIT_S)
                    continue
                if new in in_use:
                    return False
                if old in in_use:
                    change = replace(change, old=None)
                if any(_name(place) in self._local for place in held):  # the eviction has waited for their lock
                    old = await self._unless_reused(change.old, None)
                    new = await self._unless_reused(change.new, change.ino)
                elif in_use:
                    old = None
                if old is None and new is None:
                    return True
            places = [place for place in (old, new) if place is not None]
            if not (code := await self._call_for_names(change, old, new)):
                return True
            await self._recover(code, places)
        if change.new is not None and self._held(change.new):
            return False
        raise Missed

    async def _call_for_names(self, change: Change, old: Place | None, new: Place | None) -> int:
        places = {_name(place): place for place in (old, new) if place is not None}
        local = {name: self._local.get(name) for name in places}

        def is_free(name: Name) -> bool:
            return name not in places or (self._local.get(name) == local[name] and not self._held(places[name]))

        if code := await self._enter(*places.values()):
            return code
        placeholder, is_directory = self._responder.placeholder(change.type), change.type is FileType.DIRECTORY
        source, target = (self._hidden_name() if place is None else _name(place) for place in (old, new))
        if change.action is Action.MOVED:
            script = Script({source: placeholder, target: None}, is_free)
            return await self._call(script, "rename", source, target)
        if change.action is Action.DELETED:
            return await self._call(
                Script({source: placeholder}, is_free), "rmdir" if is_directory else "unlink", source
            )
        method = "mkdir" if is_directory else "create" if self._is_closed(change) else "mknod"
        return await self._call(Script({target: None}, is_free, made=placeholder), method, target)

    async def _unless_reused(self, place: Place | None, expected: InodeId | None) -> Place | None:
        """Return the place if it is watched, unless a program here has left its name in another state."""
        if place is None or not self._is_watched(place.directory) or await self._is_reused(place, expected):
            return None
        return place

    async def _is_reused(self, place: Place, expected: InodeId | None) -> bool:
        return _name(place) in self._local and await self._find(_name(place)) != expected

    async def _find(self, name: Name) -> InodeId | None:
        """Return the inode that the name leads to now, without giving it to the kernel."""
        try:
            answer = await self._session.call(wire.Lookup(*name))
        except _GONE:
            return None
        assert isinstance(answer, wire.Attributes)
        return answer.attr.ino

    def _held(self, place: Place, *, is_new: bool = True) -> InodeId | None:
        """Return the inode of the real dentry that the kernel may hold. `is_new`: the change has made or freed it."""
        name, kernel = _name(place), self._kernel
        if name in self._responder.uncached:
            return None
        for ino in (kernel.names.find_recent(*name), kernel.expired.get(name)):
            if ino is not None and kernel.knows(ino):
                return ino
        is_tracked = self._loop.time() < self._changed_s + _TRACKED_S or (
            not self._evictor.can_probe and kernel.attributes.is_directory(place.current)  # its name never expires
        )
        return place.current if not (is_new and is_tracked) and kernel.knows(place.current) else None

    async def _evict(self, place: Place) -> bool:
        """Free the name of its real dentry. Return False if that is in use, or cannot be evicted now."""
        await self._kernel.until_notified(place.directory)
        if (ino := self._held(place)) is None:
            return True
        evictor, name = self._evictor, _name(place)
        if await evictor.evict(name, ino):
            return True
        if self._is_open(ino) or (self._is_watched(ino) and not evictor.can_probe):
            return False
        if evictor.can_prune and not self._kernel.attributes.is_directory(ino):
            return False
        is_urgent, self._is_urgent = self._is_urgent, False
        return await evictor.evict_all(name, ino, is_urgent=is_urgent)

    def _is_open(self, ino: InodeId) -> bool:
        return self._files.is_open(ino) or self._directories.have(ino)

    async def _recover(self, code: int, places: list[Place]) -> None:
        """Remove the likely cause of a failed call: a dentry whose drop is pending, or an ACL that is not cached."""
        for place in places:
            await self._kernel.until_notified(place.directory)
            if code == errno.EACCES or self._kernel.attributes.get(place.directory) is None:
                await self._attributes(place.directory)

    # Content and attributes.

    async def _touch(self, change: Change, place: Place) -> bool:
        """Raise IN_ATTRIB, or IN_MODIFY and perhaps IN_CLOSE_WRITE. Return False if the last has to wait."""
        is_written = change.type is FileType.FILE and change.action is not Action.ATTRIBUTES
        for _ in range(_ATTEMPTS):
            if await self._is_reused(place, change.ino):
                return True
            closes = is_written and self._is_closed(change)
            if (ino := self._held(place, is_new=False)) is None:
                code = await self._touch_placeholder(change, place, is_written=is_written, closes=closes)
            elif ino not in (change.ino, place.current):
                if await self._evictor.evict(_name(place), ino):
                    continue
                return True  # a later change reports what has the name now
            elif (attr := await self._attributes(ino)) is None or self._files.may_be_mapped(ino):
                return True  # new attributes could make the kernel write back mapped pages
            else:
                closes = closes and attr.type is FileType.FILE and self._files.attr_while_writable(ino) is None
                if closes and (self._files.is_executed(ino) or self._binding.is_executing(ino)):
                    return False
                with self._responder.delaying_execution(ino):
                    code = await self._touch_real(place, attr, is_written=is_written, closes=closes)
            if code in (0, errno.ENOENT, errno.EPERM):  # only its owner may touch a file
                return True
            await self._recover(code, [place])
        raise Missed

    def _is_closed(self, change: Change) -> bool:
        """Return whether the file is whole. If a program here is writing it, its own close raises the event."""
        return change.writing is Writing.WHOLE and self._files.attr_while_writable(change.ino) is None

    async def _touch_placeholder(self, change: Change, place: Place, *, is_written: bool, closes: bool) -> int:
        if await self._enter(place):
            raise Missed
        shown: dict[Name, Attr | None] = {_name(place): self._responder.placeholder(change.type)}
        script = Script(shown, lambda _: self._held(place, is_new=False) is None)
        return await self._helper.call(script, "touch", *_name(place), is_written, closes)

    async def _touch_real(self, place: Place, attr: Attr, *, is_written: bool, closes: bool) -> int:
        def current() -> Attr | None:
            """Return what the kernel may take for the result of a chmod(2). It believes even an outdated size."""
            if self._files.may_be_mapped(attr.ino):
                return None
            return self._vfs.find_attr(attr.ino) or (None if self._files.is_open(attr.ino) else attr)

        if await self._enter(place):
            raise Missed
        return await self._helper.call(Script(real=current, may_look=True), "touch", *_name(place), is_written, closes)

    async def touch_directory(self, directory: InodeId, paths: Mapping[InodeId, bytes]) -> None:
        """Raise IN_ATTRIB for a directory whose entries have changed in unknown ways."""
        self._begin(paths, -math.inf)
        if (attr := await self._attributes(directory)) is not None:
            await self._touch_real(Place(directory, b"."), attr, is_written=False, closes=False)

    async def _attributes(self, ino: InodeId) -> Attr | None:
        """Return an inode's attributes once the kernel has dropped its old ones, or None if it is gone."""
        await self._kernel.until_invalidated(ino)
        with suppress(*_GONE):
            return await self._vfs.getattr(_ITSELF, ino, None)
        return None

    # Watches on the inode itself. It gets a name in the hidden directory for a moment.

    async def _delete_inode(self, change: Change) -> None:
        """Raise IN_DELETE_SELF, which also ends the watches."""
        ino, attr = change.ino, change.attr
        if not self._is_watched(ino) or attr is None or change.old is None:
            return
        assert self._binding.own_device is not None
        if attr.is_dir and change.old.name in await asyncio.to_thread(names_in_use, self._binding.own_device):
            return
        if self._is_open(ino):
            return
        await self._kernel.until_notified()
        await self._helper.enter({})
        name = self._hidden_name()
        script = Script(
            {name: replace(attr, nlink=1)},
            lambda _: self._kernel.knows(ino) and not self._is_open(ino) and not self._kernel.names.of(ino),
        )
        await self._call(script, "rmdir" if attr.is_dir else "unlink", name)

    async def _move_inode(self, change: Change) -> None:
        """Raise IN_MOVE_SELF for a file. A directory has only one dentry, which must stay where it is."""
        ino = change.ino
        if change.type is FileType.FILE and self._is_watched(ino) and (attr := await self._attributes(ino)):
            await self._helper.enter({})
            source, target = self._hidden_name(), self._hidden_name()
            script = Script(
                {source: attr, target: None},
                lambda name: (
                    name == target or (self._vfs.find_attr(ino) == attr and not self._files.may_be_mapped(ino))
                ),
            )
            await self._call(script, "rename", source, target)
            for name in (source, target):  # a failed lookup drops the dentry, which would keep the inode alive
                await self._call(Script({name: None}, lambda _: True), "look_up", name)

    # The helper.

    def _hidden_name(self) -> Name:
        return self._responder.hidden.ino, next(self._hidden_names)

    async def _enter(self, *places: Place) -> int:
        return await self._helper.enter({place.directory: self._paths[place.directory] for place in places})

    async def _call(self, script: Script, method: str, *names: Name) -> int:
        hidden = self._responder.hidden.ino
        arguments: list[int | bytes] = []
        for directory, name in names:
            arguments += HIDDEN if directory == hidden else directory, name
        return await self._helper.call(script, method, *arguments)


def _name(place: Place) -> Name:
    return place.directory, place.name
