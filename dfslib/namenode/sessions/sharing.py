"""The rules for a file that is open on several mounts. Each kernel enforces them among its own programs only.

- A file that runs as a program on one mount cannot be written elsewhere, and the reverse (ETXTBSY).
- Shared writable mappings are not coherent across hosts, so one mount at a time may have them (`OpenMode.MAP`).

The table is an upper bound. A mode is added when a file is opened, and removed when the session has closed the file
altogether or when a probe shows that the mode is no longer in use. So closes need no extra message, and only a
conflict costs a round trip. The table is not stored: mounts reclaim their modes after a restart.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from dfslib.errors import InUse
from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.sessions.probes import Probes
from dfslib.namenode.sessions.session import Session
from dfslib.security.modes import EXECUTE, WRITE, may
from dfslib.tree import keys, records
from dfslib.tree.operations.operation import Operation
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.open_modes import OpenMode

_RECLAIM_S: Final = 3.0
"""How long after a start conflicting opens wait for mounts to reclaim their modes. Mounts reconnect within a second.
A dead one must not block all writers for its whole grace period."""
_CUT_SHORT_MAX: Final = 1 << 14
"""The most files that are remembered as cut short. Watchers ask about them within seconds."""
_WRITING: Final = (OpenMode.WRITE, OpenMode.MAP, OpenMode.DIRECT)
_RECORDED: Final = (*_WRITING, OpenMode.EXECUTE)
_RUNNING: Final = "the file is running as a program on a mount; write a new file and rename it over this one"

_Holding = tuple[str, OpenMode]
"""A session's id, and a mode in which it has a file open."""


class Sharing:
    """Tracks the modes in which mounts have files open. Implements `service.Programs`."""

    def __init__(self, probes: Probes, monotonic: Callable[[], float]) -> None:
        self._probes = probes
        self._monotonic = monotonic
        self._files: dict[InodeId, dict[_Holding, int]] = {}
        """With the serial number of the last grant, so that a probe does not remove a grant made after it was sent."""
        self._serials = itertools.count()
        self._abandoned: set[InodeId] = set()
        """Files whose MAP holder vanished while others had them open DIRECT. What it stored in its mapping may be lost.
        Programs such as SQLite rebuild that only if nobody else has the file open, so nobody maps it until then."""
        self._cut_short: dict[InodeId, None] = {}
        """Files whose last writer's mount vanished while it had them open, oldest first."""
        self.creating: Final[set[tuple[InodeId, bytes]]] = set()
        """The names of files that are being created, and whose opens are about to be recorded."""
        self._complete = asyncio.Event()
        """Set when every session from before the start has reclaimed its modes or has ended."""
        self._reclaim_until_s = 0.0

    def expect_reclaims(self) -> None:
        """Start the period after a restart in which conflicting opens wait for mounts to report their open files."""
        self._reclaim_until_s = self._monotonic() + _RECLAIM_S

    def end_reclaims(self) -> None:
        self._reclaim_until_s = 0.0
        self._complete.set()

    # Opens.

    def is_clear(self, session: Session, ino: InodeId, mode: OpenMode) -> bool:
        """Return whether an open has no recorded conflict, so that it can be granted without probing other mounts."""
        return not self._awaits_reclaims and not self._conflicts(session.id, ino, mode)

    async def settle(self, session: Session, ino: InodeId, mode: OpenMode) -> None:
        """Probe the mounts whose recorded opens conflict with this one, and drop those that have been closed.

        Takes a few seconds at most.
        """
        await self._until_reclaimed()
        await self._refresh(ino, self._conflicts(session.id, ino, mode))

    def grant(self, session: Session, attr: Attr, mode: OpenMode, *, is_new: bool = False) -> bool:
        """Record an open, and return whether it must use direct I/O. `is_new`: the file was created by this request.

        Raises InUse."""
        if not _may_hold(session.who, attr, mode):
            return mode is OpenMode.MAP
        conflicts = {held for _, held in self._conflicts(session.id, attr.ino, mode)}
        if OpenMode.EXECUTE in conflicts:
            raise InUse(_RUNNING)
        if conflicts and mode is OpenMode.EXECUTE:
            raise InUse("the file is open for writing on another mount")
        if mode is OpenMode.MAP and (session.id, mode) not in self._files.get(attr.ino, ()):
            may_be_mapped_unseen = not (is_new or session.is_apart or self._complete.is_set())
            if conflicts or may_be_mapped_unseen:
                mode = OpenMode.DIRECT
        self.record(session, attr.ino, mode)
        return mode is OpenMode.DIRECT

    def reclaim(self, session: Session, attr: Attr, modes: Sequence[OpenMode]) -> bool:
        """Record the modes in which a reconnected mount already has a file open.

        Returns whether another mount may have it mapped for writing (`OpenMode.MAP`).
        """
        ino = attr.ino
        for mode in modes:
            if _may_hold(session.who, attr, mode):
                self.record(session, ino, mode)
        mappers = self._holders(ino, OpenMode.MAP)
        if not mappers and self._holders(ino, OpenMode.DIRECT):
            self._abandoned.add(ino)  # unless the holder reclaims it, too
        elif session.recovering and session.id in mappers:
            self._abandoned.discard(ino)
        return any(one != session.id for one in mappers)

    def record(self, session: Session, ino: InodeId, mode: OpenMode) -> None:
        """Record an open without checking it: the mount has already granted it."""
        if mode is not OpenMode.READ:
            self._files.setdefault(ino, {})[session.id, mode] = next(self._serials)
            if ino in self._cut_short and mode in _WRITING:
                del self._cut_short[ino]

    def closed(self, session: Session, ino: InodeId) -> None:
        """Record that the session has closed the file."""
        if ino in self._files:
            self._remove(ino, [(session.id, mode) for mode in _RECORDED])

    def ended(self, session: Session) -> None:
        """Record that a session ended with files open, so its writable mappings may be lost. Call before `closed`."""
        self._abandoned.update(ino for ino in session.opens if (session.id, OpenMode.MAP) in self._files.get(ino, ()))
        if not session.has_said_goodbye:
            self._cut_short |= {ino: None for ino in session.opens if session.id in self._writers(ino)}
            for ino in list(self._cut_short)[:-_CUT_SHORT_MAX]:
                del self._cut_short[ino]

    # Watchers, which must not take a file for whole while it is written.

    @property
    def is_complete(self) -> bool:
        """Whether the table has the opens of all sessions, including those from before the start."""
        return self._complete.is_set()

    def is_written_by_others(self, session: Session, ino: InodeId) -> bool:
        return ino in self._files and any(one != session.id for one in self._writers(ino))

    def is_cut_short(self, ino: InodeId) -> bool:
        """Return whether the file's last writer never closed it, because its mount died or was evicted."""
        return ino in self._cut_short

    async def probe_writers(self, session: Session, inodes: Sequence[InodeId]) -> None:
        """Ask the other mounts whether they still have these files open for writing."""
        await asyncio.gather(
            *(self._refresh(ino, self._conflicts(session.id, ino, OpenMode.EXECUTE)) for ino in inodes)
        )

    # Changes by clients that open nothing.

    def overwritten(self, txn: Txn, operation: Operation) -> list[InodeId]:
        """Return the files whose content a transaction changes and that may be running as programs on a mount."""
        may_be_any = self._awaits_reclaims
        if not self._files and not may_be_any:
            return []
        found = []
        for key in txn.writes:
            if key[:1] != keys.INODES:
                continue
            ino = keys.inode_of(key)
            is_running = bool(self._holders(ino, OpenMode.EXECUTE))
            if not (is_running or may_be_any) or (before := txn.before(key)) is None:
                continue
            old, new = records.decode_attr(before), records.find_attr(txn, ino)
            if new is None or old.type is not FileType.FILE:
                continue
            is_changed = new.version != old.version or (operation.replaces_files and new.nlink < old.nlink)
            if is_changed and (is_running or old.mode & 0o111):
                found.append(ino)
        return found

    async def require_stopped(self, inodes: Sequence[InodeId]) -> None:
        """Raise InUse if any of these files is still running as a program, after probing the mounts."""
        await self._until_reclaimed()
        for ino in inodes:
            await self._refresh(ino, self._conflicts("", ino, OpenMode.WRITE))
            if self._holders(ino, OpenMode.EXECUTE):
                raise InUse(_RUNNING)

    def written_files(self) -> set[InodeId]:
        """Return the files that may be open for writing. Safe to call from any thread."""
        return {ino for ino, held in list(self._files.items()) if any(mode in _WRITING for _, mode in list(held))}

    async def require_closed(self, inodes: Sequence[InodeId]) -> None:
        """Raise InUse if any of these files is still open for writing, after probing the mounts."""
        for ino in inodes:
            await self._refresh(ino, self._conflicts("", ino, OpenMode.EXECUTE))
            if self._conflicts("", ino, OpenMode.EXECUTE):
                raise InUse(
                    "cannot move this across the border of a project, because a program on a mount has a file "
                    "of it open for writing: close the file, and try again"
                )

    # The table.

    @property
    def _awaits_reclaims(self) -> bool:
        return self._reclaim_until_s > 0 and self._monotonic() < self._reclaim_until_s

    async def _until_reclaimed(self) -> None:
        if self._awaits_reclaims:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._reclaim_until_s - self._monotonic()):
                    await self._complete.wait()
            self._reclaim_until_s = 0.0

    def _holders(self, ino: InodeId, mode: OpenMode) -> list[str]:
        """Return the ids of the sessions that have a file open in `mode`. Safe to call from any thread."""
        return [session_id for session_id, held in list(self._files.get(ino, ())) if held is mode]

    def _writers(self, ino: InodeId) -> list[str]:
        return [session_id for session_id, held in self._files.get(ino, ()) if held in _WRITING]

    def _conflicts(self, session_id: str, ino: InodeId, mode: OpenMode) -> list[_Holding]:
        holdings = self._files.get(ino)
        if holdings is None or mode is OpenMode.READ:
            return []
        excluded = _WRITING if mode is OpenMode.EXECUTE else (OpenMode.EXECUTE,)
        found = [one for one in holdings if one[0] != session_id and one[1] in excluded]
        if mode is OpenMode.MAP and (session_id, mode) not in holdings:
            rivals = (OpenMode.MAP, OpenMode.DIRECT) if ino in self._abandoned else (OpenMode.MAP,)
            found += [one for one in holdings if one[1] in rivals]
        return found

    async def _refresh(self, ino: InodeId, holdings: Iterable[_Holding]) -> None:
        if sessions := dict.fromkeys(session_id for session_id, _ in holdings):
            await asyncio.gather(*(self._probe(session_id, ino) for session_id in sessions))

    async def _probe(self, session_id: str, ino: InodeId) -> None:
        asked = {one: serial for one, serial in self._files.get(ino, {}).items() if one[0] == session_id}
        if (in_use := await self._probes.ask(session_id, ino)) is not None and (now := self._files.get(ino)):
            self._remove(ino, [one for one, serial in asked.items() if one[1] not in in_use and now.get(one) == serial])

    def _remove(self, ino: InodeId, ended: Sequence[_Holding]) -> None:
        holdings = self._files[ino]
        for one in ended:
            holdings.pop(one, None)
        if not holdings:
            del self._files[ino]
        if ino in self._abandoned and not self._holders(ino, OpenMode.DIRECT):
            self._abandoned.remove(ino)


def _may_hold(who: Principal, attr: Attr, mode: OpenMode) -> bool:
    """Return whether a client has the permission to hold a file in `mode`, which can block other mounts.

    The file's owner always does, because it could change the permissions.
    """
    needed = EXECUTE if mode is OpenMode.EXECUTE else WRITE
    if needed == WRITE and not who.may_write:
        return False
    return who.user is None or who.user.uid == attr.uid or may(who.user, attr, needed)
