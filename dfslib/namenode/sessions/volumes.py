"""Admits mounts to volumes, and decides when a holder is evicted. operations/volumes/ has the transactions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, Stale, Unavailable, VolumeInUse
from dfslib.model import InodeId
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.volumes import joining
from dfslib.namenode.operations.volumes.changes import PrepareVolume, TakeOver, VolumeOperation
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.runtime.logs import event
from dfslib.tree import volumes
from dfslib.tree.operations.operation import Done
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn
from dfslib.tree.volumes import Use
from dfslib.wire.volumes import SILENCE_S, JoinedVolume, JoinVolume, VolumeWanted, volume_id

log = logging.getLogger("dfs.volumes")

_WANTED_S: Final = 5.0
"""Another host must also have been asking for this long. The silence may have been the namenode's own, if it was cut
off, and the holder needs time to reconnect."""
_PAUSE_S: Final = 4.0
"""After a longer pause between requests, that time starts again."""
_TAKEOVER_ATTEMPTS: Final = 5


class Volumes:
    """Runs what concerns both volumes and sessions. `stamp` returns increasing numbers, which serve as generations."""

    def __init__(
        self, engine: MetadataReader, service: Service, sessions: Sessions, stamp: Callable[[], int],
        monotonic: Callable[[], float],
    ) -> None:  # fmt: skip
        self._engine = engine
        self._service = service
        self._sessions = sessions
        self._stamp = stamp
        self._monotonic = monotonic
        self.held_leases: Final = partial(sessions.leases.held_by_others, None)

    def connected(self) -> set[str]:
        """Return the ids of the sessions that have a connection."""
        return {one.id for one in self._sessions.all() if one.connection is not None}

    async def recall_parents(self, path: str) -> None:
        """Wait until mounts have flushed the changes that decide where a path leads. Raises Unavailable.

        The lease on the directory itself stays, because its holder may be dead.
        """

        def held(txn: ReadTxn) -> list[InodeId]:
            return self.held_leases(list(volumes.walk(txn, path))[: len(volumes.names_in(path))])

        self._sessions.load()
        until_s = self._sessions.leases.deadline_s()
        while directories := self._engine.read(held):
            await self._sessions.leases.recall_directories(directories, until_s=until_s)

    async def run(self, operation: VolumeOperation, context: Context, *, sets_quota: bool = False) -> Done:
        """Run an operation. With `sets_quota`, mounts get no new exclusive leases meanwhile, and are then notified."""
        if not sets_quota:
            return (await self._service.run(operation, context)).done
        try:
            with self._sessions.leases.paused():
                return (await self._service.run(operation, context)).done
        finally:
            self._sessions.quotas_changed()

    async def take_over(self, operation: TakeOver, context: Context) -> list[str]:
        """Fence the mounts of a volume, and return the hosts that were using it.

        Their sessions end first, so that nothing can be committed under a revoked generation.
        """
        self._sessions.load()
        uses = self._engine.read(operation.check)
        hosts = self._engine.read(lambda txn: sorted({use.host for use in uses if volumes.is_live(txn, use)}))
        operation = replace(operation, generations={use.generation for use in uses})
        for _ in range(_TAKEOVER_ATTEMPTS):
            found = [one for one in self._sessions.all() if one.use and one.use.generation in operation.generations]
            for session in found:
                session.leaves_volume = True
            await asyncio.gather(*(self._sessions.evict(one, "its volume was taken over") for one in found))
            try:
                await self.run(operation, context)
            except VolumeInUse:  # a mount was just beginning a new session
                continue
            return hosts
        raise Unavailable(f"the sessions that use the volume {operation.name.name} could not be ended: try again")

    # ---------------------------------------------------------------------------------------------------- mounts

    async def begin(self, name: str, request: JoinVolume, who: Principal, address: str) -> Session:
        """Begin the session of a volume's mount. Raises the errors that `JoinVolume` lists, and Unavailable."""
        request = _checked(request)
        self._sessions.load()
        if request.generation:
            use = self._engine.read(partial(joining.granted_use, who=who, request=request))
            if (old := self._sessions.find(use.session)) is not None and not old.is_evicted:
                await self._sessions.end(old)  # the mount has given it up, or never learned of it
            return await self._sessions.begin(name, partial(joining.rejoin, who, request))
        await self._prepare(request, Context(who=who, address=address, mount=name))
        await self._wait_for_turn(request, who)
        session = await self._sessions.begin(name, partial(joining.join, who, request, self._stamp()))
        log.info(event("volume mounted", volume=request.name, host=request.host))
        return session

    def check_resume(self, session_id: str, request: JoinVolume, who: Principal) -> None:
        """Raise VolumeFenced, Stale or AccessDenied unless a volume's mount may resume this session."""
        use = self._engine.read(partial(joining.granted_use, who=who, request=_checked(request)))
        if use.session != session_id:
            raise Stale("the session has ended")

    def joined(self, use: Use) -> JoinedVolume:
        volume = self._engine.read(partial(volumes.find_volume, volume=use.volume))
        assert volume is not None, "a volume with a live use cannot be removed"
        directory = InodeId(0) if use.site.rest else use.site.directory
        return JoinedVolume(use.generation, volume.subdir, directory, use.claims)

    async def _prepare(self, request: JoinVolume, context: Context) -> None:
        """Create the volume's directory and apply its options, if its creator could not.

        A directory that has existed is not created again: a database would silently start empty.
        """
        who = context.who
        volume = self._engine.read(partial(joining.mountable, who=who, request=request))
        await self.recall_parents(volume.subdir)
        if who.may_write and not volume.is_prepared:
            operation = PrepareVolume(volume.id, who, self.held_leases)
            await self.run(operation, context, sets_quota=volume.size is not None)

    async def _wait_for_turn(self, request: JoinVolume, who: Principal) -> None:
        """Notify the holders that the volume is wanted, and evict them if all are silent. Raises VolumeHeld."""

        def look(txn: ReadTxn) -> list[Session]:
            use = joining.wanted_use(txn, who, request)
            found = [(one, self._sessions.find(one.session)) for one in joining.holders(txn, use)]
            staying = [one for one, session in found if session is not None and self._stays(session, request.host)]
            if staying:
                raise joining.refusal(txn, who, use, staying[0])
            return [session for _, session in found if session is not None]

        reason = f"silent for {SILENCE_S:g} s while {request.host} wanted the volume {request.name}"
        await asyncio.gather(*(self._sessions.evict(one, reason) for one in self._engine.read(look)))

    def _stays(self, holder: Session, host: str) -> bool:
        """Record that `host` wants the holder's volume, and return whether the holder may keep it."""
        now_s = self._monotonic()
        if now_s - holder.wanted_s > _PAUSE_S:
            holder.wanted_since_s = now_s
        holder.wanted_s = now_s
        holder.send(VolumeWanted(host))
        is_silent = self._sessions.silent_s(holder) >= SILENCE_S and now_s - holder.wanted_since_s >= _WANTED_S
        return not (is_silent or holder.is_evicted)


def _checked(request: JoinVolume) -> JoinVolume:
    """Validate a request, and normalize its definitions directory. Raises InvalidArgument."""
    if not (request.host and request.host.isprintable()):
        raise InvalidArgument("the name of a volume's host must be printable text")
    return replace(request, definitions=volume_id(request.name, request.definitions).definitions)
