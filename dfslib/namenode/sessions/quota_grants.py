"""Handles a mount's requests about a project's quota: grants (tree/quotas.py), and the figures for statfs."""

from __future__ import annotations

from functools import partial

from dfslib.errors import NotFound, QuotaExceeded, Stale
from dfslib.model import InodeId
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.service import Service
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.session import Session
from dfslib.tree import keys
from dfslib.tree.operations.places import ByNumber
from dfslib.tree.projects import find_project
from dfslib.tree.quotas import claim
from dfslib.tree.transactions.engine import MetadataEngine, Short, Txn
from dfslib.wire.quotas import Amount, ClaimQuota, QuotaGrant
from dfslib.wire.session import GetSpace, SpaceAnswer


class QuotaGrants:
    def __init__(self, engine: MetadataEngine, service: Service, room: Room) -> None:
        self._engine = engine
        self._service = service
        self._room = room

    async def claim(self, session: Session, seq: int, request: ClaimQuota) -> QuotaGrant:
        """Raises QuotaExceeded, AccessDenied, Stale."""
        require_writing(session.who)
        if request.inode and not self._may_see(session, request.project, request.inode):
            return QuotaGrant(Amount())  # the file has left that project, which the mount learns at its commit
        spare = await self._engine.transact(Short(partial(_claim, session.id, request)))
        if isinstance(spare, QuotaExceeded):
            await self._room.reclaim(request.project)
            again = ClaimQuota(request.project, Amount(), request.unflushed, request.need_bytes, request.inode)
            spare = await self._engine.transact(Short(partial(_claim, session.id, again)))
        if isinstance(spare, QuotaExceeded):
            raise spare
        return QuotaGrant(spare if request.inode else Amount())

    def space(self, session: Session, request: GetSpace, cluster: SpaceAnswer) -> SpaceAnswer:
        """Return the cluster's figures, with those that a project limits replaced by the project's."""
        if not request.project or not self._may_see(session, request.project, request.inode):
            return cluster
        record = self._engine.read(lambda txn: find_project(txn, request.project))
        if record is None:
            return cluster
        total, available, files, usage = cluster.total, cluster.available, cluster.files, record.usage
        quota_left = free_files = None
        if record.max_bytes is not None:
            quota_left = max(0, record.max_bytes - record.used_bytes)
            available = min(available, quota_left)
            total = record.used_bytes + available
        if record.max_files is not None:
            files, free_files = usage.files, max(0, record.max_files - usage.files)
        return SpaceAnswer(total, available, files, cluster.reserve, free_files, quota_left)

    def _may_see(self, session: Session, project: InodeId, inode: InodeId) -> bool:
        """Return whether a scoped mount may use an inode of the project. Other mounts may not have flushed theirs."""
        if not session.who.is_bound:
            return True
        try:
            return self._service.look(GetAttr(ByNumber(inode)), session.looking).project == project
        except NotFound:
            return False


def _claim(session_id: str, request: ClaimQuota, txn: Txn) -> Amount | QuotaExceeded:
    if txn.get(keys.session(session_id)) is None:
        raise Stale("the session has ended")
    return claim(txn, session_id, request)
