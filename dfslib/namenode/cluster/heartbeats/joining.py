"""Handles enrolment, in which a datanode gets a key, and joins, in which it proves its identity.

If two processes have copies of one volume, only one is admitted (incarnations.py).
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.errors import (
    Fenced,
    ForeignVolume,
    InvalidArgument,
    NoSpace,
    NotOpen,
    Unavailable,
    VersionMismatch,
)
from dfslib.model import NodeId
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.incarnations import Decision, Verdict, admit_new, decide
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest
from dfslib.namenode.cluster.membership.trust import Signed
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.archive.shipper import Shipper
from dfslib.runtime.logs import event
from dfslib.server_urls import server_url
from dfslib.tree import records
from dfslib.tree.approvals import ApprovalRecord, put_approval
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire import messages
from dfslib.wire.versions import Role, require_protocol

log = logging.getLogger("dfs.membership")

_NODE_ID: Final = re.compile(r"[0-9a-f]{32}", re.ASCII)


class JoinHandler:
    def __init__(self, blocks: BlockLayer, acceptance: Acceptance, recovery: Recovery, shipper: Shipper) -> None:
        self._blocks = blocks
        self._engine = blocks.context.engine
        self._registry = blocks.context.registry
        self._now_ns, self._monotonic = blocks.context.clock
        self._acceptance = acceptance
        self._trust = acceptance.trust
        self._recovery = recovery
        self._shipper = shipper

    async def enrol(
        self, message: messages.EnrolRequest, address: str, vouches: Callable[[], bool]
    ) -> messages.EnrolAnswer:
        """Issue a key to a server that may have one. `vouches` returns whether the request counts as an approval."""
        node = _node_id(message.node_id)
        cluster = self._recovery.cluster
        if cluster.state is State.CHECKING:
            cluster.require_open()  # the list of members cannot be read yet
        return await self._acceptance.enrol(node, address, is_vouched=vouches())

    def check_version(self, peer: messages.Introduction, by: Signed | None) -> None:
        """Raise VersionMismatch for a datanode that speaks another protocol version.

        While it keeps retrying, the datanode does not count as dead, so its blocks are not copied again during an
        upgrade. For that its requests must be signed with its own key, unless it never had one.
        """
        try:
            require_protocol(Role.DATANODE, peer.protocol, peer.version)
        except VersionMismatch as error:
            now_s = self._monotonic()
            known = self._registry.admitted(peer.node_id, now_s)
            is_proven = known is not None and (by.node == peer.node_id if by is not None else not known.record.root)
            if is_proven and self._registry.refused(NodeId(peer.node_id), peer.version, error.message, now_s):
                log.warning(event("datanode refused", node=peer.node_id, reason=error))
            raise

    async def _admit(self, joiner: Joiner, by: Signed) -> None:
        """Check that a joining datanode has not seen newer metadata than this namenode has.

        Raises NotOpen and the errors of `Recovery.admit`.
        """
        cluster = self._recovery.cluster
        try:
            # An empty store must trust every datanode, because they have the only metadata.
            if cluster.id and self._acceptance.is_doubted(by):
                if self._trust.is_newcomer(by):  # an unknown server must not delay the start
                    cluster.require_open()
                await self._recovery.admit(joiner, is_unverified=True)
            else:
                await self._recovery.admit(joiner)
        except Unavailable as error:
            if cluster.state is State.OPEN:
                raise
            raise NotOpen(error.message) from error

    async def join(self, signed: SignedRequest) -> messages.JoinAnswer:
        message, by = messages.decode(signed.body, messages.JoinRequest), signed.by
        _node_id(message.node_id)
        signed.require(message.node_id)
        url = message.url or server_url(signed.request.remote or "localhost", message.port).rstrip("/")
        cluster = self._recovery.cluster
        self._registry.require_free(url, message.node_id, self._monotonic())
        self._trust.register_address(url, by)  # its metadata archive may be fetched before it is admitted
        if cluster.state is not State.OPEN:
            self._refuse_copies(message)
        await self._admit(Joiner(by.node, url, message.cluster_id, message.epoch, message.position), by)
        if message.cluster_id and message.cluster_id != cluster.id:
            raise ForeignVolume(f"the volume belongs to cluster {message.cluster_id}, this is cluster {cluster.id}")
        self._acceptance.require(by, signed.request.remote or "")  # no await may separate this check from registration
        self._refuse_outdated(message, by.signature.number)
        verdict, admitted, reason = self._decide(message, by.root)
        if verdict is Verdict.LATER:
            raise Unavailable(reason)
        if verdict is Verdict.REFUSED:
            await self._engine.transact(lambda txn: records.put_admitted(txn, admitted))
            raise Fenced(reason)
        node = self._registry.join(message, url, self._monotonic(), self._now_ns())
        node.sequence = by.signature.number
        self._blocks.joined(node.id)
        self._shipper.joined(node.id)
        standing = self._acceptance.joined(node.id)
        try:
            await self._engine.transact(partial(put_join, node.record(), admitted, standing))
        except NoSpace:  # reads must keep working on a full disk, and they need the datanodes that have blocks
            if standing is not None or not self._engine.read(partial(_is_recorded, node.id)):
                raise
            node.is_join_pending = True
        log.info(event("datanode joined", node=node.id, url=node.url, public_url=node.public_url, blocks=node.blocks))
        node.answered_s = self._monotonic()
        readings = self._trust.readings_for(by)
        if not node.reported:  # otherwise it gets reads before this response arrives; its heartbeat confirms the keys
            self._trust.readings.record_known(node.id, [key.name for key in readings])
        return messages.JoinAnswer(cluster.id, node.url, cluster.epoch, self._trust.now_s, readings)

    def _refuse_outdated(self, message: messages.JoinRequest, number: int) -> None:
        """Raise Unavailable if this process has already sent a newer request than this join."""
        node = self._registry.get(NodeId(message.node_id))
        if node is not None and message.incarnation and node.incarnation == message.incarnation:
            node.require_latest(number)

    def _refuse_copies(self, message: messages.JoinRequest) -> None:
        """Raise Unavailable for a copy of a datanode's volume, which must not act for that datanode during recovery.

        Nothing can be committed before the metadata is open, so the final verdict comes later.
        """
        known = self._registry.asked_for(message, self._monotonic())
        if known is not None and (decision := decide(message, known)).verdict is not Verdict.ADMITTED:
            raise Unavailable(decision.reason)

    def _decide(self, message: messages.JoinRequest, root: str) -> Decision:
        """Decide whether this process is the datanode that it claims to be, and record the decision in the registry.

        There is no await between the two, so no rival can be admitted meanwhile. `root` names the root of its key.
        """
        known = self._registry.asked_for(message, self._monotonic())
        decision = decide(message, known) if known is not None else admit_new(message)
        if decision.verdict is Verdict.ADMITTED:
            keyed_ns = decision.admitted.keyed_ns if decision.admitted.root == root else self._now_ns()
            decision = decision._replace(admitted=replace(decision.admitted, root=root, keyed_ns=keyed_ns))
        self._registry.remember(decision.admitted)
        if decision.reason:
            verdict = decision.verdict.value
            log.warning(event("datanode joins", verdict=verdict, node=message.node_id, reason=decision.reason))
        return decision


def put_join(
    node: records.NodeRecord, admitted: records.AdmittedRecord, standing: ApprovalRecord | None, txn: Txn
) -> None:
    records.put_node(txn, node)
    if standing is not None:
        put_approval(txn, standing)
    records.put_admitted(txn, admitted)


def _is_recorded(node: NodeId, txn: ReadTxn) -> bool:
    return any(record.node_id == node for record in records.scan_nodes(txn))


def _node_id(text: str) -> NodeId:
    """Validate a node id, which becomes a key in the metadata. Raises InvalidArgument."""
    if not _NODE_ID.fullmatch(text):
        raise InvalidArgument("`node_id` must have 32 hexadecimal digits, a to f in lower case")
    return NodeId(text)
