"""Handles the block reports and heartbeats of datanodes that have joined. The responses carry their orders."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from dfslib.errors import InvalidArgument, NoSpace, UnknownNode
from dfslib.model import NodeId
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.blocks.reconcile import Page, deletable, has_every_block, reconcile
from dfslib.namenode.cluster.heartbeats.joining import put_join
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.readiness import Other, is_ready
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest
from dfslib.namenode.recovery.restore.lost_blocks import Finder
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.standby.sender import Standby
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.wire import messages

log = logging.getLogger("dfs.membership")

_HOLD_S: Final = 1.0
"""How long a heartbeat is held open if there are no orders. Meanwhile, a closed connection shows at once that the
datanode's process has exited.
"""
_HOLD_BUSY_S: Final = 0.1
"""The hold time while a datanode copies blocks. More copies are ordered only when it reports finished ones."""


class DownloadCounter(Protocol):
    """Adds up the bytes that datanodes have sent to each client. `Traffic` implements it."""

    def count_downloads(self, downloaded: Mapping[str, int], /) -> None: ...


class ReportHandler:
    def __init__(
        self,
        blocks: BlockLayer,
        acceptance: Acceptance,
        recovery: Recovery,
        finder: Finder,
        standby: Standby,
        downloads: DownloadCounter,
    ) -> None:
        self._blocks = blocks
        self._engine = blocks.context.engine
        self._registry = blocks.context.registry
        self._repair = blocks.repair
        self._now_ns, self._monotonic = blocks.context.clock
        self._acceptance = acceptance
        self._trust = acceptance.trust
        self._recovery = recovery
        self._finder = finder
        self._standby = standby
        self._downloads = downloads
        self._began_s = self._monotonic()

    async def report(self, signed: SignedRequest) -> messages.ReportAnswer:
        message = messages.decode(signed.body, messages.ReportRequest)
        node = self._sender(signed, message.node_id, message.incarnation)
        ids = message.blocks
        if any(a >= b for a, b in zip([message.after, *ids], ids, strict=False)) or not (ids or message.last):
            raise InvalidArgument(
                "a report's blocks must be sorted and follow 'after'; only its last page may be empty"
            )
        page = Page(message.after, ids, message.last, node.answered_s)
        unknown = await self._reconcile(node.id, page)
        self._require_current(node)
        if self._recovery.safe_mode.held:
            self._finder.found(unknown, node.id)
            unknown = []
        elif unknown and self._engine.read(records.get_restored) is not None:
            self._finder.screen(unknown, node.id)
            unknown = []
        self._registry.report(node, self._monotonic(), first=message.after == 0, last=message.last)
        if message.last:
            self._repair.changed()
            self._standby.await_first_follower()
            log.info(event("datanode is alive", node=node.id, url=node.url))
        node.answered_s = self._monotonic()
        return messages.ReportAnswer(unknown)

    async def _reconcile(self, node: NodeId, page: Page) -> list[int]:
        """Commit the replica locations in one page of a block report, and return the blocks that the metadata lacks.

        If the namenode's disk is full, the datanode serves reads anyway and reports again later. But a datanode that
        has lost blocks is refused with NoSpace: repair would count those replicas, and might delete real ones as
        surplus.
        """
        is_indexed, in_flight = self._repair.scanner.is_indexed, self._blocks.context.in_flight
        try:
            return await self._engine.transact(lambda txn: reconcile(txn, node, page, in_flight, is_indexed=is_indexed))
        except NoSpace:
            if not await self._engine.transact(lambda txn: has_every_block(txn, node, page, is_indexed=is_indexed)):
                raise
            self._registry.schedule_report(node)
            return []

    async def _commit_pending_join(self, node: Datanode) -> None:
        known = self._registry.admitted(node.id, self._monotonic())
        if known is not None and self._registry.get(node.id) is node:
            with suppress(NoSpace):  # the engine has logged it
                await self._engine.transact(partial(put_join, node.record(), known.record, None))
                node.is_join_pending = False

    async def heartbeat(self, signed: SignedRequest) -> messages.HeartbeatAnswer:
        message = messages.decode(signed.body, messages.HeartbeatRequest)
        self._sender(signed, message.node_id, message.incarnation)
        node = self._registry.heartbeat(message, self._monotonic(), self._now_ns())
        beat = node.beat  # saved now: another heartbeat may arrive while this one is held
        self._downloads.count_downloads(message.downloaded)
        self._record_keys(node, message.readings)
        await self._acceptance.note_key(signed.by)
        if node.is_join_pending:
            await self._commit_pending_join(node)
        if not self._recovery.agrees(message.position):
            self._registry.dismiss(node.id)
            raise UnknownNode(f"datanode {node.id} has received metadata from another namenode and must rejoin")
        self._blocks.writer.lost_at(node.id, message.bad)
        try:
            await self._repair.outcome(node.id, message.copied, message.failed, message.bad)
            self._registry.joined(node.id, node.incarnation)  # it may have been replaced during the await
            if message.leaving:
                log.info(event("datanode leaves", node=node.id, url=node.url))
                return messages.HeartbeatAnswer([])
            hold_s = _HOLD_BUSY_S if self._repair.is_busy(node.id) else _HOLD_S
            lacks_keys = self._trust.has_new_keys_for(signed.by, message.readings)
            orders = await self._blocks.context.orders.wait(node.id, 0.0 if lacks_keys else hold_s)
        except asyncio.CancelledError:
            signed.disconnected(partial(self._lost, node, beat))
            raise
        self._require_current(node)  # the orders may be meant for its successor
        node.last_contact_s = max(node.last_contact_s, self._monotonic()) if node.beat == beat else node.last_contact_s
        report = self._registry.wants_report(node, self._monotonic())
        delete = self._engine.read(lambda txn: deletable(txn, node.id, orders.delete)) if orders.delete else []
        node.answered_s = self._monotonic()
        return messages.HeartbeatAnswer(
            list(delete),
            orders.copy,
            report,
            self._is_ready(node),
            self._trust.now_s,
            self._trust.readings_for(signed.by, message.readings),
            self._trust.root.first.name,
            self._trust.key_for(signed.by),
        )

    def _lost(self, node: Datanode, beat: int) -> None:
        if self._registry.lost(node.id, beat):
            log.warning(event("datanode lost, its connection ended", node=node.id, url=node.url))

    def _sender(self, signed: SignedRequest, node_id: str, incarnation: str) -> Datanode:
        """Return the sending datanode, after checking the request's signer, incarnation and sequence number."""
        signed.require(node_id)
        node = self._registry.joined(node_id, incarnation)
        node.require_latest(signed.by.signature.number)
        node.sequence = signed.by.signature.number
        return node

    def _require_current(self, node: Datanode) -> None:
        """Check that a datanode can serve readers, just before it counts as alive.

        Raises the errors of `Registry.joined`, and UnknownNode if the read key rotated while it was unreachable.
        """
        self._registry.joined(node.id, node.incarnation)
        if self._trust.readings.lacks_used(node.id):
            self._registry.dismiss(node.id)
            raise UnknownNode(f"datanode {node.id} has missed a key rotation and must rejoin")

    def _record_keys(self, node: Datanode, names: Sequence[str]) -> None:
        """Record which read keys a datanode has. Raises the errors of `_require_current`."""
        readings = self._trust.readings
        readings.record_known(node.id, names)
        self._require_current(node)
        readings.settle(lambda: [other.id for other in self._registry.readable(self._monotonic())])

    def _is_ready(self, node: Datanode) -> bool:
        if node.ready:
            return True
        now = self._monotonic()
        others = (
            Other(self._registry.state(other, now), other.leaving, other.ready, bool(other.refusal_at(now)))
            for other in self._registry.all()
            if other.id != node.id
        )
        return is_ready(others, repairing=self._repair.is_repairing, up_s=now - self._began_s)
